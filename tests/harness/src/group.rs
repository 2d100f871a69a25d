//! Starts the members of a replication group.

use crate::mysqld::{REPL, Server};
use crate::{ports, wait};

/// The name of every group.
pub const NAME: &str = "aaaaaaaa-bbbb-cccc-dddd-eeeeeeeeeeee";

/// Starts three servers and forms a group, with the first as its primary. `start` gets each server's
/// name and the flags that it needs.
pub fn start(start: impl Fn(&str, &[&str]) -> Server) -> Vec<Server> {
    let addresses = [(); 3].map(|()| format!("127.0.0.1:{}", ports::free()));
    let mut members = Vec::new();
    for (at, address) in addresses.iter().enumerate() {
        let flags = [
            "--plugin-load-add=group_replication.so",
            "--performance-schema=ON",
            "--report-host=127.0.0.1",
            "--group-replication-start-on-boot=OFF",
            &format!("--group-replication-group-name={NAME}"),
            &format!("--group-replication-local-address={address}"),
            &format!("--group-replication-group-seeds={}", addresses.join(",")),
            "--group-replication-ip-allowlist=127.0.0.1/32",
            "--group-replication-recovery-get-public-key=ON",
            "--loose-group-replication-communication-stack=XCOM",
        ];
        members.push(start(&format!("member{at}"), &flags));
    }
    members[0].run(&["SET GLOBAL group_replication_bootstrap_group = ON"]);
    join(&members[0]);
    members[0].run(&["SET GLOBAL group_replication_bootstrap_group = OFF"]);
    members[1..].iter().for_each(join);
    members
}

/// Starts group replication on a member, and waits until it is online.
pub fn join(member: &Server) {
    member.run(&[&format!(
        "START GROUP_REPLICATION USER = '{REPL}', PASSWORD = '{REPL}'"
    )]);
    let state = "SELECT MEMBER_STATE FROM performance_schema.replication_group_members \
                 WHERE MEMBER_ID = @@server_uuid";
    wait::until("the member is online", || {
        member
            .row::<String>(state)
            .filter(|state| state == "ONLINE")
    });
}
