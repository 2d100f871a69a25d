//! Provides a stream whose catalog takes the steps of a plan.

use kingbus_base::sealed::Sealed;
use kingbus_base::types::Index;
use kingbus_log::state::catalog::Catalog;
use kingbus_log::state::cdc::{Sink, SinkDefinition};
use kingbus_log::state::failover_state::FailoverChange;
use kingbus_protocol::auth::crypt::SALT_LEN;
use kingbus_settings::{Kind, Plan, Registration, Request, Secrets, Section, State, Step, Values};
use kingbus_sink::merge;
use serde_json::{Value, json};

#[derive(Clone, Default)]
pub(crate) struct Stream {
    pub(crate) catalog: Catalog,
}

impl Secrets for Stream {
    fn seal(&self, text: &str) -> Sealed {
        Sealed(text.into())
    }

    fn open(&self, sealed: &Sealed) -> Option<String> {
        String::from_utf8(sealed.0.clone()).ok()
    }

    fn salt(&self) -> [u8; SALT_LEN] {
        [b'a'; SALT_LEN]
    }
}

/// Parses the tables of the default stream, with secrets written inline.
pub(crate) fn request(text: &str) -> Request {
    let text = text
        .replace("[streams.default]", "")
        .replace("[streams.default.", "[");
    let file: Value = toml::from_str(&text).expect("TOML");
    let values = |table: &Value| serde_json::from_value::<Values>(table.clone()).expect("a table");
    let mut sections = Vec::new();
    for (kind, key) in Kind::TABLES {
        match file.get(key) {
            None => {}
            Some(group) if kind.has_names() => {
                let all = values(group).into_iter();
                sections
                    .extend(all.map(|(name, table)| (Section::named(kind, name), values(&table))));
            }
            Some(table) => sections.push((Section::of(kind), values(table))),
        }
    }
    Request {
        sections,
        ..Request::default()
    }
}

impl Stream {
    pub(crate) fn state(&self) -> State<'_> {
        State {
            catalog: &self.catalog,
            registration: Registration::Default,
            configured_limits: Default::default(),
            secrets: self,
        }
    }

    pub(crate) fn export(&self) -> String {
        kingbus_settings::export("default", &self.state()).expect("readable")
    }

    pub(crate) fn plan(&self, request: &Request) -> Plan {
        kingbus_settings::plan(&self.state(), request).expect("readable")
    }

    /// Applies a valid file, and checks that a second run would change nothing.
    pub(crate) fn apply(&mut self, request: &Request) -> Plan {
        let plan = self.plan(request);
        assert!(plan.problems.is_empty(), "{:?}", plan.problems);
        for change in &plan.changes {
            let steps = kingbus_settings::plan_section(&self.state(), request, &change.section);
            for step in steps.expect("valid") {
                self.execute(&change.section.name, step);
            }
        }
        let again = self.plan(request);
        assert!(
            again.changes.is_empty() && again.problems.is_empty(),
            "{again:?}"
        );
        plan
    }

    pub(crate) fn sink(&self, name: &str) -> Value {
        serde_json::from_slice(&self.catalog.cdc.sinks[name].definition.settings.0).expect("JSON")
    }

    pub(crate) fn store_sink(&mut self, name: &str, settings: &Value) {
        let sink = Sink {
            definition: SinkDefinition {
                destination: String::new(),
                settings: self.seal(&settings.to_string()),
            },
            reset: Index(0),
            epoch: Index(0),
            holder: None,
            is_paused: false,
            failure: None,
        };
        self.catalog.cdc.sinks.insert(name.to_owned(), sink);
    }

    fn execute(&mut self, name: &str, step: Step) {
        let catalog = &mut self.catalog;
        let failover = &mut catalog.failover_state;
        match step {
            Step::Registry(_) => panic!("the default stream has no entry"),
            Step::SetSource(source) => assert_eq!(catalog.source.replace(source), None),
            Step::UpdateSource(source) => {
                let old = catalog.source.replace(source.clone());
                assert_eq!(old.map(|old| old.server()), Some(source.server()));
            }
            Step::SetCandidate(one) | Step::SetPriority(one) => {
                failover.change(&FailoverChange::Add(Box::new(one)));
            }
            Step::RemoveCandidate(server) => failover.change(&FailoverChange::Remove(server)),
            Step::SetPolicy(policy) => failover.policy = policy,
            Step::SetRetention(limits) => catalog.limits = limits,
            Step::Account(change) => catalog.accounts.change(1, 1, &change),
            Step::SetRowIndex(tables) => catalog.cdc.indexed_tables = tables,
            Step::SetQueryServer(server) => catalog.cdc.query_server = server,
            Step::AddSink { settings, .. } => self.store_sink(name, &json!(settings)),
            Step::ChangeSink(change) => {
                let stored = serde_json::from_value(self.sink(name)).expect("settings");
                self.store_sink(name, &json!(merge(&stored, &change).expect("valid")));
            }
            Step::RemoveSink => drop(catalog.cdc.sinks.remove(name)),
        }
    }
}
