//! Decodes a state in the layouts of versions 1 to 5.
//!
//! From version 3 on, a state is that of version 2 followed by extensions. Empty extensions were omitted, so
//! the shortest layout is tried first.

use kingbus_base::version::{Unreadable, Version};

use crate::state::stored::{State, decode as exactly, decode_extended as extended, v3, v4, v5};

/// Decodes what follows the prefix byte.
pub(crate) fn decode<T: State>(Version(version): Version, body: &[u8]) -> Result<T, Unreadable> {
    if version == 1 {
        return exactly::<T::V1>(body).map(Into::into);
    }
    let mut state = exactly::<T::V2>(body).map(Into::into);
    if state.is_err() && version >= 3 {
        state = extended(body, v3::Extensions::restore);
    }
    if state.is_err() && version >= 4 {
        state = extended(body, v4::Extensions::restore);
    }
    if state.is_err() && version >= 5 {
        state = extended(body, v5::Extensions::restore);
    }
    state
}
