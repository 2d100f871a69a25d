//! Configures, formats and starts one broker, which is also a controller.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{PASSWORD, USERS, run};
use crate::process::{Process, tail};
use crate::tools::require;
use crate::{ports, report, wait};

const COMMON: &str = "\
process.roles=broker,controller
controller.listener.names=CONTROLLER
inter.broker.listener.name=DIRECT
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS;User:admin
broker.heartbeat.interval.ms=500
broker.session.timeout.ms=4000
replica.lag.time.max.ms=5000
auto.leader.rebalance.enable=false
group.initial.rebalance.delay.ms=0
transaction.abort.timed.out.transaction.cleanup.interval.ms=1000
log.cleaner.dedupe.buffer.size=8388608
num.network.threads=1
num.io.threads=4
";

#[derive(Debug, Clone, Copy)]
pub(super) struct Ports {
    pub client: u16,
    pub advertised: u16,
    pub direct: u16,
    pub sasl: u16,
    pub controller: u16,
}

impl Ports {
    pub(crate) fn free() -> Ports {
        Ports::new([(); 4].map(|()| ports::free()))
    }

    pub(crate) fn new([client, direct, sasl, controller]: [u16; 4]) -> Ports {
        Ports {
            client,
            advertised: client,
            direct,
            sasl,
            controller,
        }
    }
}

#[derive(Debug)]
pub(super) struct Server {
    pub directory: PathBuf,
    pub ports: Ports,
}

impl Server {
    /// Writes the configuration and creates the data directory.
    pub(crate) fn format(&self, id: usize, all: &[Ports], ca: Option<&Path>, extra: &[&str]) {
        let file = self.directory.join("server.properties");
        let properties = [
            COMMON,
            &self.topology(id, all),
            &security(ca),
            &extra.join("\n"),
        ];
        fs::write(&file, properties.concat()).expect("the broker's configuration");
        let mut command = java(&self.directory, "kafka.tools.StorageTool");
        command
            .args(["format", "--cluster-id=a2luZ2J1cy10ZXN0cy0wMQ", "--config"])
            .arg(file);
        if ca.is_some() {
            for bits in [256, 512] {
                command.args(USERS.map(|user| {
                    format!("--add-scram=SCRAM-SHA-{bits}=[name={user},password={PASSWORD}]")
                }));
            }
        }
        run(&mut command);
    }

    fn topology(&self, id: usize, all: &[Ports]) -> String {
        let Ports {
            client,
            advertised,
            direct,
            sasl,
            controller,
        } = self.ports;
        let voter = |id: usize| format!("{id}@127.0.0.1:{}", all[id].controller);
        let count = all.len();
        let voters = (0..count).map(voter).collect::<Vec<_>>().join(",");
        let quorum = count / 2 + 1;
        let data = self.directory.display();
        let others = format!(
            "DIRECT://127.0.0.1:{direct},SASL://127.0.0.1:{sasl},CONTROLLER://127.0.0.1:{controller}"
        );
        format!(
            "node.id={id}
            log.dirs={data}/data
            controller.quorum.voters={voters}
            listeners=CLIENT://127.0.0.1:{client},{others}
            advertised.listeners=CLIENT://127.0.0.1:{advertised},{others}
            default.replication.factor={count}
            min.insync.replicas={quorum}
            offsets.topic.num.partitions={count}
            offsets.topic.replication.factor={count}
            transaction.state.log.num.partitions={count}
            transaction.state.log.replication.factor={count}
            transaction.state.log.min.isr={quorum}\n"
        )
    }

    pub(crate) fn command(&self) -> Command {
        let mut command = java(&self.directory, "kafka.Kafka");
        command.arg(self.directory.join("server.properties"));
        command
    }

    pub(crate) fn start(&self) -> Process {
        Process::start("kafka", self.command(), &self.log())
    }

    pub(crate) fn log(&self) -> PathBuf {
        self.directory.join("kafka.log")
    }

    /// Returns how many times the broker has finished starting.
    pub(crate) fn starts(&self) -> usize {
        tail(&self.log(), usize::MAX)
            .matches("Kafka Server started")
            .count()
    }

    pub(crate) fn wait_started(&self, starts: usize, mut has_exited: impl FnMut() -> bool) {
        wait::until("Kafka has started", || {
            if has_exited() {
                let log = tail(&self.log(), 200);
                if log.contains("Address already in use") {
                    report::transient("Kafka lost the race for a port");
                }
                panic!("Kafka has exited:\n{log}");
            }
            (self.starts() >= starts).then_some(())
        });
    }
}

fn security(ca: Option<&Path>) -> String {
    let map =
        "listener.security.protocol.map=CLIENT:PLAINTEXT,DIRECT:PLAINTEXT,CONTROLLER:PLAINTEXT";
    let jaas = "sasl.jaas.config=org.apache.kafka.common.security";
    let Some(ca) = ca else {
        let users = USERS
            .map(|user| format!(" user_{user}=\"{PASSWORD}\""))
            .concat();
        return format!(
            "{map},SASL:SASL_PLAINTEXT
            sasl.enabled.mechanisms=PLAIN,OAUTHBEARER
            listener.name.sasl.plain.{jaas}.plain.PlainLoginModule required{users};
            listener.name.sasl.oauthbearer.{jaas}.oauthbearer.OAuthBearerLoginModule required \
            unsecuredLoginStringClaim_sub=\"admin\";\n"
        );
    };
    format!(
        "{map},SASL:SASL_SSL
        sasl.enabled.mechanisms=SCRAM-SHA-256,SCRAM-SHA-512
        listener.name.sasl.scram-sha-256.{jaas}.scram.ScramLoginModule required;
        listener.name.sasl.scram-sha-512.{jaas}.scram.ScramLoginModule required;
        ssl.keystore.type=PEM
        ssl.keystore.location={}\n",
        ca.with_file_name("keystore.pem").display()
    )
}

/// Creates a self-signed certificate for 127.0.0.1 and returns its path. The keystore is next to it.
pub(super) fn create_certificate(directory: &Path) -> PathBuf {
    let arguments = "req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=kafka -keyout key.pem -out ca.pem \
                     -addext subjectAltName=IP:127.0.0.1,DNS:localhost -addext basicConstraints=CA:FALSE";
    run(Command::new("openssl")
        .current_dir(directory)
        .args(arguments.split(' ')));
    let parts = ["key.pem", "ca.pem"].map(|file| fs::read(directory.join(file)).expect("PEM"));
    fs::write(directory.join("keystore.pem"), parts.concat()).expect("the keystore");
    directory.join("ca.pem")
}

/// Returns the command that runs one of Kafka's classes, with temporary files in `directory`.
pub fn java(directory: &Path, class: &str) -> Command {
    let jars = require("kafka").join("kafka/libs");
    let mut java = jvm(directory);
    java.arg("--class-path").arg(jars.join("*")).arg(class);
    java
}

pub(super) fn jvm(directory: &Path) -> Command {
    let mut java = Command::new("java");
    java.args(["-Xmx768m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"])
        .args(["-XX:-UsePerfData", "-Djava.net.preferIPv4Stack=true"])
        .arg("-Dorg.slf4j.simpleLogger.showDateTime=true")
        .arg(format!("-Djava.io.tmpdir={}", directory.display()));
    java
}
