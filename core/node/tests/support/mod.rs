//! Fixtures that several tests share.

pub(crate) mod member;
pub(crate) mod nodes;
pub(crate) mod standalone;
pub(crate) mod upstream;
