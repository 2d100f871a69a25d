//! Reads only the admin settings from a local node's configuration, for the command line. Other
//! files that the configuration refers to may be readable only by the node's user.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};

use kingbus_base::invalid::InvalidValue;
use serde::Deserialize;

use super::sections::AdminSection;
use super::user_input::without_value;
use super::{ADMIN_DEFAULT, user_input};
use crate::secret::Secret;

/// How to reach a node's admin port from the same machine.
#[derive(Debug)]
pub struct AdminEndpoint {
    pub address: SocketAddr,
    /// The token, if there is one, or the reason why it cannot be read.
    pub token: Result<Option<Secret>, InvalidValue>,
    /// Whether unencrypted requests are rejected.
    pub requires_tls: bool,
}

#[derive(Deserialize)]
struct File {
    #[serde(default)]
    admin: AdminSection,
}

impl AdminEndpoint {
    /// Parses only the `[admin]` section of a configuration.
    pub fn parse(text: &str) -> Result<AdminEndpoint, InvalidValue> {
        let read = toml::from_str(text);
        let File { admin } = read
            .map_err(|error: toml::de::Error| InvalidValue::new(without_value(error.message())))?;
        let listen = admin.listen.as_deref().unwrap_or(ADMIN_DEFAULT);
        let found = listen.to_socket_addrs().ok();
        let found = found.and_then(|mut found| found.next());
        let mut address = found
            .ok_or_else(|| InvalidValue::new("admin.listen does not resolve to an address"))?;
        match address.ip() {
            IpAddr::V4(ip) if ip.is_unspecified() => address.set_ip(Ipv4Addr::LOCALHOST.into()),
            IpAddr::V6(ip) if ip.is_unspecified() => address.set_ip(Ipv6Addr::LOCALHOST.into()),
            IpAddr::V4(_) | IpAddr::V6(_) => {}
        }
        let token = match (admin.token, admin.token_file) {
            (Some(token), _) => Ok(Some(token)),
            (None, None) => Ok(None),
            (None, Some(file)) => {
                user_input::path(&file, std::env::var("HOME").ok()).and_then(|file| {
                    let text = user_input::read(&file);
                    let wrong = |error| {
                        InvalidValue::new(format!("admin.token_file {}: {error}", file.display()))
                    };
                    text.map(Some).map_err(wrong)
                })
            }
        };
        let secret =
            |token: Option<String>| token.map(|text| Secret::new(user_input::secret(&text)));
        Ok(AdminEndpoint {
            address,
            token: token.map(secret),
            requires_tls: admin.require_tls,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_and_token_are_found_whatever_else_there_is() {
        let read = |text: &str| AdminEndpoint::parse(text).expect("read");
        let found = read("data = 1\n[admin]\nlisten = \"0.0.0.0:7\"\ntoken = \"t\"");
        assert_eq!(found.address.to_string(), "127.0.0.1:7");
        assert_eq!(found.token, Ok(Some(Secret::new("t"))));
        let found = read("");
        assert_eq!(found.address.to_string(), ADMIN_DEFAULT);
        assert_eq!(found.token, Ok(None));
        let found = read("[admin]\ntoken_file = \"/none\"\nrequire_tls = true");
        assert!(
            found.requires_tls
                && found
                    .token
                    .is_err_and(|error| error.to_string().contains("/none"))
        );
    }
}
