//! Sets up the servers as the schedule describes them, runs their clocks, and encodes their binlogs.

use kingbus_binlog::gtid::{Gtid, Tsid, Uuid};
use kingbus_mysql::EventStatus;

use super::applications::Applications;
use super::checks::Checks;
use super::faults::{Mishap, mishap};
use super::maintenance::QUIET_TABLE;
use super::receivers::Receivers;
use super::{EVENTS, GROUP, MAX_CONNECTIONS, SERVERS, group};
use crate::engine::Env;
use crate::models::fleet::{
    APPLICATION, FOREIGN_CHANNEL, Host, KINGBUS, Quirk, ROOT, ServerId, TICK_MS,
};
use crate::models::server::{Channel, Entry, Group, Options, Server, Version};
use crate::models::source::transactions::{Recipe, TransactionKind};
use crate::models::source::{Sources, source_uuid};
use crate::oracles::Verdict;
use crate::oracles::failover::events_follow_the_source::{DISABLED, ENABLED};
use crate::schedule::Settings;
use crate::workloads::mariadb::DOMAINS;

pub(super) const TICK_US: u64 = TICK_MS * 1_000;
const FOREVER_MS: u64 = 1 << 31;
pub(super) const MYSQL_PORT: u16 = 3306;
pub(super) const NODE_PORT: u16 = 3307;

pub(super) fn start(env: &mut Env<'_>) {
    for server in (0..SERVERS.get(env.settings) as usize).map(ServerId) {
        let host = new_host(env, server);
        env.servers.hosts.push(host);
    }
    let hosts = env.servers.hosts.iter();
    let versions = hosts.map(|host| host.mysql.options.version.text());
    *env.sources = Sources::of_versions(env.seed, versions);
    mirror(env, ServerId::FIRST);
    env.schedule_task(TICK_US - env.now_us % TICK_US, None, tick);
}

fn tick(env: &mut Env<'_>) -> Verdict {
    env.schedule_task(TICK_US, None, tick);
    env.sources.set_clocks(env.unix_s() as u32);
    for server in env.servers.ids() {
        if env.servers[server].is_running() {
            env.servers[server].mysql.advance(env.now_us / 1_000);
        }
        mirror(env, server);
    }
    env.call(Checks::changes)?;
    env.call(Receivers::tick)?;
    if GROUP.get(env.settings) > 0 {
        group::tick(env)?;
    }
    env.call(Applications::tick)?;
    env.call(Checks::tick)
}

/// Appends what is new in a server's binlog to its source history.
pub(super) fn mirror(env: &mut Env<'_>, server: ServerId) {
    let source = env.sources.present(server.0).expect("it has one history");
    let mirrored = source.transactions().len() + source.files().len() - 1;
    for entry in &env.servers[server].mysql.binlog()[mirrored..] {
        let Entry::Transaction(gtid) = *entry else {
            source.rotate();
            continue;
        };
        source.append(Recipe {
            gtid,
            shape: TransactionKind::Rows,
            len: 200,
            event_len: 200,
            server_id: origin_id(gtid),
            life: 0,
        });
    }
}

/// Returns the `server_id` in a transaction's events.
pub(super) fn origin_id(gtid: Gtid) -> u32 {
    if let Some((_, server_id)) = gtid.tsid.uuid.as_mariadb() {
        return server_id;
    }
    gtid.tsid.uuid.0[0].wrapping_sub(source_uuid(0).0[0]).into()
}

/// Returns the semi-sync settings of the first source, if it uses semi-sync.
pub(crate) fn semi_sync_variables(settings: &Settings) -> Vec<(&'static str, String)> {
    if settings.clients == 0 || GROUP.get(settings) > 0 {
        return Vec::new();
    }
    let point = ["AFTER_SYNC", "AFTER_COMMIT"][usize::from(settings.after_commit > 0)];
    let timeout_ms = match settings.ack_timeout_ms {
        0 => FOREVER_MS,
        ms => ms,
    };
    vec![
        ("rpl_semi_sync_source_timeout", timeout_ms.to_string()),
        ("rpl_semi_sync_source_wait_point", point.to_owned()),
        ("rpl_semi_sync_source_enabled", "ON".to_owned()),
    ]
}

fn new_host(env: &Env<'_>, server: ServerId) -> Host {
    let quirks = quirks(env, server);
    let mut host = Host {
        mysql: Server::new(options(env.settings, server, &quirks)),
        quirks,
        outages: Vec::new(),
        restarts: 0,
        was_power_cycled: false,
    };
    host.mysql.create_account(ROOT, "", &["ALL PRIVILEGES"]);
    host.mysql.create_account(APPLICATION, "", &[]);
    host.mysql.create_account(KINGBUS, "", &[]);
    host.update_account();
    host.mysql.set_table(QUIET_TABLE, true);
    if host.has(Quirk::PersistsReadOnly) {
        host.administer("SET PERSIST super_read_only = ON");
    }
    if let limit @ 1.. = MAX_CONNECTIONS.get(env.settings) {
        host.mysql.max_connections = limit as usize;
    }
    host.mysql.apply_ms = if host.has(Quirk::Slow) { 70 } else { 1 };
    let tsid = Tsid::untagged(env.servers.hosts.first().unwrap_or(&host).mysql.uuid());
    (1..=env.settings.history).for_each(|gno| host.mysql.apply(Gtid { tsid, gno }));
    if GROUP.get(env.settings) > 0 {
        host.mysql.group = Some(Group {
            name: Uuid([0xbb; 16]),
            is_online: true,
            election: None,
        });
    }
    if EVENTS.get(env.settings) > 0 {
        let statuses = if server == ServerId::FIRST {
            [EventStatus::Enabled, EventStatus::Disabled]
        } else {
            [EventStatus::Replicated; 2]
        };
        host.mysql
            .events
            .extend([ENABLED, DISABLED].into_iter().zip(statuses));
    }
    if server == ServerId::FIRST {
        host.mysql.assign("read_only", "OFF");
    } else if host.mysql.group.is_none() && !host.has(Quirk::NoChannel) {
        add_channels(&mut host, server.0 % env.machines.len());
    }
    host
}

/// Returns a server's quirks, except those that make no sense in its role.
fn quirks(env: &Env<'_>, server: ServerId) -> Vec<Quirk> {
    let is_group = GROUP.get(env.settings) > 0;
    let is_mariadb = DOMAINS.get(env.settings) > 0;
    let mut quirks = Vec::new();
    for fault in &env.schedule.faults {
        if let Some((owner, Mishap::Quirk(quirk))) = mishap(env, &fault.what)
            && owner == server
        {
            quirks.push(quirk);
        }
    }
    quirks.retain(|quirk| match quirk {
        Quirk::Version(_) | Quirk::PersistsReadOnly | Quirk::NoPlugin if is_mariadb => false,
        // It would make two MariaDB servers indistinguishable.
        Quirk::SameServerId if is_mariadb => false,
        Quirk::Version(Version::V5_7) => !is_group,
        Quirk::Version(_) | Quirk::PersistsReadOnly => true,
        Quirk::OldPlugin | Quirk::MinimalGrants => true,
        Quirk::StartsWritable => server == ServerId::FIRST,
        Quirk::ShortensTimeout => {
            server == ServerId::FIRST && !is_group && env.settings.ack_timeout_ms > 0
        }
        _ => server != ServerId::FIRST && !is_group,
    });
    quirks
}

fn options(settings: &Settings, server: ServerId, quirks: &[Quirk]) -> Options {
    let has = |quirk| quirks.contains(&quirk);
    let mut versions = Version::ALL.into_iter();
    let version = versions.find(|version| has(Quirk::Version(*version)));
    let version = version.unwrap_or(Version::V8_4);
    let number = server.0 as u64 + 1;
    let mut options = Options::new(version, source_uuid(number).0[0]);
    if DOMAINS.get(settings) > 0 {
        options = Options::new(Version::MariaDb, number as u8);
        options.domains = DOMAINS.get(settings);
    }
    options.has_semi_sync = !has(Quirk::NoPlugin);
    options.has_old_semi_sync |= version == Version::V8_0 && has(Quirk::OldPlugin);
    options.has_stale_semi_sync = has(Quirk::StalePlugin) && !options.has_old_semi_sync;
    if has(Quirk::Filtered) {
        options.replicate_ignore_db = "d".to_owned();
    }
    let server_id = if has(Quirk::SameServerId) { 1 } else { number };
    options.variables.push(("server_id", server_id.to_string()));
    let persists = has(Quirk::PersistsReadOnly) && version > Version::V5_7;
    if !has(Quirk::StartsWritable) && !persists {
        let fence = options.version.fence_variable();
        options.variables.push((fence, "ON".to_owned()));
    }
    if server == ServerId::FIRST || has(Quirk::SemiSyncEnabled) && options.has_semi_sync {
        options.variables.extend(semi_sync_variables(settings));
    }
    if has(Quirk::ShortensTimeout) {
        options
            .variables
            .push(("rpl_semi_sync_source_timeout", FOREVER_MS.to_string()));
    }
    if has(Quirk::TwoAcknowledgements) && options.has_semi_sync {
        let name = "rpl_semi_sync_source_wait_for_replica_count";
        options.variables.push((name, "2".to_owned()));
    }
    options
}

fn add_channels(host: &mut Host, machine: usize) {
    let direct = [Quirk::Direct, Quirk::Acknowledges, Quirk::VerifiesSource];
    let mut own = if direct.into_iter().any(|quirk| host.has(quirk)) {
        Channel::new("", &ServerId::FIRST.to_string(), MYSQL_PORT)
    } else {
        Channel::new("", &format!("node{}", machine + 1), NODE_PORT)
    };
    own.has_ca = host.has(Quirk::VerifiesSource);
    own.delay_s = if host.has(Quirk::Delayed) { 3_600 } else { 0 };
    own.start(!host.has(Quirk::Stopped), !host.has(Quirk::Stopped));
    host.mysql.channels.push(own);
    if host.has(Quirk::ForeignChannel) {
        let mut foreign = Channel::new(FOREIGN_CHANNEL, "warehouse", MYSQL_PORT);
        foreign.start(true, true);
        foreign.source_uuid = Some(if host.mysql.is_mariadb() {
            Uuid::of_mariadb_server(0xee)
        } else {
            Uuid([0xee; 16])
        });
        host.mysql.channels.push(foreign);
    }
}
