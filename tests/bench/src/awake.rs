//! Keeps the CPUs from sleeping between commits. A hypervisor reassigns an idle virtual CPU, which
//! then takes time to wake up and has cold caches.

use std::env::current_exe;
use std::hint::spin_loop;
use std::path::Path;
use std::process::Command;
use std::thread::available_parallelism;

use kingbus_harness::process::Process;

/// Spins until killed, leaving the resources that two hardware threads share almost entirely to the
/// other one.
pub(crate) fn stay_awake() -> ! {
    loop {
        spin_loop();
    }
}

/// One spinning process per CPU, which runs only when the CPU is otherwise idle (`SCHED_IDLE`,
/// sched(7)).
pub(crate) struct Awake {
    _idlers: Vec<Process>,
}

impl Awake {
    pub(crate) fn start() -> Awake {
        let processors = available_parallelism().expect("the system knows its processors");
        let program = current_exe().expect("this program is somewhere");
        let start = |_| {
            let mut command = Command::new("chrt");
            command
                .args(["--idle", "0"])
                .arg(&program)
                .arg("--stay-awake");
            Process::start("an idler", command, Path::new("/dev/null"))
        };
        Awake {
            _idlers: (0..processors.get()).map(start).collect(),
        }
    }
}
