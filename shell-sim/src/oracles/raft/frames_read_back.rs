//! Promise 3, between nodes: checks that every frame that a node sends can be decoded by its peer,
//! with valid checksums.

use std::fmt::Display;

use crate::oracles::Violation;

/// Fails if a frame could not be decoded.
pub fn frames_read_back<T, E: Display>(read: Result<T, E>) -> Result<T, Violation> {
    read.map_err(|error| Violation::new("frames_read_back", error.to_string()))
}
