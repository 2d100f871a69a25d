//! Implements `kingbus doctor`, which prints the results of the production checks.

use std::fmt::Write as _;

use anyhow::Result;
use kingbus_admin_api::endpoints;
use kingbus_api::doctor::{Diagnosis, Verdict};
use kingbus_api::streams::{DEFAULT, with_stream_option};
use kingbus_base::text::printable;
use serde_json::json;

use crate::client::failure;
use crate::client::fleet::{Fleet, OfStream, ScopeArgs};
use crate::terminal::output::{in_own_stream, is_json, pretty, show};

/// The same exit codes as `kingbus status --check`.
const FAILED: u8 = 1;
const NO_ANSWER: u8 = 2;

/// The column at which a check's text starts.
const INDENT: usize = 26;

/// Runs the command and returns the exit code.
pub(crate) fn run(scope: &ScopeArgs) -> Result<u8> {
    if scope.all_streams {
        return run_all(scope);
    }
    let response = scope
        .node
        .client()
        .and_then(|client| Ok(client.get(&endpoints::DOCTOR)?));
    let all = match response {
        Ok(all) => all,
        Err(error) => {
            failure::report(&error);
            return Ok(NO_ANSWER);
        }
    };
    show(&match is_json() {
        true => pretty(&json!(all)),
        false => in_own_stream(&text(&all)),
    })?;
    let has_failed = all.iter().any(|one| one.verdict == Verdict::Failed);
    Ok(if has_failed { FAILED } else { 0 })
}

fn run_all(scope: &ScopeArgs) -> Result<u8> {
    let fleet = match Fleet::open(&scope.node.cluster) {
        Ok(fleet) => fleet,
        Err(error) => {
            failure::report(&error);
            return Ok(NO_ANSWER);
        }
    };
    let mut responses = fleet.ask(|client| client.get(&endpoints::DOCTOR));
    let mut all: Vec<OfStream<Diagnosis>> = Vec::new();
    for name in fleet.names() {
        let unchecked = responses.errors.get(name).map(|error| Diagnosis {
            subject: "cluster".to_owned(),
            check: "streams".to_owned(),
            verdict: Verdict::Failed,
            text: format!("The stream could not be checked: {error:#}"),
            fix: None,
        });
        let results = responses
            .received
            .remove(name)
            .into_iter()
            .flatten()
            .chain(unchecked);
        all.extend(results.map(|item| OfStream {
            stream: name.to_owned(),
            item,
        }));
    }
    show(&if is_json() {
        pretty(&json!(all))
    } else {
        text_of_streams(&all, fleet.names().len())
    })?;
    let has_failed = all
        .iter()
        .any(|result| result.item.verdict == Verdict::Failed);
    Ok(if has_failed { FAILED } else { 0 })
}

/// Lists each distinct problem once, under the streams that have it.
fn text_of_streams(all: &[OfStream<Diagnosis>], count: usize) -> String {
    let mut merged: Vec<(Vec<&str>, Diagnosis)> = Vec::new();
    for OfStream { stream, item } in all {
        match merged.iter_mut().find(|(_, other)| other == item) {
            Some((streams, _)) => streams.push(stream),
            None => merged.push((vec![stream], item.clone())),
        }
    }
    let mut results = Vec::new();
    for (streams, mut result) in merged {
        let names = if streams.len() == count {
            "all streams".to_owned()
        } else {
            streams.join(", ")
        };
        result.subject = format!("{} [{names}]", result.subject);
        if streams[0] != DEFAULT {
            result.text = with_stream_option(&result.text, streams[0]);
            result.fix = result.fix.map(|fix| with_stream_option(&fix, streams[0]));
        }
        results.push(result);
    }
    let totals = totals(&results);
    results.retain(|result| result.verdict != Verdict::Ok);
    results.sort_by(|a, b| a.subject.cmp(&b.subject));
    format!("{}Streams: {count}. {totals}", listing(&results))
}

pub(crate) fn text(all: &[Diagnosis]) -> String {
    listing(all) + &totals(all)
}

fn listing(all: &[Diagnosis]) -> String {
    let mut out = String::new();
    for group in all.chunk_by(|a, b| a.subject == b.subject) {
        let _ = writeln!(out, "{}", printable(&group[0].subject));
        for one in group {
            let verdict = match one.verdict {
                Verdict::Warning => "WARN",
                Verdict::Failed => "FAIL",
                other => other.as_str(),
            };
            let mut label = format!("  {verdict:<8} {}", printable(&one.check));
            for line in one.text.lines().chain(one.fix.as_deref()) {
                let label = std::mem::take(&mut label);
                let _ = writeln!(out, "{label:<INDENT$}{}", printable(line.trim()));
            }
        }
        out.push('\n');
    }
    out
}

fn totals(all: &[Diagnosis]) -> String {
    let [failed, warnings, skipped, ok] = [
        Verdict::Failed,
        Verdict::Warning,
        Verdict::Skipped,
        Verdict::Ok,
    ]
    .map(|verdict| all.iter().filter(|one| one.verdict == verdict).count());
    format!("Failed: {failed}. Warnings: {warnings}. Skipped: {skipped}. Passed: {ok}.\n")
}
