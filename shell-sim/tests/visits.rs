//! Plays single visits of the reconciler against the model of MySQL, in orders that seeds rarely reach.

use kingbus_mysql::{
    Action, Change, ChangeError, Conversation, Details, Next, Observation, StoreAccount, Visit,
    VisitResult,
};
use kingbus_sim::models::server::{Options, Server, SessionId, Version};

const SEMI_SYNC: &str = "rpl_semi_sync_source_enabled";

#[test]
fn rescue_needs_a_permit() {
    for is_granted in [false, true] {
        let mut server = semi_sync_server();
        let mut rescue = Visitor::rescue(&mut server);
        rescue.conversation.permit(is_granted);
        let error = rescue.run(&mut server).unwrap().error;
        assert_eq!(error, (!is_granted).then_some(ChangeError::Skipped));
        assert_eq!(server.is_on(SEMI_SYNC), !is_granted);
    }
}

#[test]
fn next_leader_sees_and_ends_the_rescue_of_a_suspended_one() {
    let mut server = semi_sync_server();
    let mut late = Visitor::rescue(&mut server);
    late.conversation.permit(true);

    let holder = observe(&mut server).lock_holder.expect("it holds a lock");
    let mut kill = Visitor::until_permit(&mut server, vec![Action::Kill(holder)]);
    kill.conversation.permit(true);
    assert_eq!(kill.run(&mut server).unwrap().error, None);
    assert!(!server.is_connected(late.session));
    assert_eq!(observe(&mut server).lock_holder, None);
}

#[test]
fn only_one_visit_hangs_on_a_stalled_binlog() {
    let mut server = semi_sync_server();
    server.is_disk_full = true;
    let writer = server.connect("kingbus", "").unwrap();
    assert_eq!(server.write(writer, 0), None);
    let mut first = Visitor::new(&mut server, None);
    assert!(first.run(&mut server).is_none());
    server.disconnect(first.session);
    for _ in 0..20 {
        assert_eq!(observe(&mut server).binlog_reader, Some(first.session.0));
    }
}

#[test]
fn ninth_visit_leaves_while_eight_hang() {
    let mut server = semi_sync_server();
    for _ in 0..8 {
        let mut hanging = Visitor::new(&mut server, None);
        while let Next::Query(sql) = hanging.conversation.advance()
            && !sql.starts_with("SHOW")
        {
            let reply = server.execute(hanging.session, &sql).unwrap();
            hanging.conversation.receive(reply.unwrap());
        }
    }
    let result = Visitor::new(&mut server, None).run(&mut server).unwrap();
    assert!(result.observed.unwrap_err().answered);
}

fn semi_sync_server() -> Server {
    let mut options = Options::new(Version::V8_4, 1);
    options.variables.push((SEMI_SYNC, "ON".to_owned()));
    let mut server = Server::new(options);
    server.create_account("kingbus", "", &["ALL PRIVILEGES"]);
    server
}

fn observe(server: &mut Server) -> Observation {
    let result = Visitor::new(server, None).run(server);
    result.expect("it does not hang").observed.unwrap()
}

struct Visitor {
    session: SessionId,
    conversation: Conversation,
}

impl Visitor {
    fn new(server: &mut Server, change: Option<Change>) -> Visitor {
        let store = StoreAccount {
            host: "node1".to_owned(),
            port: 3307,
            user: "replica".to_owned(),
            password: String::new(),
            compression: None,
        };
        let details = Details::default();
        Visitor {
            session: server.connect("kingbus", "").unwrap(),
            conversation: Conversation::new(&Visit { change, details }, &store),
        }
    }

    /// Starts the change that releases a stuck test commit on a former source.
    fn rescue(server: &mut Server) -> Visitor {
        let actions = vec![
            Action::Kill(999),
            Action::DisableSemiSync { persist: false },
        ];
        Visitor::until_permit(server, actions)
    }

    fn until_permit(server: &mut Server, actions: Vec<Action>) -> Visitor {
        let seen = observe(server);
        let change = Change {
            boot: seen.boot,
            dialect: seen.dialect(),
            actions,
            needs_lock: false,
        };
        let mut visitor = Visitor::new(server, Some(change));
        assert!(visitor.run(server).is_none(), "it asks for a permit");
        visitor
    }

    /// Returns `None` when the visit waits for a permit or for a statement.
    fn run(&mut self, server: &mut Server) -> Option<VisitResult> {
        loop {
            match self.conversation.advance() {
                Next::Query(sql) => self
                    .conversation
                    .receive(server.execute(self.session, &sql).unwrap()?),
                Next::AwaitPermit => return None,
                Next::Done(result) => {
                    server.disconnect(self.session);
                    return Some(*result);
                }
            }
        }
    }
}
