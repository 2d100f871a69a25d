//! Implements SHOW REPLICA STATUS, which presents kingbus as a replica of its source to monitoring
//! tools.

use kingbus_api::states::SourceState;
use kingbus_api::status::Status;
use kingbus_protocol::encryption::{Encryption, PublicKey, SslMode};

use super::columns::{Row, Shape, long, short, text};
use super::evaluate::lines;
use super::{SessionState, StatementContext};
use crate::node_request::NodeReply;
use crate::result::ResultSet;

/// After this long without new events the lag is reported as 0: an idle source has sent everything.
const NEW_MS: u64 = 1_000;
/// MySQL's error code for an I/O thread that cannot connect.
const IO_ERROR: u32 = 2003;

/// Shown in place of a path, since certificates and keys are kept in the Raft log.
const STORED: &str = "(stored)";

/// The columns of MySQL 9.7, and where their values come from.
const COLUMNS: [Column; 60] = {
    use Value::*;
    [
        ("Replica_IO_State", text(14), State),
        ("Source_Host", text(256), Host),
        ("Source_User", text(97), User),
        ("Source_Port", short(8), Port),
        ("Connect_Retry", short(11), Is("1")),
        ("Source_Log_File", text(512), File),
        ("Read_Source_Log_Pos", long(11), Position),
        ("Relay_Log_File", text(512), File),
        ("Relay_Log_Pos", long(11), Position),
        ("Relay_Source_Log_File", text(512), File),
        ("Replica_IO_Running", text(3), Receives),
        ("Replica_SQL_Running", text(3), Stores),
        ("Replicate_Do_DB", text(20), Is("")),
        ("Replicate_Ignore_DB", text(20), Is("")),
        ("Replicate_Do_Table", text(20), Is("")),
        ("Replicate_Ignore_Table", text(23), Is("")),
        ("Replicate_Wild_Do_Table", text(24), Is("")),
        ("Replicate_Wild_Ignore_Table", text(28), Is("")),
        ("Last_Errno", short(5), ErrorNumber),
        ("Last_Error", text(20), ErrorText),
        ("Skip_Counter", short(11), Is("0")),
        ("Exec_Source_Log_Pos", long(11), Position),
        ("Relay_Log_Space", long(11), Position),
        ("Until_Condition", text(6), Is("None")),
        ("Until_Log_File", text(512), Is("")),
        ("Until_Log_Pos", long(11), Is("0")),
        ("Source_SSL_Allowed", text(7), UsesTls),
        ("Source_SSL_CA_File", text(512), Pem(|tls| tls.ca.is_some())),
        ("Source_SSL_CA_Path", text(512), Is("")),
        (
            "Source_SSL_Cert",
            text(512),
            Pem(|tls| tls.certificate.is_some()),
        ),
        ("Source_SSL_Cipher", text(512), Is("")),
        ("Source_SSL_Key", text(512), Pem(|tls| tls.key.is_some())),
        ("Seconds_Behind_Source", long(11), Behind),
        ("Source_SSL_Verify_Server_Cert", text(3), VerifiesIdentity),
        ("Last_IO_Errno", short(5), ErrorNumber),
        ("Last_IO_Error", text(20), ErrorText),
        ("Last_SQL_Errno", short(5), Is("0")),
        ("Last_SQL_Error", text(20), Is("")),
        ("Replicate_Ignore_Server_Ids", text(512), Is("")),
        ("Source_Server_Id", short(9), OfSource("server_id")),
        ("Source_UUID", text(36), OfSource("server_uuid")),
        ("Source_Info_File", text(1024), Is("")),
        ("SQL_Delay", short(11), Is("0")),
        ("SQL_Remaining_Delay", short(9), Null),
        ("Replica_SQL_Running_State", text(20), StoresState),
        ("Source_Retry_Count", long(11), Is("0")),
        ("Source_Bind", text(256), Is("")),
        ("Last_IO_Error_Timestamp", text(20), Is("")),
        ("Last_SQL_Error_Timestamp", text(20), Is("")),
        ("Source_SSL_Crl", text(512), Is("")),
        ("Source_SSL_Crlpath", text(512), Is("")),
        ("Retrieved_Gtid_Set", text(0), Executed),
        ("Executed_Gtid_Set", text(40), Executed),
        ("Auto_Position", short(9), Is("1")),
        ("Replicate_Rewrite_DB", text(24), Is("")),
        ("Channel_Name", text(192), Is("")),
        ("Source_TLS_Version", text(512), Is("")),
        (
            "Source_public_key_path",
            text(512),
            Pem(|tls| matches!(tls.public_key, PublicKey::Given(_))),
        ),
        ("Get_Source_public_key", short(9), FetchesKey),
        ("Network_Namespace", text(193), Is("")),
    ]
};

/// MariaDB shares this many of those.
const SHARED_COLUMNS: usize = 40;

/// The columns that follow them in MariaDB.
const MARIADB_COLUMNS: [Column; 14] = {
    use Value::*;
    [
        ("Master_SSL_Crl", text(512), Is("")),
        ("Master_SSL_Crlpath", text(512), Is("")),
        ("Using_Gtid", text(11), Is("Slave_Pos")),
        ("Gtid_IO_Pos", text(30), GtidPosition),
        ("Replicate_Do_Domain_Ids", text(512), Is("")),
        ("Replicate_Ignore_Domain_Ids", text(512), Is("")),
        ("Parallel_Mode", text(12), Is("none")),
        ("SQL_Delay", short(11), Is("0")),
        ("SQL_Remaining_Delay", short(9), Null),
        ("Slave_SQL_Running_State", text(20), StoresState),
        ("Slave_DDL_Groups", long(20), Is("0")),
        ("Slave_Non_Transactional_Groups", long(20), Is("0")),
        ("Slave_Transactional_Groups", long(20), Is("0")),
        ("Replicate_Rewrite_DB", text(24), Is("")),
    ]
};

/// What SHOW ALL SLAVES STATUS adds before the others.
const ALL_PREFIX: [Column; 2] = [
    ("Connection_name", text(192), Value::Is("")),
    ("Slave_SQL_State", text(30), Value::StoresState),
];

/// What it adds after them in 10.11.
const ALL_SUFFIX: [Column; 6] = [
    ("Retried_transactions", short(10), Value::Is("0")),
    ("Max_relay_log_size", long(10), Value::Is("0")),
    ("Executed_log_entries", short(10), Value::Is("0")),
    ("Slave_received_heartbeats", short(10), Value::Is("0")),
    ("Slave_heartbeat_period", text(10), Value::Is("0.000")),
    ("Gtid_Slave_Pos", text(30), Value::GtidPosition),
];

type Column = (&'static str, Shape, Value);

#[derive(Clone, Copy, Debug)]
enum Value {
    Is(&'static str),
    Null,
    State,
    Host,
    User,
    Port,
    File,
    Position,
    Receives,
    Stores,
    StoresState,
    ErrorNumber,
    ErrorText,
    Behind,
    Executed,
    GtidPosition,
    OfSource(&'static str),
    UsesTls,
    VerifiesIdentity,
    FetchesKey,
    /// The path of a certificate or key, if the settings have it.
    Pem(fn(&Encryption) -> bool),
}

impl SessionState {
    pub(super) fn source_status(
        &self,
        known: StatementContext<'_>,
        old: bool,
        all: bool,
    ) -> ResultSet {
        let is_mariadb = self.flavor().is_mariadb();
        let shared = &COLUMNS[..SHARED_COLUMNS];
        let columns = match (is_mariadb, all) {
            (false, _) => COLUMNS.to_vec(),
            (true, false) => [shared, &MARIADB_COLUMNS].concat(),
            (true, true) => [&ALL_PREFIX, shared, &MARIADB_COLUMNS, &ALL_SUFFIX].concat(),
        };
        let names = columns.iter().map(|(name, ..)| {
            if old || is_mariadb {
                name.replace("Replica_", "Slave_")
                    .replace("Source", "Master")
            } else {
                (*name).to_owned()
            }
        });
        let names: Vec<_> = names.collect();
        let headings = names
            .iter()
            .zip(&columns)
            .map(|(name, (_, shape, _))| (&**name, *shape));
        let headings: Vec<_> = headings.collect();
        // Without a source, MySQL shows nothing.
        let rows = match known.told {
            Some(NodeReply::Source(status, Some(tls))) => {
                vec![self.source_row(&columns, status, tls, known.unix_time)]
            }
            Some(_) | None => Vec::new(),
        };
        self.table(&headings, rows)
    }

    fn source_row(
        &self,
        columns: &[Column],
        status: &Status,
        tls: &Encryption,
        unix_time: u64,
    ) -> Row {
        // A follower shows the leader's error, so that it does not look healthy while nothing arrives.
        let leader = status
            .nodes
            .iter()
            .find(|node| Some(node.node) == status.leader);
        let source = leader
            .and_then(|node| node.report.as_ref()?.source.as_ref())
            .filter(|source| source.state != SourceState::Streaming && source.error.is_some())
            .filter(|source| {
                (&source.host, source.port) == (&status.source.host, status.source.port)
            })
            .filter(|_| status.source.state == SourceState::OnLeader)
            .unwrap_or(&status.source);
        let (state, receives) = match source.state {
            SourceState::Streaming => ("Waiting for source to send event", "Yes"),
            SourceState::Connecting => ("Connecting to source", "Connecting"),
            SourceState::Failed => (
                "Waiting to reconnect after a failed source event read",
                "Connecting",
            ),
            SourceState::Stalled => ("Waiting for disk space or quota", "No"),
            SourceState::Paused => ("", "No"),
            // This node replicates from the leader, which has the details.
            _ if status.leader.is_some() => {
                ("The cluster leader replicates from the source", "Yes")
            }
            _ => ("Waiting for a cluster leader", "Connecting"),
        };
        let stores = source.state != SourceState::Paused;
        let is_receiving = match source.state {
            SourceState::Streaming => true,
            SourceState::Connecting
            | SourceState::Failed
            | SourceState::Stalled
            | SourceState::Paused => false,
            SourceState::Unconfigured | SourceState::OnLeader | SourceState::Unknown => {
                status.leader.is_some()
            }
        };
        // Only the leader knows whether a `preferred` connection is encrypted.
        let reports = status
            .nodes
            .iter()
            .filter_map(|node| node.report.as_ref()?.source.as_ref());
        let uses_tls =
            tls.mode >= SslMode::Required || reports.chain([source]).any(|one| one.encrypted);
        let yes_no = |is: bool| Some(if is { "Yes" } else { "No" }.to_owned());
        let position = status.binlog.position;
        let value = |value: &Value| match value {
            Value::Is(text) => Some((*text).to_owned()),
            Value::Null => None,
            Value::State => Some(state.to_owned()),
            Value::Host => source.host.clone(),
            Value::User => source.user.clone(),
            Value::Port => source.port.map(|port| port.to_string()),
            Value::File => Some(status.binlog.file.clone()),
            Value::Position => Some(position.to_string()),
            Value::Receives => Some(receives.to_owned()),
            Value::Stores => yes_no(stores),
            Value::UsesTls => yes_no(uses_tls),
            Value::VerifiesIdentity => yes_no(tls.mode == SslMode::VerifyIdentity),
            Value::FetchesKey => Some(u8::from(tls.public_key == PublicKey::Fetched).to_string()),
            Value::Pem(is_set) => Some(if is_set(tls) { STORED } else { "" }.to_owned()),
            Value::StoresState if stores => {
                Some("Replica has read all relay log; waiting for more updates".to_owned())
            }
            Value::StoresState => Some(String::new()),
            Value::ErrorNumber => {
                let number = source.error.as_ref().map_or(0, |_| IO_ERROR);
                Some(number.to_string())
            }
            Value::ErrorText => Some(source.error.clone().unwrap_or_default()),
            Value::Behind if is_receiving => Some(lag_s(status, unix_time).to_string()),
            Value::Behind => None,
            Value::Executed => Some(lines(&status.executed)),
            Value::GtidPosition => Some(status.executed.position().to_string()),
            Value::OfSource(name) => Some(self.source.get(*name).cloned().unwrap_or_default()),
        };
        columns.iter().map(|(.., of)| value(of)).collect()
    }
}

/// Returns the lag in seconds: the age of the last commit received while events keep arriving,
/// otherwise 0.
fn lag_s(status: &Status, unix_time: u64) -> u64 {
    match status.last_commit_us {
        Some(committed) if status.quiet_ms < NEW_MS => {
            unix_time.saturating_sub(committed / 1_000_000)
        }
        Some(_) | None => 0,
    }
}
