//! Holds a secret in encrypted form, so that the core never sees the plain text.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Bytes encrypted with the cluster secret, which only the shell can decrypt.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sealed(pub Vec<u8>);

impl fmt::Debug for Sealed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sealed(..)")
    }
}
