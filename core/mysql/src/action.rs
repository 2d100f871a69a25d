//! Defines the changes that kingbus makes to a server, and their SQL in each MySQL version. Every
//! action can be repeated.

use std::fmt;

use kingbus_base::injected::{Bug, injected};
use kingbus_base::sql::string_without_escapes as quoted;
use kingbus_binlog::gtid::{Gtid, Uuid};
use kingbus_log::state::intents::{Persisted, SemiSyncSettings};
use kingbus_log::state::verification::ChannelCa;
use kingbus_source::Release;
use serde::Serialize;

use crate::events::Event;
use crate::observation::{ENABLED, TIMEOUT, WAIT_COUNT, WAIT_NO_REPLICA, WAIT_POINT};

/// The retry options of a channel that kingbus configures.
pub(crate) const CONNECT_RETRY: &str = "1";
pub(crate) const RETRY_COUNT: &str = "86400";

/// One change to a server. Channels are identified by name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub enum Action {
    Fence,
    Unfence,
    /// Make `read_only` and `super_read_only` have these values after a restart.
    Persist(Persisted),
    /// Persist a variable's running value again, which renews its date. The name is that of MySQL 8.4.
    Repersist(&'static str),
    /// Remove `read_only` or `super_read_only` from the persisted variables.
    Unpersist(&'static str),
    /// Set `offline_mode`, which disconnects and refuses unprivileged clients.
    SetOffline(bool),
    /// End a session.
    Kill(u64),
    EnableSemiSync(SemiSyncSettings),
    /// Set the number of acknowledgements that a commit waits for.
    SetAcknowledgements(u64),
    /// This also lets waiting commits complete.
    DisableSemiSync {
        persist: bool,
    },
    Start(String, Threads),
    Stop(String, Threads),
    /// Point a stopped or new channel at the node that executes the action.
    Connect(String),
    /// Like `Connect`, for a server that may have been a source.
    Attach(String),
    /// Point only the stopped receiver of a channel at that node. On MySQL, a running applier keeps its
    /// relay log.
    Redirect {
        channel: String,
        keeps_account: bool,
    },
    /// Remove the TLS files that a stopped channel needed for another server.
    ClearTls {
        channel: String,
        keeps_certificate: bool,
    },
    /// Make a channel with a stopped receiver verify its source.
    Verify(String, ChannelCa),
    /// Remove a stopped channel.
    Remove(String),
    /// Start a new binlog file, so that a later dump need not scan the current one.
    RotateBinlog,
    /// Commit an empty transaction with this GTID, which the server skips if it has been used. MariaDB has no
    /// empty transactions, and logs a statement without an effect instead.
    Commit(Gtid),
    /// Make this member the primary of its replication group.
    ElectPrimary(Uuid),
    EnableEvent(Event),
}

/// The threads of a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Threads {
    Both,
    Receiver,
    Applier,
}

/// The properties of a server that determine its SQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Dialect {
    pub release: Release,
    pub can_persist: bool,
    pub has_super_read_only: bool,
    pub has_old_semi_sync: bool,
    /// Whether it supports TLS 1.2, which a node requires. Builds with yaSSL do not.
    pub has_modern_tls: bool,
}

/// The address and account with which a server replicates from a node.
#[derive(Clone)]
pub struct StoreAccount {
    pub host: String,
    pub port: u16,
    pub user: String,
    pub password: String,
    /// The compression algorithms that the node accepts, if it requires one.
    pub compression: Option<String>,
}

impl Dialect {
    pub fn fence_variable(self) -> &'static str {
        if self.has_super_read_only {
            "super_read_only"
        } else {
            "read_only"
        }
    }

    pub fn replica(self) -> &'static str {
        self.release.replica_keyword()
    }

    /// Returns the `FOR CHANNEL` clause, with a leading space.
    pub fn channel(self, name: &str) -> String {
        match self.release.has_channels() && !injected(Bug::AllChannelsReset) {
            true => format!(" FOR CHANNEL {}", quoted(name)),
            false => String::new(),
        }
    }

    fn set_semi_sync(self, persist: bool, name: &str, value: impl fmt::Display) -> String {
        let scope = if persist && self.can_persist {
            "PERSIST"
        } else {
            "GLOBAL"
        };
        format!("SET {scope} {} = {value}", self.spelled(name))
    }

    /// Returns the server's name for `read_only`, `super_read_only` or a semi-sync variable of MySQL 8.4.
    pub fn spelled(self, name: &str) -> String {
        match self.has_old_semi_sync {
            true => name.replace("source", "master").replace("replica", "slave"),
            false => name.to_owned(),
        }
    }
}

impl Action {
    /// Returns the statements, for a session whose SQL mode is `NO_BACKSLASH_ESCAPES`.
    pub fn statements(&self, dialect: Dialect, store: &StoreAccount) -> Vec<String> {
        let replica = dialect.replica();
        let statement = match self {
            Action::Fence => format!("SET GLOBAL {} = ON", dialect.fence_variable()),
            // This also clears `super_read_only`.
            Action::Unfence => "SET GLOBAL read_only = OFF".to_owned(),
            Action::Persist(values) => return persist(*values, dialect),
            Action::Repersist(name) => {
                let name = dialect.spelled(name);
                format!("SET PERSIST {name} = @@GLOBAL.{name}")
            }
            Action::Unpersist(name) => format!("RESET PERSIST IF EXISTS {name}"),
            Action::SetOffline(is_on) => format!("SET GLOBAL offline_mode = {}", on_off(*is_on)),
            Action::Kill(session) => format!("KILL {session}"),
            Action::EnableSemiSync(settings) => return enable_semi_sync(*settings, dialect),
            Action::DisableSemiSync { persist } => dialect.set_semi_sync(*persist, ENABLED, "OFF"),
            Action::SetAcknowledgements(count) => dialect.set_semi_sync(true, WAIT_COUNT, count),
            Action::Commit(_) if dialect.release.flavor().is_mariadb() => {
                "FLUSH ENGINE LOGS".to_owned()
            }
            Action::Commit(gtid) => return commit(*gtid),
            Action::ClearTls {
                channel,
                keeps_certificate,
            } => clear_tls(channel, *keeps_certificate, dialect),
            Action::Verify(name, ca) => verify(name, ca, dialect),
            Action::Start(name, threads) => {
                format!("START {replica}{}{}", threads.sql(), dialect.channel(name))
            }
            Action::Stop(name, threads) => {
                format!("STOP {replica}{}{}", threads.sql(), dialect.channel(name))
            }
            Action::Connect(name) | Action::Attach(name) => {
                let mut options = login_options(dialect, store);
                if dialect.release.flavor().is_mariadb() {
                    options.push(("USE_GTID", "slave_pos".to_owned()));
                    // This skips what it wrote as a source. A separate statement might never be executed.
                    if matches!(self, Action::Attach(_)) {
                        options.push(("DEMOTE_TO_SLAVE", "1".to_owned()));
                    }
                } else {
                    options.push(("AUTO_POSITION", "1".to_owned()));
                }
                change_source(name, dialect, store, options)
            }
            Action::Redirect {
                channel,
                keeps_account: true,
            } => change_source(channel, dialect, store, Vec::new()),
            Action::Redirect { channel, .. } => {
                change_source(channel, dialect, store, login_options(dialect, store))
            }
            Action::Remove(name) => format!("RESET {replica} ALL{}", dialect.channel(name)),
            Action::EnableEvent(event) => return event.alter("ENABLE"),
            Action::RotateBinlog => "FLUSH LOCAL BINARY LOGS".to_owned(),
            Action::ElectPrimary(uuid) => {
                format!("SELECT group_replication_set_as_primary('{uuid}')")
            }
        };
        vec![statement]
    }
}

impl Threads {
    fn sql(self) -> &'static str {
        match self {
            Threads::Both => "",
            Threads::Receiver => " IO_THREAD",
            Threads::Applier => " SQL_THREAD",
        }
    }
}

fn persist(values: Persisted, dialect: Dialect) -> Vec<String> {
    let all = [
        ("super_read_only", values.super_read_only),
        ("read_only", values.read_only),
    ];
    let statement = |(name, value): (&str, Option<bool>)| match value {
        Some(value) => format!("SET PERSIST {name} = {}", on_off(value)),
        None => format!("RESET PERSIST IF EXISTS {name}"),
    };
    // SET PERSIST also changes the running value, so only a fence persists ON. When a fence is undone,
    // a variable that was ON before it has remained so.
    let is_fence = values == Persisted::both(true);
    all.into_iter()
        .filter(|(_, value)| is_fence || *value != Some(true))
        .filter(|_| dialect.can_persist && !injected(Bug::RoleNotPersisted))
        .map(statement)
        .collect()
}

fn enable_semi_sync(settings: SemiSyncSettings, dialect: Dialect) -> Vec<String> {
    let mut all = vec![
        dialect.set_semi_sync(true, TIMEOUT, settings.timeout_ms),
        dialect.set_semi_sync(
            true,
            WAIT_NO_REPLICA,
            on_off(settings.waits_without_replica),
        ),
    ];
    if dialect.release.has_wait_point() {
        let point = if settings.after_commit {
            "'AFTER_COMMIT'"
        } else {
            "'AFTER_SYNC'"
        };
        all.push(dialect.set_semi_sync(true, WAIT_POINT, point));
    }
    all.push(dialect.set_semi_sync(true, ENABLED, "ON"));
    all
}

pub(crate) fn commit(gtid: Gtid) -> Vec<String> {
    // An unlogged GTID would count as purged.
    let assign = format!("SET SESSION sql_log_bin = 1, gtid_next = '{gtid}'");
    [
        &assign,
        "BEGIN",
        "COMMIT",
        "SET SESSION gtid_next = 'AUTOMATIC'",
    ]
    .map(str::to_owned)
    .into()
}

fn clear_tls(name: &str, keeps_certificate: bool, dialect: Dialect) -> String {
    let (verb, source) = dialect.release.change_source();
    let own = ["CERT", "KEY"].into_iter().filter(|_| !keeps_certificate);
    let files = ["CA", "CAPATH", "CRL", "CRLPATH", "CIPHER"]
        .into_iter()
        .chain(own);
    let cleared: String = files
        .map(|file| format!(", {source}_SSL_{file} = ''"))
        .collect();
    format!(
        "{verb} {source}_SSL_VERIFY_SERVER_CERT = 0{cleared}{}",
        dialect.channel(name)
    )
}

fn verify(name: &str, ca: &ChannelCa, dialect: Dialect) -> String {
    let (verb, source) = dialect.release.change_source();
    format!(
        "{verb} {source}_SSL = 1, {source}_SSL_CA = {}, {source}_SSL_CAPATH = {}, \
         {source}_SSL_VERIFY_SERVER_CERT = {}{}",
        quoted(&ca.file),
        quoted(&ca.directory),
        u8::from(ca.verifies_name),
        dialect.channel(name)
    )
}

/// An option of a channel without its prefix, and its value.
type ChannelOption = (&'static str, String);

fn change_source(
    name: &str,
    dialect: Dialect,
    store: &StoreAccount,
    options: Vec<ChannelOption>,
) -> String {
    let (verb, source) = dialect.release.change_source();
    let address = [
        ("HOST", quoted(&store.host)),
        ("PORT", store.port.to_string()),
    ];
    let options: Vec<_> = address
        .into_iter()
        .chain(options)
        .map(|(option, value)| format!("{source}_{option} = {value}"))
        .collect();
    format!("{verb} {}{}", options.join(", "), dialect.channel(name))
}

fn login_options(dialect: Dialect, store: &StoreAccount) -> Vec<ChannelOption> {
    let mut options = vec![
        ("USER", quoted(&store.user)),
        ("PASSWORD", quoted(&store.password)),
        ("SSL", u8::from(dialect.has_modern_tls).to_string()),
        ("CONNECT_RETRY", CONNECT_RETRY.to_owned()),
        if dialect.release.flavor().is_mariadb() {
            ("SSL_VERIFY_SERVER_CERT", "0".to_owned())
        } else {
            ("RETRY_COUNT", RETRY_COUNT.to_owned())
        },
    ];
    if let Some(algorithms) = &store.compression
        && dialect.release.has_compression_algorithms()
    {
        options.push(("COMPRESSION_ALGORITHMS", quoted(algorithms)));
    }
    options
}

fn on_off(is_on: bool) -> &'static str {
    if is_on { "ON" } else { "OFF" }
}

/// Describes the action for the server log.
impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Action::Fence => f.write_str("make it read-only"),
            Action::Unfence => f.write_str("clear read_only"),
            Action::Persist(_) => f.write_str("persist its role if it has SET PERSIST"),
            Action::Repersist(name) => write!(f, "persist the current {name}"),
            Action::Unpersist(name) => write!(f, "remove the persisted {name}"),
            Action::SetOffline(is_on) => write!(f, "set offline_mode to {}", on_off(*is_on)),
            Action::Kill(session) => write!(f, "kill session {session}"),
            Action::EnableSemiSync(_) => f.write_str("enable semi-sync"),
            Action::DisableSemiSync { .. } => f.write_str("disable semi-sync"),
            Action::SetAcknowledgements(count) => {
                write!(f, "set the semi-sync replica count to {count}")
            }
            Action::Commit(_) => f.write_str("commit a test transaction"),
            Action::ClearTls { channel, .. } => {
                write!(f, "stop verifying certificates on channel {channel:?}")
            }
            Action::Verify(name, _) => write!(f, "verify certificates on channel {name:?}"),
            Action::Start(name, _) => write!(f, "start channel {name:?}"),
            Action::Stop(name, _) => write!(f, "stop channel {name:?}"),
            Action::Connect(name)
            | Action::Attach(name)
            | Action::Redirect { channel: name, .. } => {
                write!(f, "point channel {name:?} at this node")
            }
            Action::Remove(name) => write!(f, "remove channel {name:?}"),
            Action::EnableEvent(Event { name, .. }) => {
                write!(f, "enable the event {:?}.{:?}", name.0, name.1)
            }
            Action::RotateBinlog => f.write_str("rotate the binlog"),
            Action::ElectPrimary(_) => f.write_str("elect it primary of its group"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sql(action: Action, version: &str) -> String {
        let is_8 = !version.starts_with('5');
        let dialect = Dialect {
            release: Release::of(version),
            can_persist: is_8,
            has_super_read_only: true,
            has_old_semi_sync: !is_8,
            has_modern_tls: is_8,
        };
        let store = StoreAccount {
            host: "10.0.0.1".to_owned(),
            port: 3307,
            user: "r'epl".to_owned(),
            password: "a\\b'".to_owned(),
            compression: None,
        };
        action.statements(dialect, &store).join("; ")
    }

    #[test]
    fn statements_use_the_terms_of_the_release_and_name_one_channel() {
        let remove = || Action::Remove("a'b".to_owned());
        assert_eq!(
            sql(remove(), "8.0.23"),
            "RESET REPLICA ALL FOR CHANNEL 'a''b'"
        );
        assert_eq!(
            sql(remove(), "8.0.22"),
            "RESET SLAVE ALL FOR CHANNEL 'a''b'"
        );
        assert_eq!(sql(remove(), "5.6.24"), "RESET SLAVE ALL");
        assert_eq!(sql(Action::Persist(Persisted::both(true)), "5.7.44"), "");
        let disable = Action::DisableSemiSync { persist: true };
        assert_eq!(
            sql(disable, "5.7.44"),
            "SET GLOBAL rpl_semi_sync_master_enabled = OFF"
        );
    }

    #[test]
    fn only_attaching_moves_the_position_of_mariadb() {
        let moves = |action| sql(action, "11.8.9-MariaDB").contains("MASTER_DEMOTE_TO_SLAVE = 1");
        assert!(moves(Action::Attach(String::new())));
        assert!(!moves(Action::Connect(String::new())));
    }

    #[test]
    fn account_is_quoted_and_tls_is_used_only_where_it_works() {
        let new = sql(Action::Connect(String::new()), "8.4.2");
        assert!(
            new.contains("SOURCE_USER = 'r''epl', SOURCE_PASSWORD = 'a\\b'''"),
            "{new}"
        );
        assert!(new.contains("SOURCE_SSL = 1"), "{new}");
        assert!(sql(Action::Connect(String::new()), "5.7.20").contains("MASTER_SSL = 0"));
    }
}
