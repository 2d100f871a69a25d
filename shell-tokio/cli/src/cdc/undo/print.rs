//! Prints the script of an undo.

use std::io::Write;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;

use anyhow::{Context as _, Result};
use kingbus_undo::{Plan, Script, Statements};
use serde_json::json;

use super::spool::Spool;
use crate::terminal::output::{is_json, say};

const WRITE_BYTES: usize = 256 << 10;

const THREADS: usize = 2;
const PARTS_PER_THREAD: usize = 4;
const PART_LINES: usize = 1_000;
const PART_BYTES: usize = 128 << 10;

pub(super) fn print(plan: &Plan, mut spool: Spool) -> Result<()> {
    if is_json() {
        say(&format!(
            r#"{{"summary":{},"tables":{},"sql":""#,
            json!(plan.summary),
            json!(plan.changes)
        ))?;
    }
    let mut script = Script::start(plan);
    if plan.rows > PART_LINES as u64 && plan.has_independent_rows() && spool.longest() < PART_BYTES
    {
        print_parts(plan, &mut script, &mut spool)?;
    }
    while let Some(line) = spool.pop()? {
        script.take(line);
        if script.output().text.len() >= WRITE_BYTES {
            flush(script.output())?;
        }
    }
    script.finish();
    flush(script.output())?;
    if is_json() { say("\"}\n") } else { Ok(()) }
}

/// Prints all rows. The threads get parts in turn.
fn print_parts(plan: &Plan, script: &mut Script<'_>, spool: &mut Spool) -> Result<()> {
    script.end_part();
    flush(script.output())?;
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for first in 1..=THREADS as u64 {
            let (lines, input) = sync_channel(PARTS_PER_THREAD);
            let (output, parts) = sync_channel(PARTS_PER_THREAD);
            scope.spawn(move || write_parts(plan, first, input, &output));
            threads.push((lines, parts));
        }
        // A thread ends when it gets no lines, and then takes no more.
        let mut feed =
            |thread: &SyncSender<_>| next_lines(spool).map(|lines| drop(thread.send(lines)));
        for (lines, _) in threads.iter().cycle().take(THREADS * PARTS_PER_THREAD) {
            feed(lines)?;
        }
        for (lines, parts) in threads.iter().cycle() {
            let Ok(mut part) = parts.recv() else { break };
            feed(lines)?;
            flush(part.output())?;
            script.pass(&part);
        }
        Ok(())
    })
}

fn write_parts<'a>(
    plan: &'a Plan,
    first: u64,
    input: Receiver<Vec<u8>>,
    output: &SyncSender<Script<'a>>,
) {
    let mut bytes = 0;
    let input = input.into_iter().take_while(|lines| !lines.is_empty());
    for (nth, lines) in (first..).step_by(THREADS).zip(input) {
        let mut part = Script::part(plan, nth);
        part.output().text.reserve(bytes + bytes / 8);
        let mut start = 0;
        for end in memchr::memchr_iter(b'\n', &lines) {
            part.take(&lines[start..end]);
            start = end + 1;
        }
        part.end_part();
        bytes = part.output().text.len();
        if output.send(part).is_err() {
            return;
        }
    }
}

fn next_lines(spool: &mut Spool) -> Result<Vec<u8>> {
    let mut lines = Vec::with_capacity(PART_BYTES);
    let mut count = 0;
    while count < PART_LINES
        && lines.len() < PART_BYTES
        && let Some(line) = spool.pop()?
    {
        lines.extend_from_slice(line);
        lines.push(b'\n');
        count += 1;
    }
    Ok(lines)
}

fn flush(sql: &mut Statements) -> Result<()> {
    if is_json() {
        let quoted = json!(sql.text).to_string();
        say(&quoted[1..quoted.len() - 1])?;
    } else {
        crate::terminal::output::claim();
        std::io::stdout()
            .write_all(sql.text.as_bytes())
            .context("cannot write to standard output")?;
    }
    sql.clear();
    Ok(())
}
