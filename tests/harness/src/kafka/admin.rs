//! Manages topics, ACLs and partition leaders. Each call waits until its change is visible.

use std::collections::BTreeMap;

use bytes::{Buf, Bytes};
use rdkafka::consumer::Consumer;

use super::Broker;
use super::records::{Isolation, consumer};
use super::wire::{Request, assert_ok, string};
use crate::wait;

const CREATE_TOPICS: i16 = 19;
const DELETE_TOPICS: i16 = 20;
const DELETE_RECORDS: i16 = 21;
const DESCRIBE_ACLS: i16 = 29;
const CREATE_ACLS: i16 = 30;
const DELETE_ACLS: i16 = 31;
const DESCRIBE_CONFIGS: i16 = 32;
const CREATE_PARTITIONS: i16 = 37;
const ELECT_LEADERS: i16 = 43;
const ALTER_REASSIGNMENTS: i16 = 45;

const TOPIC: u8 = 2;
const TIMEOUT_MS: i32 = 60_000;

/// What an ACL applies to. Names are prefixes.
#[derive(Debug, Clone, Copy)]
pub enum Resource<'a> {
    Topic(&'a str),
    Group(&'a str),
    TransactionalId(&'a str),
    Cluster,
}

#[derive(Debug, Clone, Copy)]
pub enum Operation {
    Read = 3,
    Write = 4,
    Create = 5,
}

#[derive(Debug)]
pub struct Topic {
    /// By partition: the leader's ID, or -1.
    pub leaders: Vec<i32>,
    /// By partition: the IDs of the replicas.
    pub replicas: Vec<Vec<i32>>,
    /// All settings, including defaults.
    pub configs: BTreeMap<String, String>,
}

impl Broker {
    /// Creates a topic with `KEY=VALUE` configs and the default replication factor.
    pub fn create_topic(&self, name: &str, partitions: i32, configs: &[&str]) {
        let mut request = Request::new(CREATE_TOPICS, 4).int32(1).string(name);
        request = request.int32(partitions).int16(-1).int32(0);
        request = request.int32(configs.len() as i32);
        for config in configs {
            let (key, value) = config.split_once('=').expect("KEY=VALUE");
            request = request.string(key).string(value);
        }
        let mut response = self.call(&request.int32(TIMEOUT_MS).bytes(&[0])).slice(4..);
        string(&mut response);
        assert_ok(&mut response);
        wait::until("the topic exists", || self.describe_topic(name));
    }

    /// Deletes a topic. It does not wait, because a producer may create the topic again at once.
    pub fn delete_topic(&self, name: &str) {
        let request = Request::new(DELETE_TOPICS, 1).int32(1).string(name);
        let mut response = self.call(&request.int32(TIMEOUT_MS)).slice(4..);
        string(&mut response);
        assert_eq!(response.get_i16(), 0, "cannot delete the topic {name}");
    }

    /// Deletes a partition's records before this offset, as retention does.
    pub fn delete_records(&self, topic: &str, partition: i32, offset: i64) {
        let request = Request::new(DELETE_RECORDS, 1)
            .int32(1)
            .string(topic)
            .int32(1)
            .int32(partition);
        let response = self.call(&request.bytes(&offset.to_be_bytes()).int32(TIMEOUT_MS));
        assert!(
            response.ends_with(&[0, 0]),
            "cannot delete records of {topic}"
        );
    }

    pub fn add_partitions(&self, topic: &str, total: i32) {
        let request = Request::new(CREATE_PARTITIONS, 1)
            .int32(1)
            .string(topic)
            .int32(total)
            .int32(-1);
        let mut response = self.call(&request.int32(TIMEOUT_MS).bytes(&[0])).slice(4..);
        string(&mut response);
        assert_ok(&mut response);
        wait::until("the partitions exist", || {
            self.describe_topic(topic)
                .filter(|topic| topic.leaders.len() == total as usize)
        });
    }

    /// Returns the sorted names of the topics with this prefix.
    pub fn topics(&self, prefix: &str) -> Vec<String> {
        let client = consumer(&self.direct(), Isolation::Committed);
        let metadata = client
            .fetch_metadata(None, wait::timeout())
            .expect("metadata");
        let names = metadata
            .topics()
            .iter()
            .map(|topic| topic.name().to_owned());
        let mut names: Vec<_> = names.filter(|name| name.starts_with(prefix)).collect();
        names.sort();
        names
    }

    /// Returns `None` if the topic does not exist.
    pub fn describe_topic(&self, name: &str) -> Option<Topic> {
        let client = consumer(&self.direct(), Isolation::Committed);
        let metadata = client
            .fetch_metadata(None, wait::timeout())
            .expect("metadata");
        let topic = metadata
            .topics()
            .iter()
            .find(|topic| topic.name() == name)?;
        let mut partitions: Vec<_> = topic.partitions().iter().collect();
        partitions.sort_by_key(|partition| partition.id());
        Some(Topic {
            leaders: partitions
                .iter()
                .map(|partition| partition.leader())
                .collect(),
            replicas: partitions
                .iter()
                .map(|partition| partition.replicas().to_vec())
                .collect(),
            configs: self.configs(name)?,
        })
    }

    fn configs(&self, topic: &str) -> Option<BTreeMap<String, String>> {
        let request = Request::new(DESCRIBE_CONFIGS, 1).int32(1).bytes(&[TOPIC]);
        let request = request.string(topic).int32(-1).bytes(&[0]);
        let mut response = self.call(&request).slice(4..);
        if response.get_i16() != 0 {
            return None;
        }
        string(&mut response);
        response.advance(1);
        string(&mut response);
        let mut configs = BTreeMap::new();
        for _ in 0..response.get_i32() {
            configs.insert(string(&mut response), string(&mut response));
            // Three flags, and an empty list of synonyms.
            response.advance(7);
        }
        Some(configs)
    }

    pub fn grant(&self, user: &str, resource: Resource<'_>, operations: &[Operation]) {
        self.change_acls(CREATE_ACLS, user, resource, operations);
    }

    /// Removes ACLs that were granted with the same arguments.
    pub fn revoke(&self, user: &str, resource: Resource<'_>, operations: &[Operation]) {
        self.change_acls(DELETE_ACLS, user, resource, operations);
    }

    fn change_acls(&self, api: i16, user: &str, resource: Resource<'_>, operations: &[Operation]) {
        const LITERAL: u8 = 3;
        const PREFIXED: u8 = 4;
        const ALLOW: u8 = 3;
        let (kind, name, pattern) = match resource {
            Resource::Topic(prefix) => (TOPIC, prefix, PREFIXED),
            Resource::Group(prefix) => (3, prefix, PREFIXED),
            Resource::Cluster => (4, "kafka-cluster", LITERAL),
            Resource::TransactionalId(prefix) => (5, prefix, PREFIXED),
        };
        for &operation in operations {
            let with_acl = |request: Request| {
                let request = request.bytes(&[kind]).string(name).bytes(&[pattern]);
                let request = request.string(&format!("User:{user}")).string("*");
                request.bytes(&[operation as u8, ALLOW])
            };
            let change = with_acl(Request::new(api, 1).int32(1));
            assert_ok(&mut self.call(&change).slice(4..));
            let describe = with_acl(Request::new(DESCRIBE_ACLS, 1));
            wait::until("every broker has applied the ACL", || {
                let is_applied = self.responses(&describe).all(|mut response| {
                    assert_ok(&mut response);
                    (response.get_i32() > 0) == (api == CREATE_ACLS)
                });
                is_applied.then_some(())
            });
        }
    }

    /// Moves the leadership of each partition of the topics with this prefix to its next replica. All
    /// brokers must be running.
    pub fn move_leaders(&self, prefix: &str) {
        for name in self.topics(prefix) {
            let mut topic = wait::until("the topic exists", || self.describe_topic(&name));
            for (replicas, leader) in topic.replicas.iter_mut().zip(&topic.leaders) {
                let position = replicas.iter().position(|replica| replica == leader);
                replicas.rotate_left(position.map_or(0, |position| position + 1));
            }
            let preferred: Vec<_> = topic.replicas.iter().map(|replicas| replicas[0]).collect();
            wait::until("the partition leaders have moved", || {
                self.call(&reassignment(&name, &topic.replicas));
                self.call(&Request::new(ELECT_LEADERS, 0).int32(-1).int32(TIMEOUT_MS));
                (self.describe_topic(&name)?.leaders == preferred).then_some(())
            });
        }
    }

    fn call(&self, request: &Request) -> Bytes {
        wait::until("a broker responds", || self.responses(request).next())
    }

    /// Sends a request to each running broker in turn.
    fn responses(&self, request: &Request) -> impl Iterator<Item = Bytes> {
        (0..self.servers.len())
            .filter(|&id| {
                self.processes
                    .get(id)
                    .is_none_or(|process| !process.is_frozen())
            })
            .filter_map(|id| request.send(self.servers[id].ports.direct))
    }
}

fn reassignment(topic: &str, partitions: &[Vec<i32>]) -> Request {
    const NO_TAGS: &[u8] = &[0];
    let mut request = Request::new(ALTER_REASSIGNMENTS, 0).bytes(NO_TAGS);
    request = request.int32(TIMEOUT_MS).compact_length(1);
    request = request.compact_length(topic.len()).bytes(topic.as_bytes());
    request = request.compact_length(partitions.len());
    for (partition, replicas) in (0..).zip(partitions) {
        request = request.int32(partition).compact_length(replicas.len());
        request = replicas.iter().copied().fold(request, Request::int32);
        request = request.bytes(NO_TAGS);
    }
    request.bytes(NO_TAGS).bytes(NO_TAGS)
}
