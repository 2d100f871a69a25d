//! Compares the sections of a file with the stored ones.
//!
//! What the file gives is set. What it omits is kept, or with `prune` removed, except for secrets, a few
//! other keys, the stream itself and its source.

use std::collections::BTreeMap;

use kingbus_base::invalid::InvalidValue;
use kingbus_log::state::cdc::SINKS_MAX;
use kingbus_log::state::failover_state::CANDIDATES_MAX;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::schema::Pruning;
use crate::sections::{self, Edit, Resolved};
use crate::{Key, Kind, Section, State, Step, Type, Values};

/// One stream's part of a file, with its secrets filled in.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Request {
    pub sections: Vec<(Section, Values)>,
    pub prune: bool,
    /// The name of the server section that becomes the source, if the stream has none.
    pub source: Option<String>,
}

/// The differences between a file and a stream. It contains no secrets.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Plan {
    /// In the order in which to apply them.
    pub changes: Vec<Change>,
    pub kept: Vec<Kept>,
    /// If there are any, nothing may be applied.
    pub problems: Vec<Problem>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Change {
    pub section: Section,
    pub action: Action,
    pub keys: Vec<KeyChange>,
    /// Whether it is made only because of `prune`, in whole or in part.
    pub is_pruning: bool,
    /// Consequences that the keys do not show.
    pub warnings: Vec<String>,
}

impl Change {
    /// Whether it configures the source of a stream that has none.
    pub fn sets_source(&self) -> bool {
        self.keys.iter().any(|change| change.key == sections::ROLE)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    Add,
    Change,
    Remove,
}

/// The values of a key, as they are shown.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyChange {
    pub key: String,
    pub old: Option<String>,
    pub new: Option<String>,
}

/// Something that is stored and stays, although the file omits it.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kept {
    pub section: Section,
    /// Empty if the whole section is omitted.
    pub keys: Vec<String>,
    /// Whether it is the current source, which `prune` does not remove either.
    pub is_source: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Problem {
    pub section: Section,
    /// The key that the text starts with.
    pub key: Option<String>,
    pub text: String,
}

/// Plans all changes to a stream. Fails if its settings cannot be read.
pub fn plan(state: &State<'_>, request: &Request) -> Result<Plan, InvalidValue> {
    let planner = Planner::new(state, request)?;
    let mut plan = Plan::default();
    for section in planner.sections() {
        match planner.change(section) {
            Ok(change) => plan.changes.extend(change.map(|(change, _)| change)),
            Err(error) => plan.problems.push(Problem::new(section, &error)),
        }
        plan.kept.extend(planner.kept(section));
    }
    plan.problems.extend(planner.excess(&plan.changes));
    Ok(plan)
}

/// Returns the steps that make one section match the file.
pub fn plan_section(
    state: &State<'_>,
    request: &Request,
    section: &Section,
) -> Result<Vec<Step>, InvalidValue> {
    let change = Planner::new(state, request)?.change(section)?;
    Ok(change.map_or_else(Vec::new, |(_, steps)| steps))
}

struct Planner<'a> {
    state: &'a State<'a>,
    stored: BTreeMap<Section, Values>,
    given: BTreeMap<&'a Section, &'a Values>,
    prune: bool,
    /// The server that becomes the source of a stream without one.
    first_source: Option<Section>,
}

impl<'a> Planner<'a> {
    fn new(state: &'a State<'a>, request: &'a Request) -> Result<Planner<'a>, InvalidValue> {
        let given = request.sections.iter();
        let source = request.source.as_ref();
        Ok(Planner {
            state,
            stored: state.sections()?,
            given: given.map(|(section, values)| (section, values)).collect(),
            prune: request.prune,
            first_source: source
                .filter(|_| state.catalog.source.is_none())
                .map(|name| Section::named(Kind::Server, name)),
        })
    }

    /// The source comes before its candidates. Removals come last, so that a failure leaves too much
    /// rather than too little.
    fn sections(&self) -> Vec<&Section> {
        let mut all = Vec::from_iter(self.given.keys().copied());
        all.sort_by_key(|section| (section.kind, !self.is_first_source(section)));
        let stored = self.stored.keys().rev();
        all.extend(stored.filter(|section| !self.given.contains_key(section)));
        all
    }

    fn change(&self, section: &Section) -> Result<Option<(Change, Vec<Step>)>, InvalidValue> {
        let stored = self.stored.get(section);
        if !self.given.contains_key(section) {
            return Ok(stored.and_then(|_| self.removal(section)));
        }
        if self.prune {
            self.check_required_keys(section)?;
        }
        let resolved = self.resolve(section, self.prune)?;
        if stored == Some(&resolved.values) {
            return Ok(None);
        }
        if stored.is_none() && self.is_missing_source(section.kind) {
            return Err(InvalidValue::new(
                "the stream has no source yet, and a settings file never says which server writes. Add \
                 --source HOST:PORT, or run `kingbus source set` first",
            ));
        }
        let change = Change {
            section: section.clone(),
            action: stored.map_or(Action::Add, |_| Action::Change),
            keys: differences(section.kind, stored, &resolved.values),
            is_pruning: self.prune
                && (self.resolve(section, false).ok())
                    .is_none_or(|unpruned| unpruned.values != resolved.values),
            warnings: Vec::from_iter(resolved.warning),
        };
        Ok(Some((change, resolved.steps)))
    }

    fn check_required_keys(&self, section: &Section) -> Result<(), InvalidValue> {
        let is_omitted = |key: &Key| {
            let is_stored = self
                .stored
                .get(section)
                .is_some_and(|keys| keys.contains_key(key.name));
            key.pruning == Pruning::Refuses
                && is_stored
                && !self.given[section].contains_key(key.name)
        };
        match section.kind.keys().into_iter().find(is_omitted) {
            Some(key) => Err(InvalidValue::of(
                key.name,
                "missing. It has no default for --prune to restore, so set it or remove the whole table",
            )),
            None => Ok(()),
        }
    }

    fn removal(&self, section: &Section) -> Option<(Change, Vec<Step>)> {
        if !self.prune || self.is_source(section) {
            return None;
        }
        let (step, warning) = sections::removal(self.state, section)?;
        let mut warnings = Vec::from_iter(warning.map(str::to_owned));
        if section.kind == Kind::Server && self.leaves_no_candidate() {
            warnings.push("the stream will have no failover candidate".to_owned());
        }
        let change = Change {
            section: section.clone(),
            action: Action::Remove,
            keys: Vec::new(),
            is_pruning: true,
            warnings,
        };
        Some((change, vec![step]))
    }

    /// Merges the file's keys into the stored ones, and validates the result.
    fn resolve(&self, section: &Section, prune: bool) -> Result<Resolved, InvalidValue> {
        let stored = self.stored.get(section);
        let given = self.given[section];
        if let Some(name) = given.keys().find(|name| section.kind.key(name).is_none()) {
            return Err(InvalidValue::of(name, "unknown to this node. Upgrade it"));
        }
        let mut merged = stored.cloned().unwrap_or_default();
        for key in section.kind.keys() {
            match given.get(key.name) {
                Some(value) if is_same_pem(key, value, merged.get(key.name)) => {}
                Some(value) => drop(merged.insert(key.name.to_owned(), value.clone())),
                None if prune && !key.is_secret && key.pruning == Pruning::Resets => {
                    merged.remove(key.name);
                }
                None => {}
            }
        }
        let is_first_source = self.is_first_source(section);
        // What is stored needs no validation, and may predate some of its rules.
        if stored == Some(&merged) && !is_first_source {
            return Ok(Resolved::new(merged, Vec::new()));
        }
        let query_server = Section::of(Kind::QueryServer);
        let edit = Edit {
            has_query_server: self.given.contains_key(&query_server)
                || (!self.prune && self.stored.contains_key(&query_server)),
            state: self.state,
            section,
            stored,
            given,
            merged,
            prune,
            is_first_source,
        };
        sections::resolve(&edit)
    }

    fn kept(&self, section: &Section) -> Option<Kept> {
        let is_source = self.is_source(section);
        let keys = match self.given.get(section) {
            None if self.prune && !is_source => return None,
            None => sections::removal(self.state, section).map(|_| Vec::new())?,
            Some(_) if self.prune => return None,
            Some(given) => {
                let unpruned = self.resolve(section, false).ok()?.values;
                let pruned = self.resolve(section, true).ok()?.values;
                let changes = differences(section.kind, Some(&unpruned), &pruned);
                let keys = changes.into_iter().map(|change| change.key);
                let omitted = Vec::from_iter(keys.filter(|key| !given.contains_key(key)));
                Some(omitted).filter(|keys| !keys.is_empty())?
            }
        };
        Some(Kept {
            section: section.clone(),
            is_source: is_source && keys.is_empty(),
            keys,
        })
    }

    /// Reports the first addition of each kind for which the stream has no room.
    fn excess(&self, changes: &[Change]) -> Vec<Problem> {
        let catalog = self.state.catalog;
        let candidates = catalog.failover_state.candidates.len();
        let limits = [
            (Kind::Server, candidates, CANDIDATES_MAX, "candidates"),
            (Kind::Sink, catalog.cdc.sinks.len(), SINKS_MAX, "sinks"),
        ];
        let problems = limits.into_iter().filter_map(|(kind, count, max, what)| {
            let added = changes.iter().filter(|change| change.action == Action::Add);
            let section = added
                .map(|change| &change.section)
                .filter(|section| section.kind == kind && !self.is_first_source(section))
                .nth(max.saturating_sub(count))?;
            let text = format!("a stream can have at most {max} {what}. Remove some first");
            Some(Problem::new(section, &InvalidValue::new(text)))
        });
        problems.collect()
    }

    fn is_source(&self, section: &Section) -> bool {
        let source = self.state.catalog.source.as_ref();
        section.kind == Kind::Server
            && source.is_some_and(|source| source.server().to_string() == section.name)
    }

    fn leaves_no_candidate(&self) -> bool {
        let mut servers = self
            .given
            .keys()
            .filter(|section| section.kind == Kind::Server);
        servers.all(|section| self.is_source(section))
    }

    fn is_first_source(&self, section: &Section) -> bool {
        self.first_source.as_ref() == Some(section)
    }

    fn is_missing_source(&self, kind: Kind) -> bool {
        matches!(kind, Kind::Server | Kind::QueryServer | Kind::Sink)
            && self.state.catalog.source.is_none()
            && self.first_source.is_none()
    }
}

impl Problem {
    fn new(section: &Section, error: &InvalidValue) -> Problem {
        Problem {
            section: section.clone(),
            key: error.setting().map(str::to_owned),
            text: error.to_string(),
        }
    }
}

/// An editor or git may have changed the line endings.
fn is_same_pem(key: Key, given: &Value, stored: Option<&Value>) -> bool {
    let texts = given.as_str().zip(stored.and_then(Value::as_str));
    key.of_type == Type::Pem
        && texts.is_some_and(|(a, b)| a.split_whitespace().eq(b.split_whitespace()))
}

fn differences(kind: Kind, old: Option<&Values>, new: &Values) -> Vec<KeyChange> {
    let empty = Values::new();
    let old = old.unwrap_or(&empty);
    let mut names = Vec::from_iter(kind.keys().iter().map(|key| key.name));
    names.push(sections::ROLE);
    let changed = names
        .into_iter()
        .filter(|name| old.get(*name) != new.get(*name));
    let changes = changed.map(|name| {
        let show = |value: &Value| match kind.key(name) {
            Some(key) if key.is_secret => "(secret)".to_owned(),
            Some(key) if key.of_type == Type::Pem => "(PEM)".to_owned(),
            Some(_) | None => value.to_string(),
        };
        KeyChange {
            key: name.to_owned(),
            old: old.get(name).map(show),
            new: new.get(name).map(show),
        }
    });
    changes.collect()
}
