//! Forwards the messages of raft-rs to the debug log. They give the terms and log positions behind each vote.

use std::fmt::{self, Write as _};

use slog::{Drain, KV as _, Key, Level, Logger, Never, OwnedKVList, Record, Serializer};
use tracing::debug;

pub(super) fn logger() -> Logger {
    Logger::root(DebugLog, slog::o!())
}

struct DebugLog;

impl Drain for DebugLog {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, _: &OwnedKVList) -> Result<(), Never> {
        // Its lower levels describe every message, including the binlog in it.
        if record.level().is_at_least(Level::Info) {
            debug!("raft: {}", Line::of(record).0);
        }
        Ok(())
    }
}

/// A message followed by its fields.
struct Line(String);

impl Line {
    fn of(record: &Record<'_>) -> Line {
        let mut line = Line(record.msg().to_string());
        // Writing to a string cannot fail.
        let _ = record.kv().serialize(record, &mut line);
        line
    }
}

impl Serializer for Line {
    fn emit_arguments(&mut self, key: Key, value: &fmt::Arguments<'_>) -> slog::Result {
        Ok(write!(self.0, " {key}={value}")?)
    }
}
