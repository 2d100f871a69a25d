//! Runs the commands between login and dump, which query the source's identity and settings and
//! register the replica.

use std::str::FromStr;
use std::sync::Arc;

use kingbus_api::facts::{
    ENCRYPTS_BINLOG, MIRRORED_VARIABLES, NATIVE_FOREIGN_KEYS, SourceFacts, ZONE_OFFSETS,
    zone_offsets_query,
};
use kingbus_binlog::Flavor;

use super::lease::{holder_query, is_unsupported};
use super::release::Release;
use super::reply::{Answer, AnswerReader, Malformed, ServerError, Value};
use super::{Failure, Misconfiguration, SESSION_SETUP, Settings, mariadb, spare};

const NO_BINARY_LOGGING: u16 = 1381;
pub(super) const COM_QUERY: u8 = 0x03;
const COM_REGISTER_SLAVE: u8 = 0x15;

const UNKNOWN_SYSTEM_VARIABLE: u16 = 1193;

/// The leader stops reading while its followers catch up. If the source closed the connection
/// meanwhile, a large transaction would start again.
const WRITE_TIMEOUT_S: u32 = 3_600;

/// `gtid_owned` is read first, so a GTID that commits in between appears in both sets.
const FACTS: &str = "SELECT VERSION(), @@GLOBAL.SERVER_ID, @@GLOBAL.SERVER_UUID, @@GLOBAL.GTID_MODE, \
                     @@GLOBAL.BINLOG_CHECKSUM, @@GLOBAL.GTID_OWNED, @@GLOBAL.GTID_EXECUTED, \
                     @@GLOBAL.GTID_PURGED";

/// The variable that blocks writes; `super_read_only` sets it too.
const READ_ONLY: &str = "read_only";

/// The names of the variable that enables semi-sync, since and before 8.0.26.
const SEMI_SYNC_ENABLED: [&str; 2] = [
    "rpl_semi_sync_source_enabled",
    "rpl_semi_sync_master_enabled",
];

/// Tells another kingbus from a MySQL server.
const VERSION_COMMENT: &str = "version_comment";

/// Longest source variable value that is kept.
const VARIABLE_BYTES_MAX: usize = 1024;

/// Longest version string; real ones have up to 50 bytes.
const VERSION_BYTES_MAX: usize = 255;

/// What a connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Dump,
    /// It ends once the facts are known.
    Queries,
    /// It may be used for a dump later.
    Spare,
}

/// The setup steps, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// Overrides the global settings that would change the results below.
    Session,
    Facts,
    Variables,
    /// Lifts a global `sql_select_limit` that has cut the list of variables short, on a server that
    /// has refused the session setup.
    LiftLimit,
    ZoneOffsets,
    /// Identifies a server on which the first query failed.
    Kind,
    /// Counts the source's semi-sync replicas.
    SemiSyncClients,
    /// Asks whether this many other replicas are enough for a commit.
    SemiSyncCount(u64),
    /// Checks that no other cluster holds the lease.
    Lease,
    /// Checks that the account can afford a spare connection.
    ConnectionLimit,
    IdleTimeout,
    Heartbeat,
    Checksum,
    Uuid,
    Register,
    /// Checks for semi-sync support, using the variable name since 8.0.26.
    SemiSyncSource,
    /// Checks for semi-sync support, using the older variable name.
    SemiSyncMaster,
    SemiSync(&'static str),
}

/// The set-up of one connection.
#[derive(Debug)]
pub(super) struct Setup {
    flavor: Flavor,
    step: Step,
    purpose: Purpose,
    /// The lock that must be free before the replica registers.
    pub(super) lease: Option<String>,
    reader: AnswerReader,
    facts: Option<SourceFacts>,
    has_lifted_limit: bool,
    /// The error that shows the server is unsupported, kept while its kind is queried.
    lacks: Option<ServerError>,
}

/// The next action of the setup.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    Wait,
    Send(Vec<u8>),
    Done(SourceFacts),
}

impl Setup {
    /// Returns the setup and its first command.
    pub(super) fn new(settings: &Settings, flavor: Flavor, purpose: Purpose) -> (Setup, Vec<u8>) {
        let setup = Setup {
            flavor,
            step: Step::Session,
            purpose,
            lease: None,
            reader: AnswerReader::default(),
            facts: None,
            has_lifted_limit: false,
            lacks: None,
        };
        let command = setup.command(settings);
        (setup, command)
    }

    /// Handles a payload from the server.
    pub(super) fn payload(&mut self, settings: &Settings, bytes: &[u8]) -> Result<Next, Failure> {
        let Some(answer) = self.reader.feed(bytes) else {
            return Ok(Next::Wait);
        };
        let answer = answer.map_err(|Malformed| {
            format!("malformed response from the source to {}", self.what())
        })?;
        match self.next(settings, answer)? {
            Some(step) => {
                self.step = step;
                Ok(Next::Send(self.command(settings)))
            }
            None => Ok(Next::Done(
                self.facts.take().expect("an earlier step brings them"),
            )),
        }
    }

    /// Describes the current step, for error messages.
    pub(super) fn what(&self) -> &'static str {
        match self.step {
            Step::Session | Step::ConnectionLimit | Step::IdleTimeout => "the session setup",
            Step::Facts => "the version and GTID query",
            Step::Variables | Step::LiftLimit => "the binlog format query",
            Step::ZoneOffsets => "the time zone query",
            Step::Kind => "the server type query",
            Step::Lease => "the check of the lease",
            Step::Heartbeat => "the heartbeat setup",
            Step::Checksum => "the checksum setup",
            Step::Uuid => "the replica UUID setup",
            Step::Register => "the replica registration",
            Step::SemiSyncClients
            | Step::SemiSyncCount(_)
            | Step::SemiSyncSource
            | Step::SemiSyncMaster => "the semi-sync query",
            Step::SemiSync(_) => "the semi-sync setup",
        }
    }

    fn command(&self, settings: &Settings) -> Vec<u8> {
        let text = match self.step {
            Step::Session => SESSION_SETUP.to_owned(),
            Step::Facts => facts_query(self.flavor).to_owned(),
            Step::Variables => {
                let names = source_variables(self.flavor)
                    .chain([READ_ONLY, VERSION_COMMENT])
                    .chain(SEMI_SYNC_ENABLED);
                let names = names.collect::<Vec<_>>().join("', '");
                format!("SHOW GLOBAL VARIABLES WHERE Variable_name IN ('{names}')")
            }
            Step::LiftLimit => format!("SET sql_select_limit = {}", u64::MAX),
            Step::ZoneOffsets => self.zone_query().expect("the step needs one"),
            Step::SemiSyncClients => "SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_%_clients'".to_owned(),
            Step::SemiSyncCount(_) => {
                "SHOW GLOBAL VARIABLES LIKE 'rpl_semi_sync_%_wait_for_%_count'".to_owned()
            }
            Step::Kind => "SELECT @@GLOBAL.VERSION_COMMENT".to_owned(),
            Step::Lease => holder_query(self.lease.as_deref().unwrap_or_default()),
            Step::ConnectionLimit => "SELECT @@SESSION.max_user_connections".to_owned(),
            Step::IdleTimeout => format!("SET SESSION wait_timeout = {}", spare::IDLE_S_MAX),
            Step::Heartbeat => {
                let version = self.facts.as_ref().map_or("", |facts| &facts.version);
                let ms = Release::of(version).heartbeat_ms(settings);
                let ns = ms.saturating_mul(1_000_000);
                format!(
                    "SET @master_heartbeat_period = {ns}, @source_heartbeat_period = {ns}, \
                     @@session.net_write_timeout = {WRITE_TIMEOUT_S}"
                )
            }
            Step::Checksum => "SET @master_binlog_checksum = @@global.binlog_checksum, \
                               @source_binlog_checksum = @@global.binlog_checksum"
                .to_owned(),
            Step::Uuid => {
                let uuid = settings.uuid;
                format!("SET @slave_uuid = '{uuid}', @replica_uuid = '{uuid}'")
            }
            Step::Register => return register(settings),
            Step::SemiSyncSource => "SELECT @@global.rpl_semi_sync_source_enabled".to_owned(),
            Step::SemiSyncMaster => "SELECT @@global.rpl_semi_sync_master_enabled".to_owned(),
            Step::SemiSync(variable) => format!("SET @{variable} = 1"),
        };
        query(&text)
    }

    fn zone_query(&self) -> Option<String> {
        zone_offsets_query(&self.facts.as_ref()?.variables)
    }

    fn after_variables(&self, settings: &Settings) -> Option<Step> {
        let is_semi_sync = self
            .facts
            .as_ref()
            .is_some_and(|facts| facts.semi_sync_enabled == Some(true));
        if is_semi_sync && (self.purpose == Purpose::Queries || settings.looks_for_standby) {
            return Some(Step::SemiSyncClients);
        }
        self.after_queries()
    }

    fn after_queries(&self) -> Option<Step> {
        match self.purpose {
            Purpose::Dump if self.lease.is_some() => Some(Step::Lease),
            Purpose::Dump => Some(Step::Heartbeat),
            Purpose::Queries => None,
            Purpose::Spare => Some(Step::ConnectionLimit),
        }
    }

    /// Returns the next step; None at the end.
    fn next(&mut self, settings: &Settings, answer: Answer) -> Result<Option<Step>, Failure> {
        if let Some(lacks) = &self.lacks {
            return Err(unsupported_source(lacks, &answer).into());
        }
        let error = match (self.step, answer) {
            // A proxy or a binlog server may not know every variable.
            (Step::Session, _) => return Ok(Some(Step::Facts)),
            (Step::Facts, Answer::Rows(rows)) if !rows.is_empty() => {
                self.facts = Some(parse_facts(settings, self.flavor, &rows[0])?);
                return Ok(Some(Step::Variables));
            }
            // `version_comment` sorts last, and every server has it.
            (Step::Variables, Answer::Rows(rows))
                if !self.has_lifted_limit
                    && !rows.iter().any(|row| is_named(row, VERSION_COMMENT)) =>
            {
                self.has_lifted_limit = true;
                return Ok(Some(Step::LiftLimit));
            }
            (Step::LiftLimit, _) => return Ok(Some(Step::Variables)),
            // These variables are optional, so a failure is ignored.
            (Step::Variables, answer) => {
                if let Answer::Rows(rows) = answer {
                    let facts = self.facts.as_mut().expect("an earlier step brings them");
                    facts.read_only = rows.iter().any(|row| is_on(row, READ_ONLY));
                    facts.semi_sync_enabled = semi_sync_enabled(&rows);
                    facts.variables = Arc::new(
                        rows.into_iter()
                            .filter_map(|row| variable(self.flavor, row))
                            .collect(),
                    );
                    if self.flavor.is_mariadb()
                        && let Some(text) = mariadb::unsupported(&facts.variables)
                    {
                        return Err(text.into());
                    }
                }
                if self.zone_query().is_some() {
                    return Ok(Some(Step::ZoneOffsets));
                }
                return Ok(self.after_variables(settings));
            }
            (Step::ZoneOffsets, answer) => {
                if let (Answer::Rows(rows), Some(facts)) = (answer, &mut self.facts) {
                    let offsets = rows
                        .into_iter()
                        .filter_map(|row| variable(self.flavor, row));
                    Arc::make_mut(&mut facts.variables).extend(offsets);
                }
                return Ok(self.after_variables(settings));
            }
            (Step::ConnectionLimit, answer) => {
                spare::check_connection_limit(answer.number())?;
                return Ok(Some(Step::IdleTimeout));
            }
            (Step::IdleTimeout, _) => return Ok(Some(Step::Heartbeat)),
            (Step::SemiSyncClients, answer) => {
                // A probe runs beside the replication connection.
                let own = u64::from(self.purpose == Purpose::Queries);
                let others = answer.number().unwrap_or(0).saturating_sub(own);
                if others == 0 {
                    return Ok(self.after_queries());
                }
                return Ok(Some(Step::SemiSyncCount(others)));
            }
            (Step::SemiSyncCount(others), answer) => {
                let facts = self.facts.as_mut().expect("an earlier step brings them");
                facts.has_spare_acknowledgements = others >= answer.number().unwrap_or(1);
                return Ok(self.after_queries());
            }
            (Step::Lease, Answer::Rows(rows)) if rows == [[None]] => {
                return Ok(Some(Step::Heartbeat));
            }
            (Step::Lease, Answer::Rows(_)) => {
                let text = "another session holds this cluster's lease on the source. If a copy of this \
                    cluster is running, stop it";
                return Err(text.into());
            }
            (Step::SemiSyncSource, Answer::Rows(_)) => {
                return Ok(Some(Step::SemiSync("rpl_semi_sync_replica")));
            }
            (Step::SemiSyncMaster, Answer::Rows(_)) => {
                return Ok(Some(Step::SemiSync("rpl_semi_sync_slave")));
            }
            (Step::Heartbeat, Answer::Done) => return Ok(Some(Step::Checksum)),
            (Step::Checksum, Answer::Done) => return Ok(Some(Step::Uuid)),
            (Step::Uuid, Answer::Done) if self.purpose == Purpose::Dump => {
                return Ok(Some(Step::Register));
            }
            (Step::Uuid | Step::Register, Answer::Done) => {
                return Ok(settings.semi_sync.then_some(Step::SemiSyncSource));
            }
            (Step::SemiSync(_), Answer::Done) => {
                self.facts
                    .as_mut()
                    .expect("an earlier step brings them")
                    .semi_sync = true;
                return Ok(None);
            }
            (_, Answer::Refused(error)) => error,
            (_, Answer::Done | Answer::Rows(_)) => {
                return Err(
                    format!("unexpected response from the source to {}", self.what()).into(),
                );
            }
        };
        match self.step {
            Step::Facts if error.code == UNKNOWN_SYSTEM_VARIABLE => {
                self.lacks = Some(error);
                Ok(Some(Step::Kind))
            }
            Step::Lease if is_unsupported(error.code, &error.message) => Ok(Some(Step::Heartbeat)),
            Step::SemiSyncSource if error.code == UNKNOWN_SYSTEM_VARIABLE => {
                Ok(Some(Step::SemiSyncMaster))
            }
            Step::SemiSyncMaster if error.code == UNKNOWN_SYSTEM_VARIABLE => Ok(None),
            step => Err(refused(step, self.what(), &error)),
        }
    }
}

pub(super) fn query(text: &str) -> Vec<u8> {
    [&[COM_QUERY], text.as_bytes()].concat()
}

fn is_named(row: &[Value], name: &str) -> bool {
    matches!(row, [Some(variable), _] if variable == name.as_bytes())
}

/// Whether a row of SHOW VARIABLES says that this one is on. MariaDB 12 has several levels of `read_only`.
fn is_on(row: &[Value], name: &str) -> bool {
    let is = |value: &Value, text: &str| value.as_deref() == Some(text.as_bytes());
    matches!(row, [variable, value] if is(variable, name) && value.is_some() && !is(value, "OFF"))
}

/// Returns whether commits wait for semi-sync replicas, or `None` without the plugin.
fn semi_sync_enabled(rows: &[Vec<Value>]) -> Option<bool> {
    let value = |name: &str| {
        rows.iter().find_map(|row| match &row[..] {
            [Some(variable), Some(value)] if variable == name.as_bytes() => Some(value),
            _ => None,
        })
    };
    // Another kingbus accepts acknowledgements, but never waits for them.
    let is_kingbus = value(VERSION_COMMENT).is_some_and(|text| text.starts_with(b"kingbus"));
    let enabled = SEMI_SYNC_ENABLED.into_iter().find_map(value)?;
    Some(enabled == b"ON" && !is_kingbus)
}

/// Parses a row of SHOW VARIABLES; None if the variable is not kept.
fn variable(flavor: Flavor, row: Vec<Value>) -> Option<(String, String)> {
    let [Some(name), Some(value)] = <[Value; 2]>::try_from(row).ok()? else {
        return None;
    };
    let (name, value) = (
        String::from_utf8(name).ok()?,
        String::from_utf8(value).ok()?,
    );
    let is_wanted = (name == ZONE_OFFSETS || source_variables(flavor).any(|wanted| wanted == name))
        && value.len() <= VARIABLE_BYTES_MAX;
    is_wanted.then_some((name, value))
}

fn register(settings: &Settings) -> Vec<u8> {
    let mut out = vec![COM_REGISTER_SLAVE];
    out.extend_from_slice(&settings.server_id.to_le_bytes());
    out.push(u8::try_from(settings.report_host.len()).expect("the configuration limits it"));
    out.extend_from_slice(settings.report_host.as_bytes());
    // User and password are empty.
    out.extend_from_slice(&[0, 0]);
    out.extend_from_slice(&settings.port.to_le_bytes());
    // Rank and the source's server id.
    out.extend_from_slice(&[0; 8]);
    out
}

pub(super) fn facts_query(flavor: Flavor) -> &'static str {
    match flavor {
        Flavor::MySql => FACTS,
        Flavor::MariaDb => mariadb::FACTS,
    }
}

/// Parses and checks the result of [`facts_query`].
pub(super) fn parse_facts(
    settings: &Settings,
    flavor: Flavor,
    row: &[Value],
) -> Result<SourceFacts, Failure> {
    let facts = match flavor {
        Flavor::MySql => facts(row)?,
        Flavor::MariaDb => mariadb::facts(row)?,
    };
    checked(settings, facts)
}

fn facts(row: &[Value]) -> Result<SourceFacts, Failure> {
    let [
        version,
        server_id,
        uuid,
        gtid_mode,
        checksum,
        owned,
        executed,
        purged,
    ] = row
    else {
        return Err("malformed response from the source to the version query".into());
    };
    let (version, owned): (String, String) =
        (parsed("version", version)?, parsed("gtid_owned", owned)?);
    let gtid_mode: String = parsed("gtid_mode", gtid_mode)?;
    if gtid_mode != "ON" {
        let release = Release::of(&version);
        let text = format!(
            "the source has gtid_mode={gtid_mode}, but kingbus requires GTIDs. Set gtid_mode=ON on the \
             source and on all of its replicas together"
        );
        return Err(Failure::from(text).caused_by(Misconfiguration::GtidsOff { release }));
    }
    Ok(SourceFacts {
        version,
        server_id: parsed("server_id", server_id)?,
        server_uuid: parsed("server_uuid", uuid)?,
        owned: without_owners(&owned)
            .parse()
            .map_err(|_| unexpected_value("gtid_owned", owned.as_bytes()))?,
        executed: parsed("gtid_executed", executed)?,
        purged: parsed("gtid_purged", purged)?,
        binlog_checksum: parsed("binlog_checksum", checksum)?,
        ..SourceFacts::default()
    })
}

pub(super) fn parsed<T: FromStr>(name: &str, value: &Value) -> Result<T, Failure> {
    let bytes = value
        .as_deref()
        .ok_or_else(|| unexpected_value(name, b"NULL"))?;
    str::from_utf8(bytes)
        .ok()
        .and_then(|text| text.parse().ok())
        .ok_or_else(|| unexpected_value(name, bytes).into())
}

fn checked(settings: &Settings, facts: SourceFacts) -> Result<SourceFacts, Failure> {
    if facts.version.len() > VERSION_BYTES_MAX {
        return Err(unexpected_value("version", facts.version.as_bytes()).into());
    }
    if !matches!(&*facts.binlog_checksum, "CRC32" | "NONE") {
        return Err(unexpected_value("binlog_checksum", facts.binlog_checksum.as_bytes()).into());
    }
    if facts.server_id == settings.server_id {
        return Err(format!(
            "the source has the same server_id as this cluster ({}). Set a different one in [identity]",
            settings.server_id
        )
        .into());
    }
    if facts.server_uuid == settings.uuid {
        return Err(format!(
            "the source has the same server_uuid as this cluster ({}). Set a different one in [identity]",
            settings.uuid
        )
        .into());
    }
    Ok(facts)
}

/// Converts `@@gtid_owned` (`UUID:GNO#THREAD:GNO#THREAD, ...`) to a GTID set by removing the thread
/// IDs.
fn without_owners(owned: &str) -> String {
    let mut set = String::with_capacity(owned.len());
    let mut owner = false;
    for c in owned.chars() {
        owner = c == '#' || (owner && c.is_ascii_digit());
        if !owner {
            set.push(c);
        }
    }
    set
}

fn unexpected_value(name: &str, value: &[u8]) -> String {
    let value: String = String::from_utf8_lossy(value).chars().take(200).collect();
    format!("cannot parse the source's {name}: '{value}'")
}

/// Explains why a server that is missing a variable is unsupported, based on its version comment.
fn unsupported_source(lacks: &ServerError, kind: &Answer) -> String {
    let kind = match kind {
        Answer::Rows(rows) => rows.iter().flatten().flatten().next().cloned(),
        Answer::Done | Answer::Refused(_) => None,
    };
    let kind = kind.unwrap_or_default();
    let kind: String = String::from_utf8_lossy(&kind).chars().take(200).collect();
    if kind.starts_with("kingbus") {
        return format!(
            "the source is an older kingbus that cannot act as a source ({lacks}). Upgrade it, or \
             replicate directly from its MySQL server"
        );
    }
    format!("the source ('{kind}') is neither MySQL 5.6 or later nor MariaDB ({lacks})")
}

fn refused(step: Step, what: &str, error: &ServerError) -> Failure {
    match step {
        Step::Register => {
            let text = format!(
                "the source refused {what}: {error}. Run GRANT REPLICATION SLAVE ON *.* for the account"
            );
            let account = error.denied_account().map(str::to_owned);
            Failure::from(text).caused_by(Misconfiguration::RegistrationRefused { account })
        }
        _ if error.code == NO_BINARY_LOGGING => {
            Failure::from("the source has log_bin off").caused_by(Misconfiguration::BinlogOff)
        }
        _ => format!("the source refused {what}: {error}").into(),
    }
}

/// Returns the names of the variables that are read from a source and stored.
fn source_variables(flavor: Flavor) -> impl Iterator<Item = &'static str> {
    MIRRORED_VARIABLES
        .iter()
        .copied()
        .chain(["server_id", "server_uuid", NATIVE_FOREIGN_KEYS])
        .chain(ENCRYPTS_BINLOG)
        .chain(
            mariadb::VARIABLES
                .into_iter()
                .filter(move |_| flavor.is_mariadb()),
        )
}

#[cfg(test)]
mod tests {
    use super::without_owners;

    #[test]
    fn owned_gtids_are_read_without_their_threads() {
        let owned = "ddfd611a-e510-11f1-a339-02fc00000001:20#17:21#103,\n\
                     ebdc4ef0-e510-11f1-a339-02fc00000001:tag:7#9";
        let set = "ddfd611a-e510-11f1-a339-02fc00000001:20:21,\n\
                   ebdc4ef0-e510-11f1-a339-02fc00000001:tag:7";
        assert_eq!(without_owners(owned), set);
        assert_eq!(without_owners(""), "");
    }
}
