//! Tests that need the whole shell, linked into one executable.

mod man_pages;
mod open_files;
mod reference;
