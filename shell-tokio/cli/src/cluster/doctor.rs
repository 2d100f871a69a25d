//! Implements `kingbus doctor`, which prints the results of the production checks.

use std::fmt::Write as _;

use anyhow::Result;
use kingbus_admin_api::endpoints;
use kingbus_api::doctor::{Diagnosis, Verdict};
use kingbus_base::text::printable;
use serde_json::json;

use crate::client::node_args::NodeArgs;
use crate::client::note;
use crate::terminal::output::{in_own_stream, is_json, pretty, show};

/// The same exit codes as `kingbus status --check`.
const FAILED: u8 = 1;
const NO_ANSWER: u8 = 2;

/// The column at which a check's text starts.
const INDENT: usize = 26;

/// Runs the command and returns the exit code.
pub(crate) fn run(node: &NodeArgs) -> Result<u8> {
    let response = node
        .client()
        .and_then(|client| Ok(client.get(&endpoints::DOCTOR)?));
    let all = match response {
        Ok(all) => all,
        Err(error) => {
            note(&format!("kingbus: {error:#}"));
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

pub(crate) fn text(all: &[Diagnosis]) -> String {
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
    let [failed, warnings, skipped, ok] = [
        Verdict::Failed,
        Verdict::Warning,
        Verdict::Skipped,
        Verdict::Ok,
    ]
    .map(|verdict| all.iter().filter(|one| one.verdict == verdict).count());
    out + &format!("Failed: {failed}. Warnings: {warnings}. Skipped: {skipped}. Passed: {ok}.\n")
}
