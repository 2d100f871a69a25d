//! Tells from a record's header who has written it, and under which column rules.
//!
//! A delete repeats the row's last values. After a column has been excluded or masked, that would publish
//! its old value again.

use bytes::Bytes;
use kingbus_base::fingerprint::Fingerprint;
use kingbus_schema::Selection;

use super::message::{Codec, column_names};
use super::{Request, TopicRecord};
use crate::Config;

/// The header with the ID of the sink that has written a record, and the fingerprint of its column rules.
pub const SINK_HEADER: &str = "kingbus.sink";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Writer {
    ThisSink = 1,
    /// This sink, at a time when it may have delivered more of the row than it does now.
    EarlierRules,
    OtherSink,
    Unknown,
}

/// A sink's rules that exclude or mask columns.
#[derive(Clone, Debug)]
pub struct ColumnRules {
    fingerprint: u64,
    selection: Box<Selection>,
}

impl Writer {
    pub(super) fn of(
        record: &TopicRecord,
        own_header: &[u8],
        request: &Request,
        codec: &dyn Codec,
    ) -> Writer {
        let Some(header) = &record.sink else {
            return Writer::Unknown;
        };
        if header == own_header {
            return Writer::ThisSink;
        }
        if !header.starts_with(&sink_header(request.sink_id, None)) {
            return Writer::OtherSink;
        }
        let Some(ColumnRules { selection, .. }) = &request.column_rules else {
            return Writer::ThisSink;
        };
        let (database, table) = &*request.table;
        let columns = column_names(&record.value, codec).unwrap_or_default();
        if selection.may_exclude_columns(database, table)
            || columns.iter().any(|name| selection.has_rule_for_name(name))
        {
            Writer::EarlierRules
        } else {
            Writer::ThisSink
        }
    }
}

impl ColumnRules {
    pub fn of(config: &Config, folds_case: Option<bool>) -> Option<ColumnRules> {
        let selection = config.stream.filter.clone().for_source(folds_case);
        let settings = &config.settings;
        let patterns = [
            &settings.exclude_columns,
            &settings.include_columns,
            &settings.mask_columns,
        ];
        selection.has_column_rules().then(|| ColumnRules {
            fingerprint: Fingerprint::of(&patterns.map(|text| text.as_deref().unwrap_or_default())),
            selection: Box::new(selection),
        })
    }
}

/// Returns the value of [`SINK_HEADER`].
pub(crate) fn sink_header(sink_id: u64, rules: Option<&ColumnRules>) -> Bytes {
    match rules {
        Some(rules) => format!("{sink_id:016x}/{:016x}", rules.fingerprint).into(),
        None => format!("{sink_id:016x}").into(),
    }
}
