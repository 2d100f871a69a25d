//! Implements the system and user variables that clients read with `@@name`, `@name` and SHOW.

mod like;
mod session;
mod table;
mod user;

pub(super) use self::like::is_like;
pub(super) use self::session::{Charset, SessionVariables};
pub(super) use self::table::{Kind, Origin, Scope, VARIABLES, Variable};
pub(super) use self::user::{UserVariables, Value};
