//! Integration tests of the shell simulation.

mod shell;
