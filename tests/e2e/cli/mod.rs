//! Tests the command line and the process.

mod command_line;
mod guides;
mod init;
mod invalid_input;
mod process_settings;
