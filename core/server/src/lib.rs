//! Implements the server side of the MySQL protocol, as far as replicas and binlog readers need it.
//!
//! [`Session`] is one client connection without its socket: it receives bytes through
//! [`Input::Received`] and returns responses from [`Session::poll`]. After a COM_BINLOG_DUMP_GTID,
//! [`Session::frame`] frames the node's events as packets.
//!
//! Wire behavior (packet order, messages, column definitions) matches MySQL 9.7.4. Recorded
//! sessions are in `corpus/conversations`.

#![forbid(unsafe_code)]

mod accounts;
mod answer;
mod command;
mod compressed;
mod errors;
mod event_rows;
mod frame;
mod handshake;
mod login;
mod node_request;
mod packets;
mod passthrough;
mod prepared;
mod result;
mod semi_sync;
mod session;
mod sql;
mod variables;

pub use accounts::StoredAccounts;
pub use command::Registration;
pub use errors::USER_LIMIT_REACHED;
pub use event_rows::EventRows;
pub use frame::{DIRECT_BYTES_MIN, Framed, PACKETS_BUFFER_MIN};
pub use handshake::{Greeting, Tls, default_plugin};
pub use kingbus_protocol::auth::ServerKey;
pub use login::Account;
pub use node_request::{
    Activity, Client, ClientDump, Clients, EventRow, FileSize, NewSource, NodeReply, NodeRequest,
    Secret,
};
pub use packets::{Extent, Packets};
pub use passthrough::{
    Action, CATCH_UP_MS_MAX, CatchUp, CatchUpStep, Holds, PositionOf, ServerProgress,
    UpstreamLogin, UpstreamReply, UpstreamRequest, Wait, grants_select, password_probes,
};
pub use session::{IDLE_SECONDS_MAX, Identity, Input, Output, RESPONSES_BYTES_MAX, Route, Session};
pub use sql::Events;
