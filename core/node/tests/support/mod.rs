//! Fixtures that several tests share.

pub mod member;
pub mod nodes;
pub mod standalone;
pub mod upstream;
