//! Binds the ports that a node listens on.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use kingbus_base::invalid::InvalidValue;
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::os::TcpListener;

/// How long to wait for another process to release a port, and the retry interval.
const BIND_TIMEOUT: Duration = Duration::from_secs(2);
const BIND_PAUSE: Duration = Duration::from_millis(20);

/// Binds a listener, retrying briefly because the kernel may still be cleaning up a killed process.
pub async fn bind(key: &str, address: &str) -> Result<TcpListener, InvalidValue> {
    let began = Instant::now();
    loop {
        match TcpListener::bind(address).await {
            Ok(listener) => {
                if let Ok(to) = listener.local_addr()
                    && resolves_to_loopback(address, to)
                {
                    warn!(
                        "{key} = {address} resolves to the loopback address {to}, which other hosts cannot \
                         reach. Set {key} to 0.0.0.0:{} or to a routable address",
                        to.port()
                    );
                }
                return Ok(listener);
            }
            Err(error)
                if error.kind() == ErrorKind::AddrInUse && began.elapsed() < BIND_TIMEOUT =>
            {
                sleep(BIND_PAUSE).await;
            }
            Err(error) => {
                return Err(InvalidValue::new(format!(
                    "{key} = {address}: cannot listen: {error}. Choose a free port on an address of this host"
                )));
            }
        }
    }
}

/// Whether a host name resolved to loopback, as many systems' own names do in /etc/hosts.
fn resolves_to_loopback(address: &str, to: SocketAddr) -> bool {
    let is_name = address.parse::<SocketAddr>().is_err() && !address.starts_with("localhost:");
    is_name && to.ip().is_loopback()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_mean_this_machine_alone_are_noticed() {
        let hidden =
            |address, to: &str| resolves_to_loopback(address, to.parse().expect("an address"));
        assert!(hidden("db1:7307", "127.0.1.1:7307"));
        assert!(!hidden("db1:7307", "10.0.0.1:7307"));
        // An explicit loopback address is intentional.
        assert!(!hidden("127.0.0.1:7307", "127.0.0.1:7307"));
        assert!(!hidden("localhost:7307", "127.0.0.1:7307"));
    }
}
