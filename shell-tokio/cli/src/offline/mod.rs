//! Implements the commands that work on the data directory of a stopped node.

pub(crate) mod import;
pub(crate) mod inspect_log;
pub(crate) mod recover;
pub(crate) mod stopped_node;
