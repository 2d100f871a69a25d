//! The columns that tables had, for sources that do not write them into the binlog.
//!
//! ```text
//! SHOW CREATE TABLE, once ──┐
//!                           ├──> tokens ──> Ddl ──> History: each table's definitions, by transaction
//! statements of the binlog ─┘    tokens.rs  ddl.rs  history.rs, definition.rs
//! ```
//!
//! Nothing is guessed. A statement that is not understood makes its tables unknown, and their columns go by
//! position until the source is read again.

mod ddl;
mod definition;
mod history;
mod tokens;

pub(crate) use ddl::Ddl;
pub use ddl::{Name, Statement};
pub(crate) use definition::{Definition, Family};
pub use history::History;
pub(crate) use tokens::tokens;
