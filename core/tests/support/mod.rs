//! Fixtures that several tests share.

pub mod binlog;
pub mod member;
pub mod nodes;
pub mod standalone;
pub mod upstream;
