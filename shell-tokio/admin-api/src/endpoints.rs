//! Declares the endpoints that the CLI uses. The admin port routes them from these declarations.
//!
//! The types of an [`Endpoint`] are its path parameter, query, body and response.

use kingbus_api::cdc::{QueryServerStatus, SinkStatus};
use kingbus_api::doctor::Diagnosis;
use kingbus_api::failover::FailoverStatus;
use kingbus_api::inspection::{RowHistory, TableFacts, Top, UndoSource};
use kingbus_api::retention::Limits;
use kingbus_api::schema::KnownTable;
use kingbus_api::sink_settings::SinkSettings;
use kingbus_api::sink_tables::VerifiedTable;
use kingbus_api::status::{ConsumerStatus, MemberStatus, SourceStatus};
use kingbus_api::streams::Overview;
use kingbus_api::timeline::TimelineEvent;
use kingbus_platform::config::new_source::NewSource;

use crate::Done;
use crate::backups::CloneLogin;
use crate::binlog::{
    ArchiveStatus, ArchivedFile, Binlog, NewPurge, NewRetention, Place, Replica, RestorePoint,
    Wanted, WantedFiles, WantedPoint,
};
use crate::cdc::{
    AvroSchemas, NewPlace, NewQueryServer, NewSink, NewSnapshot, QueryServerSet, SchemaRemoval,
    SchemaSnapshot, SinkDetails, SinkReset, StaleSelection, VerifyTable, WantedAvroSchemas,
    WantedChanges, WantedTables,
};
use crate::cluster::{
    Change, EventsQuery, ExpectedVoters, LeaderTransfer, NewLeader, NewPassword, NewUser,
    NodeStatus, Operation, ReadinessQuery, User,
};
use crate::inspection::{HistoryQuery, IndexedTables, RowIndexStatus, TopQuery, UndoQuery};
use crate::request::{Endpoint, Id, Raw, at};
use crate::settings::{
    DesiredSettings, ExportedSettings, SectionApplied, SectionChange, SettingsDiff,
};
use crate::source::{
    FailoverUpdate, NewCa, NewCandidate, NewComparison, NewFailover, NewLoss, NewSwitch, Precheck,
    RecordedCas, ReplicaSettings, SourceSettings,
};
use crate::streams::{NewStream, StreamMove, StreamRebuild, StreamSettings};

// Probes and status
pub const LIVEZ: Endpoint<(), (), (), Raw> = at("GET /livez");
pub const READYZ: Endpoint<(), ReadinessQuery, (), Raw> = at("GET /readyz");
pub const STATUS: Endpoint<(), (), (), NodeStatus> = at("GET /status");
pub const EVENTS: Endpoint<(), EventsQuery, (), Vec<TimelineEvent>> = at("GET /v1/events");
pub const DOCTOR: Endpoint<(), (), (), Vec<Diagnosis>> = at("GET /v1/doctor");
pub const OPERATION: Endpoint<Id, (), (), Operation> = at("GET /v1/operations/{id}");

// Members and accounts
pub const MEMBERS: Endpoint<(), (), (), Vec<MemberStatus>> = at("GET /members");
pub const CHANGE_MEMBERS: Endpoint<(), (), Vec<Change>, Done> = at("POST /members");
pub const CHECK_MEMBERS: Endpoint<(), (), Vec<Change>, Done> = at("POST /v1/members/check");
pub const EXPECT_VOTERS: Endpoint<(), (), ExpectedVoters, Done> = at("PUT /v1/members/expected");
pub const FINALIZE_UPGRADE: Endpoint<(), (), (), Done> = at("POST /v1/upgrade/finalize");
pub const CHECK_FINALIZE: Endpoint<(), (), (), Done> = at("POST /v1/upgrade/finalize/check");
pub const REJOIN: Endpoint<(), (), (), Done> = at("POST /v1/rejoin");
pub const TRANSFER_LEADERSHIP: Endpoint<(), (), LeaderTransfer, NewLeader> =
    at("POST /v1/leader/transfer");
pub const USERS: Endpoint<(), (), (), Vec<User>> = at("GET /v1/users");
pub const ADD_USER: Endpoint<(), (), NewUser, Done> = at("POST /v1/users");
pub const SET_PASSWORD: Endpoint<Id, (), NewPassword, Done> = at("POST /v1/users/{name}");
pub const REMOVE_USER: Endpoint<Id, (), (), Done> = at("DELETE /v1/users/{name}");

// Streams
pub const STREAMS: Endpoint<(), (), (), Overview> = at("GET /v1/streams");
pub const CREATE_STREAM: Endpoint<(), (), NewStream, Done> = at("POST /v1/streams");
pub const CHANGE_STREAM: Endpoint<Id, (), StreamSettings, Done> = at("PATCH /v1/streams/{name}");
pub const DELETE_STREAM: Endpoint<Id, (), (), Done> = at("DELETE /v1/streams/{name}");
pub const MOVE_STREAM: Endpoint<Id, (), StreamMove, Done> = at("POST /v1/streams/{name}/move");
pub const REBUILD_STREAM: Endpoint<Id, (), StreamRebuild, Done> =
    at("POST /v1/streams/{name}/rebuild");
pub const DRAIN: Endpoint<Id, (), (), Done> = at("PUT /v1/nodes/{id}/drain");
pub const UNDRAIN: Endpoint<Id, (), (), Done> = at("DELETE /v1/nodes/{id}/drain");

// Settings files
pub const EXPORT_SETTINGS: Endpoint<(), (), (), ExportedSettings> = at("GET /v1/settings");
pub const DIFF_SETTINGS: Endpoint<(), (), DesiredSettings, SettingsDiff> =
    at("POST /v1/settings/diff");
pub const APPLY_SETTINGS: Endpoint<(), (), SectionChange, SectionApplied> =
    at("POST /v1/settings/apply");

// Source and failover
pub const SOURCE: Endpoint<(), (), (), SourceStatus> = at("GET /source");
pub const SOURCE_SETTINGS: Endpoint<(), (), (), SourceSettings> = at("GET /v1/source/settings");
pub const SET_SOURCE: Endpoint<(), Precheck, NewSource, Done> = at("PUT /source");
pub const CHANGE_SOURCE: Endpoint<(), Precheck, NewSource, Done> = at("PATCH /v1/source");
pub const CHECK_SOURCE: Endpoint<(), Precheck, NewSource, Done> = at("POST /v1/source/check");
pub const UNSET_SOURCE: Endpoint<(), (), (), Done> = at("DELETE /source");
pub const TEST_SOURCE: Endpoint<(), (), NewSource, Operation> = at("POST /v1/source/test");
pub const PAUSE_SOURCE: Endpoint<(), (), (), Done> = at("POST /v1/source/pause");
pub const RESUME_SOURCE: Endpoint<(), (), (), Done> = at("POST /v1/source/resume");
pub const CANDIDATES: Endpoint<(), (), (), FailoverStatus> = at("GET /v1/source/candidates");
pub const ADD_CANDIDATE: Endpoint<(), Precheck, NewCandidate, Done> =
    at("POST /v1/source/candidates");
pub const START_MAINTENANCE: Endpoint<Id, (), (), Done> =
    at("PUT /v1/source/candidates/{server}/maintenance");
pub const END_MAINTENANCE: Endpoint<Id, (), (), Done> =
    at("DELETE /v1/source/candidates/{server}/maintenance");
pub const RECORDED_CAS: Endpoint<(), (), (), RecordedCas> = at("GET /v1/source/cas");
pub const ACCEPT_CA: Endpoint<(), (), NewCa, Done> = at("POST /v1/source/accept-ca");
pub const RECORD_COMPARISON: Endpoint<Id, (), NewComparison, Done> =
    at("POST /v1/source/candidates/{server}/comparison");
pub const REMOVE_CANDIDATE: Endpoint<Id, (), (), Done> =
    at("DELETE /v1/source/candidates/{server}");
pub const SET_FAILOVER: Endpoint<(), (), NewFailover, Done> = at("PUT /v1/source/failover");
pub const CHANGE_FAILOVER: Endpoint<(), (), FailoverUpdate, Done> = at("PATCH /v1/source/failover");
pub const SWITCHOVER: Endpoint<(), (), NewSwitch, Operation> = at("POST /v1/source/switch");
pub const ACCEPT_LOSS: Endpoint<(), (), NewLoss, Done> = at("POST /v1/source/accept-loss");
pub const SKIP_HOOK: Endpoint<(), (), (), Done> = at("POST /v1/source/skip-hook");

// Binlog
pub const BINLOGS: Endpoint<(), (), (), Vec<Binlog>> = at("GET /v1/binlogs");
pub const BINLOG_FILE: Endpoint<Id, (), (), Raw> = at("GET /v1/binlogs/{name}");
pub const ARCHIVE: Endpoint<(), (), (), ArchiveStatus> = at("GET /v1/archive");
pub const ACKNOWLEDGE_GAP: Endpoint<(), (), (), Done> = at("POST /v1/archive/acknowledge-gap");
pub const ARCHIVED_FILES: Endpoint<(), WantedFiles, (), Vec<ArchivedFile>> =
    at("GET /v1/archive/files");
pub const ARCHIVED_FILE: Endpoint<Id, (), (), Raw> = at("GET /v1/archive/files/{name}");
pub const CLONE_LOGIN: Endpoint<Id, (), (), CloneLogin> = at("POST /v1/backups/{name}/login");
pub const TRANSACTION: Endpoint<(), Wanted, (), Place> = at("GET /v1/transaction");
pub const RESTORE_POINT: Endpoint<(), WantedPoint, (), RestorePoint> = at("GET /v1/restore-point");
pub const REPLICAS: Endpoint<(), (), (), Vec<Replica>> = at("GET /v1/replicas");
pub const REPLICA_SETTINGS: Endpoint<(), (), (), ReplicaSettings> = at("GET /v1/replica-settings");
pub const FORGET_REPLICA: Endpoint<Id, (), (), Done> = at("DELETE /v1/replicas/{server_id}");
pub const PURGE: Endpoint<(), (), NewPurge, Done> = at("POST /purge");
pub const RETENTION: Endpoint<(), (), (), Limits> = at("GET /v1/retention");
pub const CONFIGURED_RETENTION: Endpoint<(), (), (), Limits> = at("GET /v1/retention/configured");
pub const SET_RETENTION: Endpoint<(), (), NewRetention, Done> = at("PUT /v1/retention");
pub const UNSET_RETENTION: Endpoint<(), (), (), Done> = at("DELETE /v1/retention");

// Change data capture
pub const CHANGES: Endpoint<(), WantedChanges, (), Raw> = at("GET /v1/changes");
pub const CONSUMERS: Endpoint<(), (), (), Vec<ConsumerStatus>> = at("GET /v1/consumers");
pub const SET_CONSUMER: Endpoint<Id, (), NewPlace, Done> = at("PUT /v1/consumers/{name}");
pub const REMOVE_CONSUMER: Endpoint<Id, (), (), Done> = at("DELETE /v1/consumers/{name}");
pub const REQUEST_SNAPSHOT: Endpoint<Id, (), NewSnapshot, Done> =
    at("POST /v1/consumers/{name}/snapshot");
pub const CANCEL_SNAPSHOTS: Endpoint<Id, (), (), Done> = at("DELETE /v1/consumers/{name}/snapshot");
pub const SCHEMA: Endpoint<(), WantedTables, (), Vec<KnownTable>> = at("GET /v1/schema");
pub const AVRO_SCHEMAS: Endpoint<(), WantedAvroSchemas, (), AvroSchemas> =
    at("GET /v1/schema/avro");
pub const SNAPSHOT_SCHEMA: Endpoint<(), SchemaSnapshot, (), Operation> = at("POST /v1/schema");
pub const REMOVE_SCHEMA: Endpoint<(), SchemaRemoval, (), Done> = at("DELETE /v1/schema");
pub const QUERY_SERVER: Endpoint<(), (), (), Option<QueryServerStatus>> =
    at("GET /v1/query-server");
pub const SET_QUERY_SERVER: Endpoint<(), (), NewQueryServer, QueryServerSet> =
    at("PUT /v1/query-server");
pub const UNSET_QUERY_SERVER: Endpoint<(), (), (), Done> = at("DELETE /v1/query-server");
pub const SINKS: Endpoint<(), (), (), Vec<SinkStatus>> = at("GET /v1/sinks");
pub const SINK: Endpoint<Id, (), (), SinkDetails> = at("GET /v1/sinks/{name}");
pub const ADD_SINK: Endpoint<(), (), NewSink, SinkDetails> = at("POST /v1/sinks");
pub const CHANGE_SINK: Endpoint<Id, (), SinkSettings, Done> = at("PATCH /v1/sinks/{name}");
pub const REMOVE_SINK: Endpoint<Id, (), (), Done> = at("DELETE /v1/sinks/{name}");
pub const PAUSE_SINK: Endpoint<Id, (), (), Done> = at("POST /v1/sinks/{name}/pause");
pub const RESUME_SINK: Endpoint<Id, (), (), Done> = at("POST /v1/sinks/{name}/resume");
pub const RESET_SINK: Endpoint<Id, (), SinkReset, Done> = at("POST /v1/sinks/{name}/reset");
pub const TEST_SINK: Endpoint<Id, (), (), Vec<Diagnosis>> = at("POST /v1/sinks/{name}/test");
pub const VERIFY_SINK: Endpoint<Id, (), VerifyTable, VerifiedTable> =
    at("POST /v1/sinks/{name}/verify");
pub const SKIP_RECORD: Endpoint<Id, (), (), Done> = at("POST /v1/sinks/{name}/skip");
pub const REPAIR_STALE: Endpoint<Id, (), StaleSelection, Done> = at("POST /v1/sinks/{name}/repair");
pub const ACKNOWLEDGE_STALE: Endpoint<Id, (), StaleSelection, Done> =
    at("POST /v1/sinks/{name}/ack");

// Inspection and undo
pub const TOP: Endpoint<(), TopQuery, (), Top> = at("GET /v1/top");
pub const ROW_HISTORY: Endpoint<(), HistoryQuery, (), RowHistory> = at("GET /v1/row-history");
pub const ROW_INDEX: Endpoint<(), (), (), RowIndexStatus> = at("GET /v1/row-index");
pub const SET_ROW_INDEX: Endpoint<(), (), IndexedTables, Done> = at("PUT /v1/row-index");
pub const UNSET_ROW_INDEX: Endpoint<(), (), (), Done> = at("DELETE /v1/row-index");
pub const UNDO_SOURCE: Endpoint<(), (), (), UndoSource> = at("GET /v1/undo/source");
pub const UNDO_CHANGES: Endpoint<(), UndoQuery, (), Raw> = at("GET /v1/undo/changes");
pub const UNDO_FULL_ROWS: Endpoint<(), UndoQuery, (), Raw> = at("GET /v1/undo/full-rows");
pub const UNDO_TABLES: Endpoint<(), (), Vec<(String, String)>, Vec<TableFacts>> =
    at("POST /v1/undo/tables");
