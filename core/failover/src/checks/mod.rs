//! Checks whether a candidate can replace the source. A blocker keeps it from being chosen, and a
//! warning only informs.

mod channels;
mod history;
mod mariadb;

use kingbus_api::failover::{Check, CheckCode};
use kingbus_binlog::Flavor;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::abandonment::UNCOMPARED;
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{DifferentSetting, ENABLED, Lock, Observation, Privilege, printable};

pub(crate) use self::channels::obstacle_to_connect;
pub(crate) use self::history::mismatch_blocker;
pub(crate) use self::mariadb::{can_refetch_own, unfenced_events};
use crate::integrity::Mismatch;
use crate::topology::Topology;

/// The privileges without which a server cannot be checked and replicated from.
const TO_FOLLOW: [Privilege; 2] = [Privilege::ReplicationSlave, Privilege::ReplicationClient];

const TO_PROMOTE: [Privilege; 5] = [
    Privilege::ReplicationSlave,
    Privilege::ReplicationClient,
    Privilege::Reload,
    Privilege::ReplicationSlaveAdmin,
    Privilege::SystemVariablesAdmin,
];

const TO_ELECT: [Privilege; 2] = [
    Privilege::ReplicationSlave,
    Privilege::GroupReplicationAdmin,
];

const RECOMMENDED: [Privilege; 4] = [
    Privilege::Process,
    Privilege::Event,
    Privilege::References,
    Privilege::ConnectionAdmin,
];

/// The result of checking one server.
#[derive(Debug, Default)]
pub(crate) struct Checks {
    pub(crate) blockers: Vec<Check>,
    pub(crate) warnings: Vec<Check>,
}

impl Checks {
    /// Adds a blocker that an operator can override.
    pub(crate) fn block(&mut self, code: CheckCode, text: String) {
        self.blockers.push(Check {
            code,
            text,
            forceable: true,
        });
    }

    /// Adds a blocker with which the operation cannot succeed.
    pub(crate) fn forbid(&mut self, code: CheckCode, text: String) {
        self.blockers.push(Check {
            code,
            text,
            forceable: false,
        });
    }

    pub(crate) fn warn(&mut self, code: CheckCode, text: String) {
        self.warnings.push(Check {
            code,
            text,
            forceable: true,
        });
    }

    /// Returns the blockers that `force` does not override.
    pub(crate) fn remaining(&self, force: bool) -> impl Iterator<Item = &Check> {
        self.blockers
            .iter()
            .filter(move |one| !(force && one.forceable))
    }

    /// Whether no blocker matters for a server that somebody else promotes.
    pub(crate) fn allow_following(&self) -> bool {
        self.blockers.iter().all(|one| !matters_when_following(one))
    }
}

/// Whether a blocker also stops kingbus from following a server that somebody else has promoted.
pub(crate) fn matters_when_following(check: &Check) -> bool {
    !check.forceable || matches!(check.code, CheckCode::ErrantGtids | CheckCode::LostGtids)
}

pub(crate) fn gtids(set: &GtidSet) -> String {
    printable(&set.to_string())
}

/// Returns the release series of a version, such as 8.4.
pub(crate) fn series(version: &str) -> [u32; 2] {
    let [major, minor, _] = kingbus_source::Release::of(version).0;
    [major, minor]
}

/// Checks a candidate that is not the source.
pub(crate) fn candidate(topology: Topology<'_>, server: &Server) -> Checks {
    let mut checks = Checks::default();
    if topology.view.is_in_maintenance(server) {
        let text = format!(
            "Is in maintenance. If a `kingbus replicas` command was interrupted, run it again. Otherwise, \
             end the maintenance with `kingbus candidates maintenance {server} --end`."
        );
        checks.forbid(CheckCode::Maintenance, text);
        return checks;
    }
    if let Some(tables) = topology.view.differing_tables(server) {
        let has_applied = |seen: &Observation| topology.abandoned_rows(seen).is_some();
        let text = if tables == UNCOMPARED
            && topology
                .current(server)
                .is_some_and(|seen| has_applied(seen))
        {
            format!("Has {tables}. Run `kingbus replicas rebuild {server}`.")
        } else if tables == UNCOMPARED {
            format!("May have {tables}. Run `kingbus replicas compare {server}`, or rebuild it.")
        } else {
            format!(
                "Differs from the source in {tables}. Rebuild it, or repair it and run `kingbus replicas \
                 compare {server}`. If the source is lost, `kingbus switchover {server} --force` promotes \
                 it anyway."
            )
        };
        checks.block(CheckCode::RowsDiffer, text);
    }
    let Some(seen) = topology.current(server) else {
        match topology.servers.get(server).and_then(|watch| watch.error()) {
            Some(error) => checks.forbid(
                CheckCode::Unreachable,
                format!(
                    "Check failed: {error}. If its settings have changed, run `kingbus candidates add` \
                     again."
                ),
            ),
            None => checks.forbid(
                CheckCode::NotChecked,
                "Has not been checked yet.".to_owned(),
            ),
        }
        return checks;
    };
    let mut checker = Checker {
        topology,
        server,
        seen,
        checks,
    };
    if let Some(source) = &topology.view.applied.catalog.identity
        && Flavor::of(&source.version) != Flavor::of(&seen.version)
    {
        let text = format!(
            "Runs {}, but the source runs {}.",
            Flavor::of(&seen.version),
            Flavor::of(&source.version)
        );
        checker.checks.forbid(CheckCode::Version, text);
        return checker.checks;
    }
    if topology.view.source().is_some() && Some(seen.uuid) == topology.source_uuid() {
        let text = "Has the server_uuid of the source. If this is another address of the source, remove it \
                    with `kingbus candidates remove`. A copy of the source needs a server_uuid of its own.";
        checker.checks.forbid(
            CheckCode::SameServer,
            if seen.is_mariadb() {
                text.replace("_uuid", "_id")
            } else {
                text.to_owned()
            },
        );
        return checker.checks;
    }
    if let Some(mismatch) = topology.mismatch(server, seen) {
        checker
            .checks
            .blockers
            .push(mismatch_blocker(topology, server, mismatch));
        if mismatch == Mismatch::Unrelated {
            checker.binlog();
            return checker.checks;
        }
    }
    checker.history();
    checker.tables();
    checker.binlog();
    if seen.is_mariadb() {
        checker.mariadb();
    }
    if topology.source_group().is_some() || seen.group.is_some() {
        checker.group();
    }
    if !topology.is_in_source_group(seen) {
        checker.role();
        checker.locks();
        checker.server_id();
        checker.channels();
        checker.catch_up();
        checker.semi_sync();
        checker.privileges();
    }
    if let Some(source) = &topology.view.applied.catalog.identity {
        for setting in DifferentSetting::between(&source.variables, &seen.variables) {
            checker
                .checks
                .warn(CheckCode::Settings, format!("It {setting}."));
        }
    }
    checker
        .checks
        .warnings
        .extend(topology.events_left_to_operator(seen));
    checker.checks.warnings.extend(unchecked(seen));
    checker.checks
}

/// Returns a warning for each check whose query failed.
pub(crate) fn unchecked(seen: &Observation) -> impl Iterator<Item = Check> {
    seen.unchecked.iter().map(|(subject, error)| Check {
        code: CheckCode::NotChecked,
        text: format!("Its {} could not be checked: {error}.", subject.as_str()),
        forceable: true,
    })
}

struct Checker<'a> {
    topology: Topology<'a>,
    server: &'a Server,
    seen: &'a Observation,
    checks: Checks,
}

impl Checker<'_> {
    fn binlog(&mut self) {
        let (seen, checks) = (self.seen, &mut self.checks);
        if seen.is_mariadb()
            && let Some(text) = kingbus_source::mariadb::unsupported(&seen.variables)
        {
            checks.forbid(CheckCode::BinlogDisabled, format!("{text}."));
        }
        for name in ["log_bin"]
            .into_iter()
            .chain((!seen.is_mariadb()).then_some("gtid_mode"))
            .filter(|name| !seen.is_on(name))
        {
            checks.forbid(CheckCode::BinlogDisabled, format!("{name} must be ON."));
        }
        if !seen.is_on("log_replica_updates") {
            let replica = seen.dialect().replica().to_lowercase();
            let text = format!(
                "log_{replica}_updates is OFF, so its binlog is missing what it has replicated."
            );
            checks.block(CheckCode::BinlogDisabled, text);
        }
        if seen.binlog_filters.is_none() && seen.binlog_reader.is_some() {
            let text = "Its binlog filters are unknown, because an earlier check is still waiting for them.";
            checks.block(CheckCode::NotChecked, text.to_owned());
        }
        let expected = &self.topology.view.intents.source.binlog_filters;
        if let Some(filters) = seen
            .binlog_filters
            .as_ref()
            .filter(|is| !is.is_empty() && *is != expected)
        {
            checks.block(
                CheckCode::Filter,
                format!("Has a binlog filter that the source does not: {filters}."),
            );
        }
        let Some(source) = &self.topology.view.applied.catalog.identity else {
            return;
        };
        for name in ["binlog_format", "binlog_row_image", "binlog_row_metadata"] {
            let (is, was) = (
                seen.variable(name),
                source.variables.get(name).map_or("", String::as_str),
            );
            let text = format!("{name} is {is}, but {was} on the source.");
            match name {
                _ if is == was || is.is_empty() || was.is_empty() => {}
                "binlog_format" if was == "ROW" => checks.block(CheckCode::BinlogFormat, text),
                _ => checks.warn(CheckCode::BinlogFormat, text),
            }
        }
        if series(&seen.version) != series(&source.version) {
            let consequence = if series(&seen.version) > series(&source.version) {
                let older = self.topology.servers.iter().filter(|(_, watch)| {
                    (watch.current())
                        .is_some_and(|other| series(&other.version) < series(&seen.version))
                });
                let names = Vec::from_iter(older.map(|(server, _)| server.to_string()));
                let names = if names.is_empty() {
                    "the source".to_owned()
                } else {
                    names.join(", ")
                };
                format!(
                    "After its promotion, these cannot replicate until they are upgraded: {names}."
                )
            } else {
                "Replication to an older series is not supported. Upgrade it.".to_owned()
            };
            let text = format!(
                "Runs {}, and the source {}. {consequence}",
                seen.version, source.version
            );
            checks.warn(CheckCode::Version, text);
        }
    }

    /// A member of a replication group is never made writable, and nothing is promoted beside a group.
    fn group(&mut self) {
        let (topology, seen) = (self.topology, self.seen);
        match &seen.group {
            Some(group) if group.is_online == Some(false) => {
                let text = format!(
                    "Is not an online member of its replication group {}.",
                    group.name
                );
                self.checks.forbid(CheckCode::Group, text);
            }
            _ if topology.was_promoted(self.server, seen) => {}
            Some(_) if topology.is_in_source_group(seen) => {
                self.require(&TO_ELECT, "elect it primary")
            }
            Some(group) => {
                let text = format!(
                    "Belongs to the replication group {}, and the source does not.",
                    group.name
                );
                self.checks.forbid(CheckCode::Group, text);
            }
            None => {
                let text = "Is not in the source's replication group, which may still take writes."
                    .to_owned();
                match topology
                    .source_watch()
                    .is_some_and(|source| source.is_silent())
                {
                    true => self.checks.block(CheckCode::Group, text),
                    false => self.checks.forbid(CheckCode::Group, text),
                }
            }
        }
    }

    fn role(&mut self) {
        let (seen, checks) = (self.seen, &mut self.checks);
        if self.topology.awaits_fence(self.server) {
            let text = "Is a former source that has not been made read-only yet.";
            checks.block(CheckCode::NotFenced, text.to_owned());
        } else if seen.is_writable()
            && !self.topology.was_promoted(self.server, seen)
            && self.topology.promoted_without(self.server).is_none()
        {
            checks.warn(
                CheckCode::Writable,
                format!("Is writable. Set {} = ON.", seen.dialect().fence_variable()),
            );
        }
        if seen.is_on("offline_mode") {
            let is_held = self
                .topology
                .view
                .intents
                .demoted(self.server)
                .is_some_and(|one| one.offline);
            let text = match is_held && seen.may_commit_xa() {
                true if seen.waiting_commits() > 0 => {
                    "Is kept in offline_mode until the commits that wait for semi-sync have ended."
                }
                true => {
                    "Is kept in offline_mode until its prepared XA transactions end. See XA RECOVER there."
                }
                false => "offline_mode is ON, so it refuses applications.",
            };
            checks.block(CheckCode::OfflineMode, text.to_owned());
        }
        let skipped = seen.variable("replica_skip_errors");
        if !matches!(skipped, "" | "OFF") {
            let text = format!(
                "Skips replication errors ({skipped}), so its data may differ from the source's."
            );
            checks.block(CheckCode::SkipsErrors, text);
        }
        for (setting, value) in [
            ("exec_mode", "IDEMPOTENT"),
            ("type_conversions", "ALL_LOSSY"),
        ] {
            if seen.variable(&format!("replica_{setting}")).contains(value) {
                let replica = seen.dialect().replica().to_lowercase();
                let text = format!(
                    "{replica}_{setting} has {value}, which hides differences from the source's data."
                );
                checks.warn(CheckCode::SkipsErrors, text);
            }
        }
    }

    fn locks(&mut self) {
        if self.topology.servers[self.server].stalled_since().is_some() {
            let text = "Cannot write its binlog. Check whether its disk is full.";
            self.checks.block(CheckCode::Locked, text.to_owned());
        }
        let text = match self.seen.lock {
            Some(Lock::Commits) => {
                "Cannot commit, because a session holds FLUSH TABLES WITH READ LOCK or a backup lock."
            }
            Some(Lock::Backup) => {
                "Cannot stop replicating, because a session holds LOCK INSTANCE FOR BACKUP."
            }
            None => return,
        };
        self.checks.block(
            CheckCode::Locked,
            format!("{text} Wait for the backup, or end it."),
        );
    }

    fn server_id(&mut self) {
        let (view, Some(id)) = (self.topology.view, self.seen.server_id()) else {
            return;
        };
        let source = self
            .topology
            .source_watch()
            .and_then(|watch| watch.seen.as_ref());
        let is_of_source = source.is_some_and(|source| source.server_id() == Some(id));
        let text = match id == view.store_server_id {
            true => format!(
                "Has server_id {id}, like kingbus, so neither can replicate from the other. Change it."
            ),
            false if is_of_source => format!(
                "Has server_id {id}, like the source, so it discards the source's transactions. Change it."
            ),
            false => return,
        };
        self.checks.block(CheckCode::ServerId, text);
    }

    fn semi_sync(&mut self) {
        let has_applier = self
            .seen
            .channels
            .iter()
            .flatten()
            .any(|channel| channel.applier);
        if has_applier && self.seen.blocks_applier() {
            let text = format!(
                "Its applier waits for semi-sync acknowledgements that nobody sends. Set {} = OFF there; a \
                 promotion enables it.",
                self.seen.dialect().spelled(ENABLED)
            );
            self.checks.warn(CheckCode::SemiSync, text);
        }
        let is_used = self.topology.view.intents.source.semi_sync.is_some();
        let count = self.seen.acknowledgements();
        if count > 1 && (is_used || self.seen.semi_sync().is_some()) {
            let who = if !self.seen.has(Privilege::SystemVariablesAdmin) {
                "A `promote` hook must lower"
            } else {
                "A promotion lowers"
            };
            let text = format!(
                "Its commits would wait for {count} semi-sync replicas. {who} that to the number that are \
                 connected to it."
            );
            self.checks.warn(CheckCode::SemiSync, text);
        }
        if is_used && self.topology.wanted_semi_sync(self.server).is_none() {
            let text = format!(
                "Is configured without semi-sync, so its commits would not wait for kingbus. Run `kingbus \
                 candidates add {} --semi-sync`.",
                self.server
            );
            self.checks.block(CheckCode::SemiSync, text);
        } else if is_used && !self.seen.has_semi_sync_plugin() {
            let name = self.seen.release().semi_sync_role();
            let text = format!(
                "Has no semi-sync plugin, so its commits would not wait for kingbus. Add \
                 plugin-load-add=semisync_{name}.so to its option file and restart it."
            );
            self.checks.block(CheckCode::SemiSync, text);
        }
    }

    fn privileges(&mut self) {
        match self.topology.view.hooks.promotes {
            true => self.require(&TO_FOLLOW, "check it"),
            false => self.require(&TO_PROMOTE, "check and promote it"),
        }
        if let Some(grant) = self.missing_grant(&RECOMMENDED) {
            let text = format!(
                "To find long transactions, scheduled events and missing tables, and to fence a busy server, \
                 run this on the source: {grant};"
            );
            self.checks.warn(CheckCode::Privileges, text);
        }
    }

    /// The statement is run on the source, which may be too old to know the candidate's privileges.
    fn missing_grant(&self, needed: &[Privilege]) -> Option<String> {
        let identity = self.topology.view.applied.catalog.identity.as_ref();
        let source = identity.map_or(self.seen.release(), |one| {
            kingbus_source::Release::of(&one.version)
        });
        self.seen.missing_grant_via(source, needed)
    }

    fn require(&mut self, needed: &[Privilege], purpose: &str) {
        if let Some(grant) = self.missing_grant(needed) {
            let text = format!(
                "kingbus is missing privileges to {purpose}. Run this on the source: {grant};"
            );
            self.checks.block(CheckCode::Privileges, text);
        }
    }
}
