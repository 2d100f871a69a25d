//! The state that committed entries make, the same on every node: what an entry says, what it changes, and
//! what the index keeps of it.

pub mod applied;
pub mod base;
pub mod catalog;
pub mod clock;
pub mod consumers;
pub mod count;
pub mod index;
pub mod meta;
pub mod schemas;
pub mod search;
pub(crate) mod stored;
pub mod succession;
