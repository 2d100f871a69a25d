//! Starts one broker for a whole test run.
//!
//! nextest runs each test in its own process, so the broker cannot be a child of one. The first test that
//! needs it starts a supervisor, which kills the broker and removes its data once nextest has exited.

use std::env;
use std::fs::{self, File};
use std::os::unix::process::{CommandExt, parent_id};
use std::process::{self, Command};

use super::run;
use super::server::{Ports, Server};

/// Takes the runner's process ID, the directory and the broker's command. It closes inherited files, such as
/// the lock of the build directory.
const SUPERVISOR: &str = r#"
for fd in {3..9}; do eval "exec $fd>&-"; done
{
  setpriv --pdeathsig=KILL "${@:3}" &
  broker=$!
  while kill -0 "$1" && kill -0 "$broker"; do sleep 0.2; done
  kill -KILL "$broker"
  wait
  touch "$2/exited"
  while kill -0 "$1"; do sleep 0.2; done
  [ -n "${KEEP+set}" ] || rm -rf "$2"
} >"$2/kafka.log" 2>&1 </dev/null &
"#;

pub(super) fn server() -> Server {
    let (runner, run_id) = match env::var("NEXTEST_RUN_ID") {
        Ok(run_id) => (parent_id(), run_id),
        Err(_) => (process::id(), process::id().to_string()),
    };
    let directory = env::temp_dir().join(format!("kingbus-shared-kafka-{run_id}"));
    fs::create_dir_all(&directory).expect("the broker's directory");
    let lock = File::create(directory.join("lock")).expect("a lock file");
    lock.lock().expect("the lock");

    let file = directory.join("ports");
    let is_first = !file.exists();
    let ports: [u16; 4] = match fs::read(&file) {
        Ok(json) => serde_json::from_slice(&json).expect("four ports"),
        Err(_) => [(); 4].map(|()| crate::ports::free()),
    };
    let server = Server {
        directory,
        ports: Ports::new(ports),
    };
    if is_first {
        // It is never restarted, so a short timeout would only fence it on a busy machine.
        server.format(
            0,
            &[server.ports],
            None,
            &["broker.session.timeout.ms=120000"],
        );
        let broker = server.command();
        run(Command::new("bash")
            .args(["-c", SUPERVISOR, "supervisor", &runner.to_string()])
            .arg(&server.directory)
            .arg(broker.get_program())
            .args(broker.get_args())
            .process_group(0));
        fs::write(file, format!("{ports:?}")).expect("the ports");
    }
    server.wait_started(1, || server.directory.join("exited").exists());
    server
}
