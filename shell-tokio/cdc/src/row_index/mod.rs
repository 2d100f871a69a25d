//! Maintains this node's row index, and looks keys up in it. The index is derived from the binlog, so
//! whenever it is missing, behind or corrupt, a lookup scans instead.

#[cfg(feature = "row-index")]
mod indexer;
#[cfg(feature = "row-index")]
mod store;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use kingbus_rows::RowKey;
use kingbus_schema::{Name, Selection};
use kingbus_undo::scan::index;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

#[cfg(feature = "row-index")]
pub use self::indexer::run;

#[cfg(not(feature = "row-index"))]
pub async fn run(index: RowIndex, _: crate::changes::Streams, _: std::path::PathBuf) {
    index.0.send_modify(|state| {
        state.error = Some("this binary was built without the row index".to_owned())
    });
}

#[derive(Clone, Default)]
pub struct RowIndex(watch::Sender<State>);

#[derive(Clone, Default)]
pub struct State {
    #[cfg(feature = "row-index")]
    store: Option<std::sync::Arc<store::Store>>,
    pub coverage: Coverage,
    pub bytes: u64,
    pub error: Option<String>,
}

/// What the index has. It is stored in the index.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Coverage {
    format: u32,
    tables: String,
    /// The numbers of the first and the last transaction.
    pub first: u64,
    pub through: u64,
    /// The GTID of the last one.
    anchor: Option<String>,
}

impl RowIndex {
    pub fn state(&self) -> State {
        self.0.borrow().clone()
    }

    /// Returns the transactions among `wanted` that may concern a row, or `None` if the index cannot tell.
    pub async fn ranges(
        &self,
        name: &Name,
        key: &RowKey,
        wanted: RangeInclusive<u64>,
        folds_case: Option<bool>,
    ) -> Option<Vec<RangeInclusive<u64>>> {
        let state = self.state();
        let Coverage { tables, first, .. } = &state.coverage;
        tables
            .parse::<Selection>()
            .ok()?
            .for_source(folds_case)
            .wants(&name.0, &name.1)
            .then_some(())?;
        let candidates = self.candidates(&state, index::hashes(name, key)?).await?;
        // The oldest entries may have been trimmed meanwhile.
        Some(index::ranges(
            wanted,
            self.0.borrow().coverage.first.max(*first)..=state.coverage.through,
            &candidates,
        ))
    }

    #[cfg(feature = "row-index")]
    async fn candidates(&self, state: &State, hashes: Vec<u64>) -> Option<BTreeSet<u64>> {
        let store = state.store.clone()?;
        let found = kingbus_platform::os::blocking(move || store.candidates(&hashes)).await?;
        found
            .map_err(|text| {
                self.0
                    .send_modify(|state| state.error = Some(text.to_string()))
            })
            .ok()?
    }

    #[cfg(not(feature = "row-index"))]
    async fn candidates(&self, _: &State, _: Vec<u64>) -> Option<BTreeSet<u64>> {
        None
    }
}
