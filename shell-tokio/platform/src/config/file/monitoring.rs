//! Parses the settings for monitoring tools: the read-only token, and the address that a node
//! reports to its source.

use std::path::PathBuf;

use super::ConfigReader;
use crate::config::{Admin, ConfigError};
use crate::secret::Secret;

/// MySQL before 8.0.17 rejects a replica that registers with a longer host name.
const REPORT_HOST_BYTES_MAX: usize = 60;

impl ConfigReader<'_> {
    /// Reads `admin.monitor_token`. `admin` holds the other settings of the admin port.
    pub(super) fn monitor_token(
        &self,
        token: Option<String>,
        file: Option<PathBuf>,
        admin: &Admin,
    ) -> Result<Option<Secret>, ConfigError> {
        let key = "admin.monitor_token";
        let token = self.secret(key, token, file, "KINGBUS_MONITOR_TOKEN")?;
        let token = token.map(|token| token.meant);
        let Some(token) = token.filter(|token| !token.reveal().is_empty()) else {
            return Ok(None);
        };
        if admin.token.is_none() && admin.token_file_missing.is_none() {
            let text = "has no effect without an admin token, because every request is then allowed. Set \
                        admin.token or admin.token_file";
            return Err(self.error(key, text));
        }
        let readers = admin.readers.iter().map(|reader| &reader.token);
        if readers.chain(&admin.token).any(|other| *other == token) {
            let text = "must differ from admin.token and from the readers' tokens. Generate one with \
                        `openssl rand -hex 32`";
            return Err(self.error(key, text));
        }
        Ok(Some(token))
    }

    /// Reads `replicas.report_host`.
    pub(super) fn report_host(&self, host: Option<String>) -> Result<Option<String>, ConfigError> {
        let host = host.or_else(|| (self.env)("KINGBUS_REPORT_HOST"));
        let Some(host) = host
            .as_deref()
            .map(str::trim)
            .filter(|host| !host.is_empty())
        else {
            return Ok(None);
        };
        let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        let is_host = host.bytes().all(is_name) || host.parse::<std::net::Ipv6Addr>().is_ok();
        if !is_host || host.len() > REPORT_HOST_BYTES_MAX {
            let text = format!(
                "must be a host name of at most {REPORT_HOST_BYTES_MAX} characters or an IP address, \
                 without a port. Set the port with replicas.report_port"
            );
            return Err(self.error("replicas.report_host", text));
        }
        Ok(Some(host.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use crate::config::Config;

    /// Parses a configuration that ends with these lines of `[replicas]`.
    fn parse(lines: &str) -> Result<Config, String> {
        let text =
            format!("data = '/d'\n[replicas]\nlisten = 'a:1'\nuser = 'u'\npassword = 'p'\n{lines}");
        Config::parse(Path::new("k.toml"), &text, &|_| None).map_err(|error| error.to_string())
    }

    #[test]
    fn monitor_token_needs_a_different_admin_token() {
        let reader = "token = 'a'\nreaders = [{ name = 'r', token = 'm', tables = 'd.*' }]";
        for (others, part) in [
            ("", "no effect"),
            ("token = 'm'", "must differ"),
            (reader, "must differ"),
        ] {
            let error =
                parse(&format!("[admin]\nmonitor_token = 'm'\n{others}")).expect_err(others);
            assert!(error.contains(part), "{error}");
        }
    }

    #[test]
    fn report_host_is_one_that_every_source_accepts() {
        for host in ["kb-1.example.com", "10.0.0.1", "fd00::1"] {
            let config = parse(&format!("report_host = '{host}'")).expect(host);
            assert_eq!(config.replicas.report_host.as_deref(), Some(host));
        }
        for host in ["kb-1:3307", "a b", &"a".repeat(61)] {
            let error = parse(&format!("report_host = '{host}'")).expect_err(host);
            assert!(error.contains("replicas.report_host"), "{error}");
        }
    }
}
