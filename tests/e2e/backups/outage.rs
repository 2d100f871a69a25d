//! Tests that a clone's donor and recipient wait for storage that hangs in the middle of the copy.

use std::env;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use kingbus_harness::mysqld::{Server, Version};
use kingbus_harness::proxy::{Mode, Proxy};
use kingbus_harness::s3::{CREDENTIALS, S3};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait;

use super::{CLONE_FLAGS, Stage, host};

/// Hangs the storage once, after a third of the rows has passed.
struct Outage<'a> {
    storage: &'a Proxy,
    start_bytes: u64,
    began: Option<Instant>,
}

#[test]
fn slow_clone_is_recorded_and_restored_through_an_outage() {
    wait::TIMEOUT_S.fetch_add(outage_s() + 60, Ordering::Relaxed);
    let scratch = Scratch::new("backup-outage");
    let s3 = S3::start(&scratch, "binlog");
    let storage = Proxy::start(s3.port());
    storage.set_rate(20 << 20);
    let section = format!(
        "url = \"s3://binlog/shop\"\nendpoint = \"http://127.0.0.1:{}\"\nupload_interval = \"1s\"\n",
        storage.port()
    );
    let mut stage = Stage::with_archive(scratch, Version::V8_4, &section, &CLONE_FLAGS);
    for (name, value) in CREDENTIALS {
        stage.operator.export(name, value);
    }
    stage.write(&[
        "CREATE TABLE shop.noise (id INT PRIMARY KEY, b BLOB)",
        "SET sql_log_bin = 0, cte_max_recursion_depth = 100000",
        "INSERT INTO shop.noise WITH RECURSIVE s (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < \
         100000) SELECT n, RANDOM_BYTES(1000) FROM s",
    ]);

    let mut outage = Outage::of(&storage);
    let create = format!("backups create --method clone {}", host(&stage.source));
    let created = stage.operator.run_while(&create, || outage.advance());
    created.expect(0, "Created");
    assert!(outage.is_over());

    let mut spare = Server::start_version(&stage.scratch, "spare", Version::V8_4, &CLONE_FLAGS);
    let mut outage = Outage::of(&storage);
    let restore = format!("restore {} --from-backup --through latest", host(&spare));
    let restored = stage.operator.run_while(&restore, || {
        outage.advance();
        spare.resume_if_ended();
    });
    restored.expect(0, "Verified");
    assert!(outage.is_over());
    let checksum = |server: &Server| server.row::<(String, u64)>("CHECKSUM TABLE shop.noise");
    assert_eq!(checksum(&spare), checksum(&stage.source));
}

impl Outage<'_> {
    fn of(storage: &Proxy) -> Outage<'_> {
        Outage {
            storage,
            start_bytes: storage.forwarded() + (30 << 20),
            began: None,
        }
    }

    fn advance(&mut self) {
        if self.is_over() {
            self.storage.set(Mode::Pass);
        } else if self.began.is_none() && self.storage.forwarded() > self.start_bytes {
            self.storage.set(Mode::Blackhole);
            self.began = Some(Instant::now());
        }
    }

    fn is_over(&self) -> bool {
        self.began
            .is_some_and(|began| began.elapsed() > Duration::from_secs(outage_s()))
    }
}

/// The default outlasts the timeouts of both servers and of a request. `KINGBUS_OUTAGE_S=900` tests the
/// documented limit.
fn outage_s() -> u64 {
    env::var("KINGBUS_OUTAGE_S").map_or(70, |text| text.parse().expect("seconds"))
}
