//! Plays the sink's operator, who changes it at any moment and runs the command in its error.

use kingbus_api::sink_settings::SinkSettings;
use kingbus_api::sink_tables::StaleReason;
use kingbus_api::status::Status;
use kingbus_api::stream_position::{Job, Progress, StreamPosition};
use kingbus_base::sealed::Sealed;
use kingbus_binlog::scn::Scn;
use kingbus_log::state::cdc::{CdcChange, SinkChange, SinkDefinition, SinkUpdate};
use kingbus_node::io::AdminInput;
use kingbus_schema::History;
use kingbus_sink::worker::Assignment;
use kingbus_sink::{Config, OnStale, merge, requests};
use serde_json::{Value, json};

use super::advice::{change_for, commands};
use super::runner::checkpoint;
use super::{CHANGES_PPM, COMPARES, NAME, SINK, Sinks, stored};
use crate::engine::Env;
use crate::engine::trace::Note;
use crate::rng::Rng;

const TABLES: [&str; 6] = [
    "d.*",
    "d.a",
    "d.child",
    "d.a,d.b",
    "d.b,d.child,d.parent",
    // The source swaps these two, and the sink stops at that unless the wanted one is named.
    "d.*,d.a,!d.b",
];

pub(super) struct Operator {
    rng: Rng,
}

/// What the operator sees at the leader.
struct Seen<'a> {
    node: usize,
    status: &'a Status,
    history: &'a History,
    stored: Box<Assignment>,
    config: Config,
}

impl Operator {
    pub(super) fn new(seed: u64) -> Operator {
        Operator {
            rng: Rng::new(seed, "sink operator", 0),
        }
    }

    pub(super) fn act(
        &mut self,
        env: &mut Env<'_>,
        node: usize,
        status: &Status,
        history: &History,
    ) {
        if !status.is_ready_leader() {
            return;
        }
        let is_healed = env.timeline.is_healed();
        let change = match stored(env).map(|(stored, config)| Seen {
            node,
            status,
            history,
            stored,
            config,
        }) {
            None if is_healed => None,
            None => Some(self.add(env, node, status)),
            Some(seen) if !is_healed && self.rng.chance(CHANGES_PPM.get(env.settings)) => {
                self.any_change(env, &seen)
            }
            Some(seen) if self.rng.chance(500_000) => remedy(env, &seen),
            Some(_) => None,
        };
        if let Some(change) = change {
            request(
                env,
                node,
                self.rng.below(if is_healed { 1_000 } else { 200_000 }),
                change,
            );
        }
    }

    fn add(&mut self, env: &mut Env<'_>, node: usize, status: &Status) -> CdcChange {
        let mut settings = match SINK.get(env.settings) {
            1 => json!({ "url": "http://destination" }),
            2 => json!({ "kafka": "destination", "fencing": false }),
            3 => json!({ "kafka": "destination" }),
            _ => json!({ "kafka": "destination", "delivery": "exactly-once" }),
        };
        settings["resnapshot_interval"] = "1s".into();
        // Its records come from outside the stream, at any boundary.
        settings["status_records"] = (COMPARES.get(env.settings) > 0).into();
        for (name, value) in self.settings() {
            settings[name] = value;
        }
        if COMPARES.get(env.settings) > 0 && SINK.get(env.settings) > 1 {
            settings["markers"] = false.into();
            settings["repair"] = "compare".into();
        }
        let config = changed(env, &SinkSettings::default(), settings);
        CdcChange::AddSink(
            NAME.to_owned(),
            definition(&config),
            checkpoint(env, node, with_snapshot(status.scn)),
        )
    }

    fn settings(&mut self) -> [(&'static str, Value); 7] {
        let rng = &mut self.rng;
        [
            ("tables", json!(rng.pick(&TABLES))),
            ("exclude_columns", json!(rng.pick(&["", "d.a.v", "d.b.w"]))),
            ("markers", json!(rng.chance(700_000))),
            (
                "on_stale",
                json!(rng.pick(&["alert", "repair", "resnapshot"])),
            ),
            ("on_reject", json!(rng.pick(&["stop", "skip"]))),
            ("batch_size", json!(rng.pick(&[0, 1, 5]))),
            ("snapshot_rate", json!(rng.pick(&[0, 0, 20]))),
        ]
    }

    fn any_change(&mut self, env: &mut Env<'_>, seen: &Seen<'_>) -> Option<CdcChange> {
        let Seen {
            node,
            status,
            ref stored,
            ref config,
            ..
        } = *seen;
        let tables = *self.rng.pick(&TABLES[..5]);
        Some(match self.rng.below(12) {
            0 => update(requests::repair(stored, config, Default::default(), None).ok()?),
            1 => CdcChange::Sink(NAME.to_owned(), SinkChange::Pause),
            2 => CdcChange::RequestSnapshot(NAME.to_owned(), None),
            3 | 4 => requests::snapshot(
                stored,
                config,
                Job {
                    tables: tables.to_owned(),
                    ..Job::default()
                },
                Some(seen.history),
            ),
            5 => update(
                requests::acknowledge(stored, config, tables.parse().expect("patterns")).ok()?,
            ),
            6 => update(requests::reset(
                stored,
                checkpoint(env, node, with_snapshot(stored.position.scn)),
            )),
            7 => {
                let number = self
                    .rng
                    .range(status.first_scn.number() - 1, status.scn.number());
                let position = StreamPosition::after(Scn::new(status.scn.generation(), number));
                update(requests::reset(stored, checkpoint(env, node, position)))
            }
            _ => {
                let settings = self.settings();
                let (name, value) = self.rng.pick(&settings);
                configure(env, seen, json!({ *name: value }))
            }
        })
    }
}

/// Gets the sink running. After the faults, it also has all stale tables repaired.
fn remedy(env: &mut Env<'_>, seen: &Seen<'_>) -> Option<CdcChange> {
    let Seen {
        node,
        status,
        ref stored,
        ref config,
        ..
    } = *seen;
    let Assignment { sink, delivery, .. } = &**stored;
    if sink.is_paused {
        return Some(CdcChange::Sink(NAME.to_owned(), SinkChange::Resume));
    }
    if let Some(failure) = &sink.failure {
        // If it names no command, the operator starts over.
        let command = commands(failure).last().unwrap_or("sinks reset");
        return change_for(env, node, status, (stored, config), command);
    }
    if !env.timeline.is_healed() || delivery.stale.marks().next().is_none() {
        return None;
    }
    // An operator would have to clear these at the destination.
    let has_leftovers = delivery
        .stale
        .marks()
        .any(|(_, mark)| mark.reason == StaleReason::LeftoverRows);
    let compares = config.policy.compares() && !has_leftovers;
    if !(config.policy.has_markers || compares) || !config.policy.on_stale.has(OnStale::Resnapshot)
    {
        // Safer settings would repair what these have done wrong, before any oracle has seen it.
        if stored.position.scn.number() < status.scn.number() || stored.jobs().next().is_some() {
            return None;
        }
        return Some(configure(
            env,
            seen,
            json!({ "markers": !compares, "on_stale": "resnapshot", "snapshot_rate": 0 }),
        ));
    }
    let (tables, _) = delivery
        .stale
        .marks()
        .find(|(_, mark)| mark.reason == StaleReason::Rejected)?;
    let repair = requests::repair(
        stored,
        config,
        tables.to_string().parse().expect("a pattern"),
        None,
    )
    .ok()?;
    stored.jobs().next().is_none().then(|| update(repair))
}

fn configure(env: &mut Env<'_>, seen: &Seen<'_>, settings: Value) -> CdcChange {
    let names_tables = settings.get("tables").is_some();
    let new = changed(env, &seen.config.settings, settings);
    update(requests::configure(
        &seen.stored,
        &seen.config,
        &new,
        definition(&new),
        names_tables,
        Some(seen.history),
    ))
}

fn changed(env: &mut Env<'_>, old: &SinkSettings, settings: Value) -> Config {
    env.note(Note::Text(format!("sink settings: {settings}")));
    let settings = merge(old, &serde_json::from_value(settings).expect("settings"));
    settings
        .and_then(|settings| Config::new(NAME, settings))
        .expect("valid settings")
}

fn definition(config: &Config) -> SinkDefinition {
    SinkDefinition {
        destination: String::new(),
        settings: Sealed(json!(config.settings).to_string().into_bytes()),
    }
}

pub(super) fn request(env: &mut Env<'_>, node: usize, us: u64, change: CdcChange) {
    let change = Box::new(change);
    env.request(
        node,
        us,
        |token| AdminInput::ChangeCdc { token, change },
        |_: &mut Sinks, _, _| Ok(()),
    );
}

pub(super) fn with_snapshot(scn: Scn) -> StreamPosition {
    StreamPosition {
        progress: Some(Progress::initial()),
        ..StreamPosition::after(scn)
    }
}

pub(super) fn update(update: SinkUpdate) -> CdcChange {
    CdcChange::UpdateSink(NAME.to_owned(), update)
}
