//! Reads and writes the tokens of SQL statements.

mod lexer;
mod quote;

pub use lexer::{Dialect, Lexer, NonAscii, Token};
pub use quote::{account, identifier, string, string_without_escapes};
