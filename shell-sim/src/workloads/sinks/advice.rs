//! Has the operator run the commands that kingbus prints, with the steps that their sentences name.

use kingbus_api::status::Status;
use kingbus_api::stream_position::StreamPosition;
use kingbus_log::state::cdc::CdcChange;
use kingbus_schema::Selection;
use kingbus_sink::worker::Assignment;
use kingbus_sink::{Config, advice, requests, tables};

use super::operator::{request, update, with_snapshot};
use super::runner::checkpoint;
use super::{ADVICE_PPM, NAME, Sinks, WATCHES, stored};
use crate::engine::Env;
use crate::engine::trace::Note;
use crate::models::tables::NAMES;

impl Sinks {
    /// Follows a sentence of what `sinks show` says about stale tables.
    pub(super) fn follow_advice(&mut self, env: &mut Env<'_>, node: usize, status: &Status) {
        let ppm = ADVICE_PPM.get(env.settings);
        if ppm == 0
            || !status.is_ready_leader()
            || env.timeline.is_healed()
            || !self.rng.chance(ppm)
        {
            return;
        }
        let Some((stored, config)) = stored(env) else {
            return;
        };
        let marks = Vec::from_iter(stored.delivery.stale.marks());
        if marks.is_empty() {
            return;
        }
        let listed = tables::list(&stored, []);
        let mut text = advice::for_stale_tables(NAME, &listed, &config.settings, false);
        let report = self.runners[node]
            .as_ref()
            .and_then(|runner| runner.worker.report());
        text.extend(report.and_then(|(report, _)| report.warning));
        let sentences = text.lines().flat_map(|line| line.split(". "));
        let sentence = *self.rng.pick(&Vec::from_iter(sentences));
        // An acknowledgement ends the comparisons of its tables.
        if sentence.contains("sinks ack") && self.rng.chance(800_000) {
            return;
        }
        let mut change = commands(sentence)
            .next()
            .and_then(|command| change_for(env, node, status, (&stored, &config), command));
        if sentence.to_lowercase().contains("delete the topic") && WATCHES.get(env.settings) > 0 {
            let names = NAMES.map(|name| ("d".to_owned(), name.to_owned()));
            let (tables, _) = *self.rng.pick(&marks);
            let is_stale =
                |name: &&(String, String)| tables.table().is_none_or(|table| table == name.1);
            for name in names.iter().filter(is_stale) {
                self.start_over(env, &config, name);
            }
            change = change_for(env, node, status, (&stored, &config), "sinks repair");
        }
        if let Some(change) = change {
            env.note(Note::Text(format!("the operator reads: {sentence}")));
            env.probes.hit("sink_advice_followed");
            request(env, node, self.rng.below(200_000), change);
        }
    }
}

/// Returns the commands in a text, without `kingbus`.
pub(super) fn commands(text: &str) -> impl Iterator<Item = &str> {
    text.split('`')
        .filter_map(|part| part.strip_prefix("kingbus "))
}

/// Returns `None` if the command changes nothing, or is refused.
pub(super) fn change_for(
    env: &Env<'_>,
    node: usize,
    status: &Status,
    (stored, config): (&Assignment, &Config),
    command: &str,
) -> Option<CdcChange> {
    let words = command.split(' ').filter(|word| *word != NAME);
    let reset = |position| requests::reset(stored, checkpoint(env, node, position));
    Some(update(
        match Vec::from_iter(words.map(|word| word.trim_matches('\'')))[..] {
            ["sinks", "verify"] => return None,
            ["sinks", "skip"] => requests::skip(stored).ok()?,
            ["sinks", "ack"] => requests::acknowledge(stored, config, Selection::default()).ok()?,
            ["sinks", "repair"] => {
                requests::repair(stored, config, Selection::default(), None).ok()?
            }
            ["sinks", "repair", "--tables", tables] => {
                requests::repair(stored, config, tables.parse().expect("a pattern"), None).ok()?
            }
            ["sinks", "reset", "--after", position] => {
                reset(StreamPosition::of_stream(position).expect("a position"))
            }
            // Its sentence continues with these options.
            ["sinks", "reset"] => reset(with_snapshot(status.scn)),
            _ => panic!("the operator cannot run `kingbus {command}`"),
        },
    ))
}
