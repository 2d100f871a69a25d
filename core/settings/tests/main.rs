//! Tests exports and plans against a catalog, by executing their steps on it.

mod cluster;
mod plans;
