//! Notifies the service manager (systemd, sd_notify(3)) of readiness, liveness, reloads and
//! shutdown.

use std::ffi::OsStr;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{env, io};

use kingbus_store::node::handle::NodeHandle;
use sd_notify::NotifyState;
use tokio::time::sleep;
use tracing::warn;

/// A notification that is not accepted within this time is dropped.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// The connection to the service manager, if there is one.
#[derive(Clone, Debug, Default)]
pub struct ServiceManager {
    socket: Option<SocketAddr>,
    /// The watchdog timeout, after which the service manager kills the process.
    watchdog_timeout: Option<Duration>,
}

impl ServiceManager {
    /// Reads `NOTIFY_SOCKET`, `WATCHDOG_USEC` and `WATCHDOG_PID`.
    pub fn from_environment() -> ServiceManager {
        let Some(name) = env::var_os("NOTIFY_SOCKET") else {
            return ServiceManager::default();
        };
        let socket = address(&name).map_err(|error| {
            warn!(
                "NOTIFY_SOCKET = {}: {error}. Service manager notifications are disabled",
                name.display()
            );
        });
        ServiceManager {
            socket: socket.ok(),
            watchdog_timeout: sd_notify::watchdog_enabled(),
        }
    }

    /// Reports that the node is listening, or has finished [`reloading`](Self::reloading).
    pub fn ready(&self) {
        self.tell(&[NotifyState::Ready]);
    }

    /// Reports that the configuration is being reloaded.
    pub fn reloading(&self) {
        let now = NotifyState::monotonic_usec_now().expect("there is a monotonic clock");
        self.tell(&[NotifyState::Reloading, now]);
    }

    /// Reports that the node is stopping.
    pub fn stopping(&self) {
        self.tell(&[NotifyState::Stopping]);
    }

    /// Pings the watchdog while the log is being opened, and then for as long as the node responds.
    pub async fn keep_alive(self, node: Arc<OnceLock<Arc<NodeHandle>>>) {
        let Some(watchdog_timeout) = self.watchdog_timeout else {
            return;
        };
        loop {
            let lives = match node.get() {
                Some(node) => node.status().await.is_some(),
                None => true,
            };
            if lives {
                self.tell(&[NotifyState::Watchdog]);
            } else {
                warn!("the node is not responding; skipping the watchdog notification");
            }
            sleep(watchdog_timeout / 3).await;
        }
    }

    /// Unlike `sd_notify::notify`, this supports abstract sockets and has a timeout.
    fn tell(&self, states: &[NotifyState<'_>]) {
        let Some(address) = &self.socket else {
            return;
        };
        let lines: Vec<String> = states.iter().map(ToString::to_string).collect();
        let state = lines.join("\n");
        let send = || {
            let socket = UnixDatagram::unbound()?;
            socket.set_write_timeout(Some(SEND_TIMEOUT))?;
            socket.send_to_addr(state.as_bytes(), address)
        };
        if let Err(error) = send() {
            warn!("cannot send {state:?} to the service manager: {error}");
        }
    }
}

/// Parses a socket path, or an abstract socket name after `@`.
fn address(name: &OsStr) -> io::Result<SocketAddr> {
    match name.as_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name),
        [b'/', ..] => SocketAddr::from_pathname(name),
        _ => Err(io::Error::other(
            "expected a path, or @ followed by an abstract socket name",
        )),
    }
}

#[cfg(test)]
mod tests {
    use kingbus_store::node::inbox;

    use super::*;

    /// Returns a service manager at this address, and the socket that receives its notifications.
    fn listens(name: &str) -> (ServiceManager, UnixDatagram) {
        let socket = address(OsStr::new(name)).expect("an address");
        let heard = UnixDatagram::bind_addr(&socket).expect("bound");
        heard
            .set_read_timeout(Some(Duration::from_secs(120)))
            .expect("set");
        let manager = ServiceManager {
            socket: Some(socket),
            watchdog_timeout: Some(Duration::from_millis(30)),
        };
        (manager, heard)
    }

    fn next(heard: &UnixDatagram) -> Option<String> {
        let mut bytes = [0; 100];
        let len = heard.recv(&mut bytes).ok()?;
        Some(String::from_utf8_lossy(&bytes[..len]).into_owned())
    }

    #[test]
    fn each_state_is_one_message_at_a_path_or_a_name() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("notify").display().to_string();
        for name in [path, format!("@kingbus-test-{}", std::process::id())] {
            let (manager, heard) = listens(&name);
            manager.ready();
            manager.reloading();
            manager.stopping();
            assert_eq!(next(&heard).as_deref(), Some("READY=1"), "{name}");
            let reloading = next(&heard).expect("a message");
            let since = reloading.strip_prefix("RELOADING=1\nMONOTONIC_USEC=");
            assert!(
                since.is_some_and(|us| us.parse::<u64>().is_ok()),
                "{reloading}"
            );
            assert_eq!(next(&heard).as_deref(), Some("STOPPING=1"));
        }
        assert!(address(OsStr::new("vsock:2:1")).is_err());
        // Without a service manager, this does nothing.
        ServiceManager::default().ready();
    }

    #[tokio::test]
    async fn a_process_lives_until_its_node_does_not_answer() {
        let (manager, heard) = listens(&format!("@kingbus-alive-{}", std::process::id()));
        let node = Arc::new(OnceLock::new());
        let alive = tokio::spawn(manager.keep_alive(node.clone()));
        let hear = || {
            let heard = heard.try_clone().expect("a socket");
            async {
                tokio::task::spawn_blocking(move || next(&heard))
                    .await
                    .expect("heard")
            }
        };
        for _ in 0..3 {
            assert_eq!(hear().await.as_deref(), Some("WATCHDOG=1"));
        }
        // A node that never reads its queue, so the pings stop.
        let (inbox, _answers, _inputs) = inbox::queues();
        node.set(Arc::new(NodeHandle::new(inbox)))
            .expect("one node");
        let silence = Some(Duration::from_millis(300));
        heard.set_read_timeout(silence).expect("set");
        while hear().await.is_some() {}
        alive.abort();
    }
}
