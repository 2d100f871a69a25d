//! Prints results and progress, and asks for confirmation.

pub(crate) mod confirm;
pub(crate) mod interrupt;
pub(crate) mod output;
pub(crate) mod output_file;
pub(crate) mod progress;
pub(crate) mod stall;
pub(crate) mod tty;
pub(crate) mod warning;
