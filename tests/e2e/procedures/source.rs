//! Replaces the source.

use kingbus_harness::check::{follow, wait_same_executed};
use kingbus_harness::mysqld::REPL;
use kingbus_harness::replica_set::persist;

use super::Production;

#[test]
fn slow_switchover_and_replacement_by_hand_change_nothing_else() {
    let mut production = Production::start("switchover", 3);
    production.check("configure an archive");
    production.run("switchover --attach-old-source", None);
    production.swap_roles();
    production.check("switchover");

    let (old, new) = (production.source(), production.candidate());
    let (old_address, new_address) = (production.set.address(1), production.set.address(0));
    production.run(&format!("candidates remove {new_address}"), None);
    persist(old, "super_read_only = ON");
    wait_same_executed(old, new);
    new.run(&["STOP REPLICA", "RESET REPLICA ALL"]);
    for setting in [
        "super_read_only = OFF",
        "read_only = OFF",
        "rpl_semi_sync_source_enabled = ON",
    ] {
        persist(new, setting);
    }
    let account = format!("--user {REPL} --compression-algorithms zlib");
    production.run(
        &format!("source set --host {new_address} {account}"),
        Some(REPL),
    );
    persist(old, "rpl_semi_sync_source_enabled = OFF");
    follow(old, &production.set.cluster.ports());
    production.run(
        &format!("candidates add {old_address} {account}"),
        Some(REPL),
    );
    production.swap_roles();
    production.check("replace the source by hand");
    production.finish();
}
