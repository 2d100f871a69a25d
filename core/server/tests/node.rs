//! Provides the node's replies to a session, modeled on the source in `operator-queries-9.7.txt`,
//! with one replica.

use kingbus_api::states::Commits;
use kingbus_fixtures::status::{UUID, status};
use kingbus_server::{
    Client, ClientDump, Clients, EventRow, FileSize, NodeReply, NodeRequest, Registration,
};

pub(crate) fn tells(question: &NodeRequest) -> NodeReply {
    match question {
        NodeRequest::GtidsAt(_) => panic!("this node has a MySQL source"),
        NodeRequest::Status | NodeRequest::Wait(..) | NodeRequest::WaitForPosition(..) => {
            NodeReply::Status(Box::new(status()))
        }
        NodeRequest::Source => NodeReply::Source(Box::new(status()), None),
        NodeRequest::Follow(_) | NodeRequest::SetSource(_) => {
            let mut before = Box::new(status());
            before.source.commits = Commits::Quorum;
            NodeReply::Status(before)
        }
        NodeRequest::Clients => NodeReply::Clients(clients()),
        NodeRequest::Files => {
            let size = |(n, bytes): (usize, u64)| FileSize {
                name: format!("binlog.{:06}", n + 1),
                bytes,
            };
            let sizes = [879, 798, 198].into_iter().enumerate();
            NodeReply::Files(sizes.map(size).collect())
        }
        NodeRequest::Events(events) => {
            let rows = events.rows.unwrap_or(u64::MAX) as usize;
            NodeReply::Events(self::events().into_iter().take(rows).collect())
        }
        NodeRequest::Kill { id: 7, .. } => {
            NodeReply::Refused(1094, "Unknown thread id: 7".to_owned())
        }
        NodeRequest::Kill {
            id: 13,
            any_user: false,
            ..
        } => NodeReply::Refused(1095, "You are not owner of thread 13".to_owned()),
        NodeRequest::Find(_) | NodeRequest::Locate(_) => {
            NodeReply::Refused(1220, "it is not in the store".to_owned())
        }
        NodeRequest::Accounts => NodeReply::Accounts(Default::default()),
        NodeRequest::Kill { .. }
        | NodeRequest::ChangeAccount(_)
        | NodeRequest::PurgeTo(_)
        | NodeRequest::PurgeBefore(_) => NodeReply::Done,
    }
}

fn clients() -> Clients {
    let replica = Client {
        id: 13,
        user: "repl".to_owned(),
        address: "127.0.0.1:37216".to_owned(),
        state_s: 287,
        activity: None,
        dump: Some(ClientDump {
            by_gtid: true,
            has_all: true,
            server_id: 13402,
            uuid: Some("91ef8be2-e510-11f1-94d9-02fc00000001".to_owned()),
        }),
        registration: Some(Registration {
            server_id: 13402,
            host: String::new(),
            port: 13402,
        }),
    };
    let asks = Client {
        id: 14,
        user: "repl".to_owned(),
        address: "127.0.0.1:40112".to_owned(),
        ..Client::default()
    };
    let silent = Client {
        id: 15,
        address: "127.0.0.1:40113".to_owned(),
        state_s: 2,
        ..Client::default()
    };
    Clients {
        all: vec![replica, asks, silent],
        connections: 20,
        questions: 19,
        uptime_s: 683,
    }
}

fn events() -> Vec<EventRow> {
    let gtid = |gno| format!("SET @@SESSION.GTID_NEXT= '{UUID}:{gno}'");
    let rows = [
        (
            4,
            "Format_desc",
            127,
            "Server ver: 9.7.4-2, Binlog ver: 4".to_owned(),
        ),
        (127, "Previous_gtids", 158, String::new()),
        (158, "Gtid", 235, gtid(1)),
        (
            235,
            "Query",
            334,
            "create database d /* xid=222 */".to_owned(),
        ),
        (334, "Gtid", 411, gtid(2)),
        (
            411,
            "Query",
            558,
            "create table d.t(id int primary key auto_increment, v varchar(50)) /* xid=223 */"
                .to_owned(),
        ),
    ];
    let row = |(position, kind, end, info)| EventRow {
        file: "binlog.000001".to_owned(),
        position,
        kind,
        server_id: 13401,
        end,
        info,
    };
    rows.into_iter().map(row).collect()
}
