//! Parses `on_stale`, which says what happens when a table becomes stale: `alert,shop.log=ignore`.

use kingbus_api::input::named;
use kingbus_api::sink_tables::{StaleReason, TableSet};
use kingbus_base::invalid::InvalidValue;
use kingbus_schema::Selection;

const KEY: &str = "on_stale";
const RULES_MAX: usize = 100;

/// Requests and the log also make these marks, so a sink cannot leave them out.
const NEVER_IGNORED: [StaleReason; 8] = [
    StaleReason::Differs,
    StaleReason::Unlogged,
    StaleReason::Requested,
    StaleReason::Settings,
    StaleReason::NotRead,
    StaleReason::Skipped,
    StaleReason::Repeated,
    StaleReason::LeftoverRows,
];

/// These can lose or falsify the events of an outbox. What else happens to its table does not matter.
const OF_EVENTS: [StaleReason; 9] = [
    StaleReason::Renamed,
    StaleReason::Statement,
    StaleReason::UnknownColumns,
    StaleReason::Rollback,
    StaleReason::Rejected,
    StaleReason::Skipped,
    StaleReason::TopicChanged,
    StaleReason::Unchecked,
    StaleReason::Unlogged,
];

/// Where several apply, the greatest does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum OnStale {
    /// For a destination that keeps no copy, or corrects it by itself.
    Ignore,
    #[default]
    Alert,
    /// Reads a table again if that can make it live without a scan.
    Repair,
    /// Reads it in any case, and also skips what cannot be read.
    Resnapshot,
}

#[derive(Clone, Debug, Default)]
pub struct StaleRules {
    default: OnStale,
    /// A later one overrides an earlier one.
    rules: Vec<Rule>,
    is_outbox: bool,
}

#[derive(Clone, Debug)]
struct Rule {
    tables: Selection,
    reason: Option<StaleReason>,
    action: OnStale,
}

impl StaleRules {
    pub(super) fn of_outbox() -> StaleRules {
        StaleRules {
            is_outbox: true,
            ..StaleRules::default()
        }
    }

    pub(super) fn parse(text: &str) -> Result<StaleRules, InvalidValue> {
        let mut is_quoted = false;
        let items = text.split(|c| {
            is_quoted ^= c == '`';
            c == ',' && !is_quoted
        });
        let mut all = StaleRules::default();
        for item in items {
            match item.rsplit_once('=') {
                Some((subject, action)) => all.rules.push(Rule::parse(subject.trim(), action)?),
                None => all.default = action(item)?,
            }
            if all.rules.len() > RULES_MAX {
                return Err(InvalidValue::of(
                    KEY,
                    format!("has more than {RULES_MAX} rules"),
                ));
            }
        }
        Ok(all)
    }

    pub fn action(&self, tables: &TableSet, reason: StaleReason) -> OnStale {
        let mut action = self.default;
        for rule in self
            .rules
            .iter()
            .filter(|rule| rule.reason.is_none_or(|own| own == reason))
        {
            if rule.tables.covers(tables) {
                action = rule.action;
            } else if rule.tables.overlaps(tables) {
                action = action.max(rule.action);
            }
        }
        action
    }

    /// Whether no stale table raises an alert. The marks are still stored and shown.
    pub(crate) fn ignores_all(&self) -> bool {
        self.default == OnStale::Ignore && self.rules.is_empty()
    }

    /// Whether a rule says that this does not make the tables stale.
    pub(crate) fn omits(&self, tables: &TableSet, reason: StaleReason) -> bool {
        if self.is_outbox {
            return !OF_EVENTS.contains(&reason);
        }
        !self.rules.is_empty()
            && !NEVER_IGNORED.contains(&reason)
            && self.action(tables, reason) == OnStale::Ignore
    }

    /// Whether the operator has named this reason, or ignores all.
    pub(crate) fn expects(&self, reason: StaleReason) -> bool {
        self.ignores_all() || self.rules.iter().any(|rule| rule.reason == Some(reason))
    }

    /// Whether this is the action for any table.
    pub fn has(&self, action: OnStale) -> bool {
        self.default == action || self.rules.iter().any(|rule| rule.action == action)
    }

    /// Returns the tables of each rule, to check their spelling.
    pub(crate) fn selections(&self) -> impl Iterator<Item = &Selection> {
        self.rules.iter().map(|rule| &rule.tables)
    }
}

impl Rule {
    /// The subject is `TABLES`, `REASON` or `TABLES:REASON`.
    fn parse(subject: &str, action_name: &str) -> Result<Rule, InvalidValue> {
        let (tables, reason) = match subject.rsplit_once(':') {
            Some((tables, reason)) if !reason.contains('`') => (tables, Some(reason)),
            None if !subject.contains('.') => ("", Some(subject)),
            Some(_) | None => (subject, None),
        };
        let reasons = Vec::from_iter(
            StaleReason::ALL
                .iter()
                .map(|reason| (reason.as_str(), *reason)),
        );
        let reason = reason.map(|name| named(name.trim(), &reasons)).transpose();
        let rule = Rule {
            tables: tables
                .parse()
                .map_err(|error| InvalidValue::of(KEY, error))?,
            reason: reason.map_err(|error| InvalidValue::of(KEY, error))?,
            action: action(action_name)?,
        };
        match rule.reason {
            Some(reason) if rule.action == OnStale::Ignore && NEVER_IGNORED.contains(&reason) => {
                Err(InvalidValue::of(
                    KEY,
                    format!("{reason} cannot be ignored. Use `kingbus sinks ack`"),
                ))
            }
            Some(_) | None => Ok(rule),
        }
    }
}

fn action(name: &str) -> Result<OnStale, InvalidValue> {
    let all = [
        ("alert", OnStale::Alert),
        ("repair", OnStale::Repair),
        ("resnapshot", OnStale::Resnapshot),
        ("ignore", OnStale::Ignore),
    ];
    named(name.trim(), &all).map_err(|error| InvalidValue::of(KEY, error))
}

#[test]
fn last_rule_applies_and_a_group_is_ignored_only_whole() {
    use StaleReason::{Cascade, Truncated};

    let rules = StaleRules::parse("resnapshot, cascade=alert, d.*=ignore, d.`a,b`:truncated=alert")
        .expect("valid");
    let table =
        |database: &str, name: &str| TableSet::Table((database.to_owned(), name.to_owned()));
    let database = TableSet::Database("d".to_owned());
    for (tables, reason, action) in [
        (table("x", "t"), Truncated, OnStale::Resnapshot),
        (table("x", "t"), Cascade, OnStale::Alert),
        (table("d", "a,b"), Cascade, OnStale::Ignore),
        (table("d", "a,b"), Truncated, OnStale::Alert),
        (database.clone(), Cascade, OnStale::Ignore),
        (database, Truncated, OnStale::Alert),
        (TableSet::All, Cascade, OnStale::Alert),
    ] {
        assert_eq!(rules.action(&tables, reason), action, "{tables} {reason}");
    }
    for invalid in [
        "cascades=ignore",
        "d.t=",
        "orders=ignore",
        "settings=ignore",
        "d.t",
        "=alert",
    ] {
        assert!(StaleRules::parse(invalid).is_err(), "{invalid}");
    }
}
