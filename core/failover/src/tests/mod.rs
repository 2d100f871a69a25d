//! Asks the reconciler's questions about a source and two candidates, whose state each test sets.

mod conditions;
mod dry_run;
mod events;
mod integrity;
mod lag;
mod loss;
mod operation;
mod protection;
mod recovery;
mod reports;

use kingbus_api::failover::Fence;
use kingbus_base::sealed::Sealed;
use kingbus_base::types::Tick;
use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_log::state::applied::Applied;
use kingbus_log::state::catalog::{Identity, SemiSync, SourceDefinition, Start};
use kingbus_log::state::failover_state::{Candidate, Server};
use kingbus_log::state::intents::{Demoted, Intents};
use kingbus_mysql::{Channel, ObjectName, Observation, Subject, VisitResult};

use crate::reconciler::Reconciler;
use crate::servers::Running;
use crate::topology::Topology;
use crate::view::{Stream, View};

const STORE: Uuid = Uuid([0xee; 16]);

/// What is different from a healthy replica set, and the answer that is expected then.
type Case<T> = (&'static str, fn(&mut Fixture), T);

/// db1 is the source, and its transactions 1 to 10 are stored. db2 and db3 have replicated them.
struct Fixture {
    node: NodeState,
    reconciler: Reconciler,
}

struct NodeState {
    now: Tick,
    applied: Applied,
    intents: Intents,
    stream: Stream,
    is_source_unreachable: bool,
}

impl NodeState {
    fn view(&self) -> View<'_> {
        View {
            now: self.now,
            unix_s: None,
            applied: &self.applied,
            intents: &self.intents,
            is_settled: false,
            is_all_applied: true,
            stream: self.stream,
            semi_sync_since: None,
            skips_acknowledgements: false,
            is_refused: false,
            is_source_read_only: false,
            is_source_unreachable: self.is_source_unreachable,
            answered_at: None,
            voters_cannot_reach: false,
            store_uuid: STORE,
            store_server_id: 100,
            source_ids: None,
            hooks: Default::default(),
            logins: Default::default(),
            encryption_refusal: Some("the disk is not encrypted"),
        }
    }
}

impl Fixture {
    fn new() -> Fixture {
        let mut applied = Applied {
            executed: gtids(1, 10),
            ..Applied::default()
        };
        applied.catalog.source = Some(definition(1));
        applied.catalog.identity = Some(Identity {
            version: "8.0.33".to_owned(),
            server_uuid: uuid(1),
            ..Identity::default()
        });
        let candidate = |id| Candidate {
            definition: definition(id),
            priority: 100,
            named_by: None,
        };
        applied.catalog.failover_state.candidates = vec![candidate(2), candidate(3)];
        let mut intents = Intents::default();
        intents.source.uuid = Some(uuid(1));
        intents.source.writable = true;
        let node = NodeState {
            now: Tick(100),
            applied,
            intents,
            stream: Stream::CaughtUp,
            is_source_unreachable: false,
        };
        let mut fixture = Fixture {
            node,
            reconciler: Reconciler::default(),
        };
        fixture.see(1, promote);
        fixture.see(2, |_| {});
        fixture.see(3, |_| {});
        fixture
    }

    /// Observes a server that differs in this way from a healthy replica.
    fn see(&mut self, id: u8, edit: impl FnOnce(&mut Observation)) {
        let on = [
            "log_bin",
            "gtid_mode",
            "log_replica_updates",
            "read_only",
            "super_read_only",
        ];
        let channel = Channel {
            source_uuid: Some(STORE),
            receiver: true,
            is_connected: true,
            applier: true,
            ..Channel::default()
        };
        let mut seen = Observation {
            version: "8.0.33".to_owned(),
            uuid: uuid(id),
            executed: gtids(1, 10),
            variables: on.map(|name| (name.to_owned(), "ON".to_owned())).into(),
            channels: Some(vec![channel]),
            privileges: ["ALL PRIVILEGES".to_owned()].into(),
            ..Observation::default()
        };
        edit(&mut seen);
        self.visit(
            id,
            VisitResult {
                observed: Ok(seen),
                error: None,
            },
        );
    }

    fn visit(&mut self, id: u8, result: VisitResult) {
        self.node.now = self.node.now.after_ms(10);
        let view = self.node.view();
        let lists_tables = result
            .observed
            .as_ref()
            .is_ok_and(|seen| seen.objects.is_some());
        let tables = lists_tables.then(|| self.reconciler.topology(&view).next_slice(&db(id)));
        let watch = self.reconciler.servers.entry(db(id)).or_default();
        watch.running = Some(Running {
            number: 0,
            at: view.now,
            actions: Vec::new(),
            tables,
        });
        self.reconciler.visited(&view, 0, result);
        self.reconciler.lead(&view);
    }

    /// Drops what was observed of a server, as a change of leader does.
    fn forget(&mut self, id: u8) {
        self.reconciler.servers.insert(db(id), Default::default());
    }

    fn demote(&mut self, id: u8, fence: Fence) {
        self.node.intents.demoted.push(Demoted {
            definition: definition(id),
            fence,
            attaches: false,
            offline: false,
        });
    }

    fn start_maintenance(&mut self, id: u8) {
        self.node
            .applied
            .catalog
            .safeguards
            .maintenance
            .insert(db(id));
    }

    fn ask<T>(&self, question: impl FnOnce(Topology<'_>) -> T) -> T {
        question(self.reconciler.topology(&self.node.view()))
    }
}

#[track_caller]
fn check<T: PartialEq + std::fmt::Debug>(cases: &[Case<T>], question: impl Fn(&mut Fixture) -> T) {
    for (name, arrange, expected) in cases {
        let mut fixture = Fixture::new();
        arrange(&mut fixture);
        assert_eq!(question(&mut fixture), *expected, "{name}");
    }
}

/// Lists the source and db2 once for each entry, which says whether db2 has the source's table.
fn compare(set: &mut Fixture, privilege: &str, rounds: &[bool]) {
    let table = ObjectName {
        database: "shop".to_owned(),
        table: Some("orders".to_owned()),
    };
    for has_table in rounds {
        let stored = set.node.applied.executed.clone();
        set.see(1, |seen| {
            promote(seen);
            seen.executed = stored;
            seen.objects = Some([table.clone()].into());
        });
        set.see(2, |seen| {
            seen.privileges = [privilege.to_owned()].into();
            seen.objects = Some(has_table.then(|| table.clone()).into_iter().collect());
        });
    }
}

#[test]
fn candidates_list_that_is_cut_short_shows_only_missing_databases() {
    let name = |database: &str, table: Option<&str>| ObjectName {
        database: database.to_owned(),
        table: table.map(str::to_owned),
    };
    let source = [name("a", None), name("b", None), name("a", Some("t"))];
    let cut = [name("a", None), name("a", Some("u"))];
    for (is_cut, expected) in [(true, &["b"][..]), (false, &["a.t", "b"])] {
        let mut set = Fixture::new();
        let too_many = (Subject::Tables, "too many".to_owned());
        for _ in 0..4 {
            let stored = set.node.applied.executed.clone();
            set.see(1, |seen| {
                promote(seen);
                seen.executed = stored;
                seen.objects = Some(source.clone().into());
            });
            set.see(2, |seen| {
                seen.privileges = ["REFERENCES".to_owned()].into();
                seen.objects = Some(cut.clone().into());
                seen.unchecked = is_cut.then(|| too_many.clone()).into_iter().collect();
            });
        }
        let view = set.node.view();
        assert_eq!(
            set.reconciler.topology(&view).missing_tables(&db(2)),
            expected
        );
    }
}

#[test]
fn many_tables_are_compared_in_slices() {
    let table = ObjectName {
        database: "a".to_owned(),
        table: Some("t".to_owned()),
    };
    let mut set = Fixture::new();
    let mut slices = Vec::new();
    for round in 0..15 {
        let stored = set.node.applied.executed.clone();
        let slice = set.reconciler.topology(&set.node.view()).next_slice(&db(1));
        slices.push(slice);
        set.see(1, |seen| {
            promote(seen);
            seen.executed = stored;
            let has_table = slice.count() == 4 && slice.next() == slices[2];
            seen.objects = Some(has_table.then(|| table.clone()).into_iter().collect());
            let too_many = (slice.count() < 4).then(|| (Subject::Tables, "too many".to_owned()));
            seen.unchecked = too_many.into_iter().collect();
        });
        set.see(2, |seen| {
            seen.privileges = ["REFERENCES".to_owned()].into();
            seen.objects = Some((round >= 8).then(|| table.clone()).into_iter().collect());
        });
        // The table is absent in rounds 5 to 7. Its verdict stands until all four slices have been complete.
        let view = set.node.view();
        let topology = set.reconciler.topology(&view);
        assert_eq!(
            !topology.missing_tables(&db(2)).is_empty(),
            (7..11).contains(&round),
            "{round}"
        );
    }
    assert_eq!(slices[5..8], [slices[2].next().next().next(); 3]);
    assert_eq!(slices[8], slices[2]);
}

fn detach(seen: &mut Observation) {
    seen.channels = Some(Vec::new());
}

fn promote(seen: &mut Observation) {
    detach(seen);
    for name in ["read_only", "super_read_only"] {
        seen.variables.insert(name.to_owned(), "OFF".to_owned());
    }
}

fn unrelated(seen: &mut Observation) {
    promote(seen);
    seen.executed = gtids(2, 7);
}

fn empty(seen: &mut Observation) {
    promote(seen);
    seen.uuid = uuid(9);
    seen.executed = GtidSet::new();
}

fn definition(id: u8) -> SourceDefinition {
    SourceDefinition {
        host: format!("db{id}"),
        port: 3306,
        user: "kingbus".to_owned(),
        password: Sealed(Vec::new()),
        start: Start::Earliest,
        semi_sync: SemiSync::On,
        compression: Default::default(),
        encryption: Default::default(),
    }
}

fn db(id: u8) -> Server {
    definition(id).server()
}

fn uuid(id: u8) -> Uuid {
    Uuid([id; 16])
}

/// Returns a server's first transactions.
fn gtids(id: u8, last: u64) -> GtidSet {
    format!("{}:1-{last}", uuid(id))
        .parse()
        .expect("a GTID set")
}
