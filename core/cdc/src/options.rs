//! Defines the options of a change stream and of its snapshot.

use std::sync::Arc;

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::stream_position::Progress;
use kingbus_base::budget::Share;
use kingbus_binlog::gtid::GtidSet;
use kingbus_binlog::scn::Scn;
use kingbus_rows::{Decimals, Format};
use kingbus_schema::{History, Renames, Selection, SourceTraits};

use crate::event::Encoding;
use crate::resume::LinePosition;
use crate::routing::Routing;
use crate::scanner::NewScanner;

/// The options and privileges of a consumer's stream.
#[derive(Clone, Debug, Default)]
pub struct StreamOptions {
    /// The requested tables and columns.
    pub filter: Selection,
    /// Those that the consumer may read.
    pub privileges: Selection,
    pub format: Format,
    /// Add the primary key in formats that do not always have it.
    pub with_keys: bool,
    /// Wrap each row in its Kafka Connect schema.
    pub with_schema: bool,
    /// Omit all other lines, except those that report lost or rolled-back rows.
    pub rows_only: bool,
    /// Deliver only the transactions of this connection to the source.
    pub connection: Option<u32>,
    /// Add the connection's ID to each line.
    pub with_connection: bool,
    /// Deliver the rows of an XA transaction with its commit.
    pub xa_at_commit: bool,
    /// Each line is a server-sent event.
    pub is_event_stream: bool,
    /// Report undecodable changes as lines instead of failing.
    pub tolerant: bool,
    /// The last line that the consumer has of the first transaction.
    pub after_line: Option<LinePosition>,
    /// The last transaction to deliver.
    pub until: Option<Scn>,
    /// Supplies column metadata that the binlog omits.
    pub history: Option<Arc<History>>,
    /// Those of the current history, if `history` is an earlier one.
    pub renames: Renames,
    pub source: SourceTraits,
    /// Whether the caller answers [checks of the column order](crate::Changes::order_check).
    pub checks_column_order: bool,
    /// The transactions that are decoded as empty ones.
    pub abandoned: GtidSet,
    /// The consumer's share of the memory budget.
    pub share: Share,
    /// Set if the stream has a snapshot, or may be asked for one.
    pub snapshot: Option<SnapshotOptions>,
    /// Write a change of the primary key as a delete and an insert, as the Debezium format always does.
    pub splits_key_changes: bool,
    /// Debezium's `topic.prefix`.
    pub server_name: Option<String>,
    pub decimals: Decimals,
    /// Write exactly Debezium's keys and schemas. It does not work with [`Encoding::Line`].
    pub is_debezium_compatible: bool,
    /// Decides which of a Kafka sink's keys name their table.
    pub routing: Option<Routing>,
    /// Write the result of this scan instead of the changes.
    pub scan: Option<Arc<dyn NewScanner>>,
    /// Set for a sink, which [turns the output into events](crate::Changes::events).
    pub events: Option<Encoding>,
    /// The columns of [`Encoding::Columns`].
    pub columns: Vec<String>,
    /// Whether the sink has passed row changes while no foreign keys were known.
    pub misses_cascades: bool,
    /// Whether the cutover of an online schema change makes a table stale only if its `ALTER` would.
    pub trusts_cutovers: bool,
}

impl StreamOptions {
    pub fn server_name(&self) -> &str {
        self.server_name.as_deref().unwrap_or("kingbus")
    }

    pub fn hides_data(&self) -> bool {
        self.filter.has_exclusions() || self.privileges.has_exclusions()
    }

    /// Fails if a typo in a token or a sink would publish what its pattern is meant to hide.
    pub fn check_spelling(&self, current: &History) -> Result<(), Refusal> {
        let error = |selection: &Selection| {
            let selection = selection.clone().for_source(self.source.folds_case);
            selection.revealing_typo(current)
        };
        if let Some(text) = error(&self.privileges) {
            let text = format!("this token's entry in admin.readers cannot be enforced: {text}");
            return Err(Refusal::new(ErrorCode::Forbidden, text));
        }
        match self.events.and_then(|_| error(&self.filter)) {
            Some(text) => Err(Refusal::rejected(format!(
                "the sink's patterns cannot be enforced: {text}"
            ))),
            None => Ok(()),
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct SnapshotOptions {
    /// The transactions before the start of the stream.
    pub executed: GtidSet,
    /// `None` until a snapshot is requested.
    pub progress: Option<Progress>,
    /// The XA mode to record in positions, unless it can never change.
    pub xa_at_commit: Option<bool>,
    pub rows_per_s_max: Option<u64>,
    /// Lets a simulation read small tables in many chunks.
    pub chunk_rows_max: Option<u64>,
    /// Continue past `until` while there are rows to read.
    pub extends_until: bool,
    /// A failure suspends the snapshot instead of ending the stream.
    pub retries_failures: bool,
    /// Read nothing after a [pausing](crate::snapshot::Milestone::pauses) milestone until it is resumed.
    pub pauses: bool,
    /// Refuse tables without a key, because the consumer is not told where they start.
    pub needs_keys: bool,
}
