//! Plays failovers in the order in which Orchestrator does, every second one without kingbus's hook.
//!
//! `TOOL_ROUNDS` sets their number.

use kingbus_harness::check::{follow, wait_same_executed};
use kingbus_harness::mysqld::{Server, Version};
use kingbus_harness::operator::Operator;
use kingbus_harness::replica_set::ReplicaSet;
use serde_json::Value;

use super::accept_loss::{replica_of_node, wait_refused};
use super::address;
use super::catch_up::{beside_a_tool, ids, promote};

/// A consumer of changes that keeps the IDs of `shop.items`.
struct Consumer {
    ids: Vec<u32>,
    position: String,
}

impl Consumer {
    fn load(set: &ReplicaSet, source: &Server) -> Consumer {
        set.cluster.wait_executed(&source.executed());
        Consumer {
            ids: ids(source),
            position: set.status().expect("a status")["scn"].to_string(),
        }
    }

    /// Returns false if its position is refused.
    fn resume(&mut self, operator: &Operator) -> bool {
        let outcome = operator.run(&format!("changes --after {} --until latest", self.position));
        if outcome.code != Some(0) {
            outcome.expect(1, "includes the abandoned");
            return false;
        }
        for line in outcome.output.lines() {
            let line: Value = serde_json::from_str(line).expect("JSON");
            if let Some(id) = line["after"]["id"].as_u64() {
                self.ids.push(id as u32);
                self.position = line["scn"].to_string();
            }
        }
        true
    }
}

fn replicate_from(replica: &Server, source: &Server) {
    replica.run(&["STOP REPLICA", "SET GLOBAL super_read_only = ON"]);
    follow(replica, &[source.port()]);
    wait_same_executed(source, replica);
}

#[test]
fn slow_every_consumer_ends_with_the_sources_rows_or_is_refused() {
    let rounds = std::env::var("TOOL_ROUNDS").map_or(3, |text| text.parse().expect("a number"));
    let (mut set, operator, _proxy) = beside_a_tool("another-tool", Version::V8_4);
    let reader = replica_of_node(&set, "reader");
    let mut consumer = Consumer::load(&set, &set.servers[0]);
    let mut next_ids = 2..;
    let mut write = |server: &Server| {
        let id = next_ids.next().expect("there is no end");
        server.run(&[&format!("INSERT INTO shop.items VALUES ({id}, 'tea')")]);
    };
    let rebuild = |server: &Server, options: &str| {
        let line = format!(
            "replicas rebuild {} --method dump --yes {options}",
            address(server)
        );
        operator.run(&line).expect(0, "is rebuilt");
    };
    for round in 0..rounds {
        let [old, new, other] = [0, 1, 2].map(|step| (round + step) % 3);
        let has_hook = round % 2 == 1;
        for replica in [other, new] {
            wait_same_executed(&set.servers[old], &set.servers[replica]);
            set.servers[replica].run(&["STOP REPLICA IO_THREAD"]);
            write(&set.servers[old]);
        }
        wait_same_executed(&set.servers[old], &reader);
        assert!(consumer.resume(&operator));
        set.servers[old].kill();

        if has_hook {
            let line = format!(
                "replicas catch-up {},{}",
                set.address(new),
                set.address(other)
            );
            operator.run(&line).expect(0, "has caught up");
        }
        promote(&set.servers[new]);
        replicate_from(&set.servers[other], &set.servers[new]);
        write(&set.servers[new]);

        set.servers[old].resume();
        set.servers[old].run(&["SET GLOBAL super_read_only = ON"]);
        if !has_hook {
            set.wait_alert("promoted-too-early", &set.address(new));
            operator
                .run(&format!("source accept-loss {} --yes", set.address(new)))
                .expect(0, "Replicating from");
            wait_refused(&reader, "kingbus replicas rebuild");
            rebuild(&reader, "");
            rebuild(&set.servers[old], "--candidate");
        }
        set.wait_source(new);
        let source = &set.servers[new];
        replicate_from(&set.servers[old], source);
        wait_same_executed(source, &reader);
        assert_eq!(consumer.resume(&operator), has_hook);
        if !has_hook {
            consumer = Consumer::load(&set, source);
        }
        assert_eq!([&consumer.ids, &ids(&reader)], [&ids(source); 2]);
        for replica in [old, other] {
            assert_eq!(ids(&set.servers[replica]), ids(source));
            set.wait_ready(replica);
        }
    }
}
