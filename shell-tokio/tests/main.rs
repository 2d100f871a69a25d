//! Tests that need the whole shell, linked into one executable.

mod open_files;
mod reference;
