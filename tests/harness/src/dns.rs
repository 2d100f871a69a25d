//! Runs a real local DNS server that does not forward queries.

use std::process::Command;

use crate::process::Process;
use crate::scratch::Scratch;
use crate::{binaries, tools};

/// Starts dnsmasq on a port, with SRV records for one name. Each record is a port on `localhost`
/// and its priority.
pub fn serve(scratch: &Scratch, port: u16, name: &str, records: &[(u16, u16)]) -> Process {
    tools::require("dnsmasq");
    let mut command = Command::new(binaries::system("dnsmasq"));
    command.args([
        "--no-daemon",
        "--conf-file=/dev/null",
        "--no-resolv",
        "--no-hosts",
        "--local=/test/",
    ]);
    command.args([
        "--bind-interfaces",
        "--listen-address=127.0.0.1",
        &format!("--port={port}"),
    ]);
    for (port, priority) in records {
        command.arg(format!("--srv-host={name},localhost,{port},{priority}"));
    }
    Process::start("dnsmasq", command, &scratch.path().join("dnsmasq.log"))
}
