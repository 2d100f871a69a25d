//! Tests the data directory: faults, purges and the data of released versions.

mod disk_faults;
mod purge;
mod released_data;
