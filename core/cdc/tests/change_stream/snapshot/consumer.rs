//! Applies a stream's lines or events to a copy, and checks it at every position.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_api::stream_position::StreamPosition;
use kingbus_cdc::event::Event;
use kingbus_cdc::snapshot::Milestone;
use serde_json::Value;

use super::source::{KEYLESS, Row, Source};

#[derive(Default)]
pub(super) struct Consumer {
    pub(super) position: StreamPosition,
    pub(super) milestones: Vec<Milestone>,
    /// Each row has the number of milestones before it was last sent.
    copy: BTreeMap<String, Vec<(Row, usize)>>,
    /// The tables that have ended since they last started.
    ended: BTreeSet<String>,
    /// The lines after the position, and the start of another.
    pending: Vec<Value>,
    partial: Vec<u8>,
}

impl Consumer {
    pub(super) fn crash(&mut self) {
        self.pending.clear();
        self.partial.clear();
    }

    pub(super) fn is_complete(&self) -> bool {
        self.position
            .progress
            .as_ref()
            .is_some_and(|progress| progress.to_string() == "complete")
    }

    pub(super) fn take_lines(&mut self, output: &[u8], source: &Source) {
        self.partial.extend(output);
        while let Some(end) = self.partial.iter().position(|byte| *byte == b'\n') {
            let line: Value =
                serde_json::from_slice(self.partial.drain(..=end).as_slice()).expect("JSON");
            let position = line["position"]
                .as_str()
                .and_then(StreamPosition::of_stream);
            if line["state"] == "reading" && line["rows"] == 0 && line["table"] == KEYLESS {
                self.copy.remove(KEYLESS);
            }
            self.pending.push(line);
            if let Some(position) = position {
                self.position = position;
                self.commit(Vec::new(), source);
            }
        }
    }

    pub(super) fn take_event(&mut self, event: Event, source: &Source) {
        match event {
            Event::Change(change) => self
                .pending
                .push(serde_json::from_slice(&change.value).expect("JSON")),
            Event::Boundary {
                scn,
                progress,
                milestones,
            } => {
                self.position.scn = self.position.scn.max(scn);
                if let Some(progress) = progress {
                    self.position.progress = Some(*progress);
                }
                self.commit(milestones, source);
            }
            _ => {}
        }
    }

    /// No row of the copy may ever differ from the source's.
    fn commit(&mut self, milestones: Vec<Milestone>, source: &Source) {
        let lines = std::mem::take(&mut self.pending);
        if lines.iter().all(|line| line["op"] != "rollback") {
            lines.iter().for_each(|line| self.apply(line, source));
        }
        milestones
            .into_iter()
            .for_each(|milestone| self.pass(milestone));
        for (table, expected) in &source.states[self.position.scn.0 as usize] {
            let mut rows: Vec<_> = self
                .copy
                .get(*table)
                .into_iter()
                .flatten()
                .map(|(row, _)| row)
                .collect();
            rows.sort();
            assert!(
                rows.iter().all(|row| expected.contains(row)),
                "{table}: {rows:?}"
            );
            if self.is_complete() || self.ended.contains(*table) {
                assert_eq!(rows, Vec::from_iter(expected), "{table}");
            }
        }
    }

    fn apply(&mut self, line: &Value, source: &Source) {
        if line["op"] == "statement" {
            let (_, table, from, to) =
                source.operations[line["scn"].as_u64().expect("an SCN") as usize - 1];
            let mut rows = self.copy.get_mut(table).into_iter().flatten();
            if let Some((row, _)) = rows.find(|(row, _)| row.0 == from) {
                row.0 = to;
            }
        }
        let table = line["table"].as_str().unwrap_or_default();
        let rows = self.copy.entry(table.to_owned()).or_default();
        let [before, after] = [&line["before"], &line["after"]].map(|image| {
            Some((
                image["id"].as_u64()? as u32,
                image["v"].as_str()?.to_owned(),
            ))
        });
        if let Some(at) = rows
            .iter()
            .position(|(row, _)| Some(row) == before.as_ref())
        {
            rows.remove(at);
        }
        if let Some(new) = after {
            rows.retain(|(row, _)| table == KEYLESS || row.0 != new.0);
            rows.push((new, self.milestones.len()));
        }
    }

    /// Deletes at each end what has not been sent since its start.
    fn pass(&mut self, milestone: Milestone) {
        let last = |start| {
            self.milestones
                .iter()
                .rposition(|passed| *passed == start)
                .expect("it started")
        };
        match &milestone {
            Milestone::TableStarted {
                table,
                has_key: false,
            } => {
                self.copy.remove(&table.1);
                self.ended.remove(&table.1);
            }
            Milestone::TableEnded(table) => {
                let start = last(Milestone::TableStarted {
                    table: table.clone(),
                    has_key: table.1 != KEYLESS,
                });
                self.copy
                    .entry(table.1.clone())
                    .or_default()
                    .retain(|(_, sent)| *sent > start);
                self.ended.insert(table.1.clone());
            }
            Milestone::JobEnded(job) if job.tables.is_empty() => {
                let start = last(Milestone::JobStarted(job.clone()));
                for rows in self.copy.values_mut() {
                    rows.retain(|(_, sent)| *sent > start);
                }
            }
            _ => {}
        }
        self.milestones.push(milestone);
    }
}
