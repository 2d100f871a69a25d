//! Starts the async runtime on which a command blocks.

use anyhow::{Context as _, Result};
use tokio::runtime::{Builder, Runtime};

pub(crate) fn new() -> Result<Runtime> {
    let runtime = Builder::new_current_thread().enable_all().build();
    runtime.context("cannot start the async runtime")
}
