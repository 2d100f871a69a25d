//! Implements the parts of the MySQL protocol that both ends share: packets, authentication,
//! compression and accounts.

#![forbid(unsafe_code)]

pub mod account_name;
pub mod accounts;
pub mod auth;
pub mod compression;
pub mod encryption;
pub mod packet;
