//! Builds a [`Config`] from the TOML file: resolves secrets, validates values and suggests fixes.

mod client_memory;
mod cluster;
mod mistakes;
mod monitoring;
mod quantities;
mod readers;

use std::cell::RefCell;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};

use kingbus_core::binlog::gtid::Uuid;
use kingbus_core::failover::{HookOptions, LoginRules};
use kingbus_core::node::config::{
    AmbiguousKeys, NodeOptions, REPLICA_PASSWORD_BYTES_MAX, SEGMENT_BYTES_DEFAULT,
};
use kingbus_core::node::members::rejoin::REJOIN_STEP;
use kingbus_core::protocol::compression::{Algorithms, CompressionSettings};

use super::sections::{
    AdminSection, File, IdentitySection, OperatorSection, ReplicasSection, SourceSection,
};
use super::{
    ADMIN_DEFAULT, Admin, CONNECTIONS_MAX_DEFAULT, Cluster, Config, ConfigError, Identity,
    Replicas, Source, archive, hooks, log, parse_start, user_input,
};
use crate::secret::{SECRET_BYTES_MIN, Secret};
use crate::tls;

const SEGMENT_MIB_RANGE: std::ops::RangeInclusive<u64> = 8..=4096;
/// The password in `kingbus.example.toml`.
const EXAMPLE: &str = "change me";

/// The context for reading one configuration file.
struct ConfigReader<'a> {
    file: &'a Path,
    env: &'a dyn Fn(&str) -> Option<String>,
    /// Validity periods of the certificates read so far.
    certificates: RefCell<Vec<tls::Validity>>,
}

/// A secret as read from the configuration, a file or the environment.
struct Given {
    meant: Secret,
    /// As version 0.1 read it: including a variable's trailing newline and any byte order mark.
    literal: Secret,
}

pub(super) fn parse(
    path: &Path,
    text: &str,
    env: &dyn Fn(&str) -> Option<String>,
) -> Result<Config, ConfigError> {
    let at = ConfigReader {
        file: path,
        env,
        certificates: RefCell::default(),
    };
    let file: File = toml::from_str(text).map_err(|error| at.unreadable(text, &error))?;
    let quantities = at.quantities(&file)?;
    let rejoins = file.cluster.as_ref().is_some_and(|cluster| cluster.rejoin);
    let cluster = file
        .cluster
        .map(|section| at.cluster(section))
        .transpose()?;
    let identity = at.identity(file.identity, cluster.as_ref())?;
    let hooks = hooks::read(file.hooks).map_err(|(key, text)| at.error(key, text))?;
    let serves_alone = file.replicas.serve_without_leader;
    let replicas = at.replicas(file.replicas)?;
    let has_long_password = replicas.password.reveal().len() > REPLICA_PASSWORD_BYTES_MAX;
    if has_long_password {
        tracing::warn!(
            "replicas.password is longer than {REPLICA_PASSWORD_BYTES_MAX} bytes, so MySQL replicas and \
             failover candidates cannot use it (error 3056)"
        );
    }
    let options = NodeOptions {
        logins: LoginRules {
            has_long_password,
            requires_tls: replicas.requires_tls,
            requires_certificate: replicas.requires_certificate,
        },
        hooks: HookOptions {
            promotes: hooks.promote,
            fences: hooks.fence,
        },
        serves_alone,
        learner_bytes_s: quantities.learner_bytes_s,
        scrub_s: quantities.scrub_s,
        ambiguous: AmbiguousKeys::matching(|key| {
            quantities.ambiguous.iter().any(|one| one.key == key)
        }),
        rejoins,
        rejoin_step: REJOIN_STEP,
        has_archive: file.archive.is_some(),
        requires_archive: file
            .archive
            .as_ref()
            .is_some_and(|archive| archive.required),
    };
    let segment_mib = file.segment_mib.unwrap_or(SEGMENT_BYTES_DEFAULT >> 20);
    if !SEGMENT_MIB_RANGE.contains(&segment_mib) {
        return Err(at.error("segment_mib", "must be 8 to 4096; the default is 256"));
    }
    Ok(Config {
        file: path.to_owned(),
        data: at.path("data", &file.data)?,
        segment_bytes: segment_mib << 20,
        client_memory_bytes: at.client_memory(file.client_memory)?,
        limits: quantities.limits,
        ambiguous: quantities.ambiguous,
        options,
        replicas,
        admin: at.admin(file.admin)?,
        identity,
        source: file.source.map(|section| at.source(section)).transpose()?,
        cluster,
        log: log::read(file.log).map_err(|(key, text)| at.error(key, text))?,
        name_servers: user_input::name_servers(&file.name_servers)
            .map_err(|text| at.error("name_servers", &text))?,
        hooks,
        archive: (file.archive.map(archive::read).transpose())
            .map_err(|(key, text)| at.error(key, text))?,
        certificates: at.certificates.into_inner(),
        record: None,
        stream: None,
    })
}

/// Whether `text` has the form `HOST:PORT`.
pub fn is_address(text: &str) -> bool {
    let parts = text.rsplit_once(':');
    parts.is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
}

impl ConfigReader<'_> {
    fn error(&self, key: &str, text: impl Into<String>) -> ConfigError {
        ConfigError {
            file: self.file.to_owned(),
            key: key.to_owned(),
            text: text.into(),
        }
    }

    /// Reports a TOML error without quoting the surrounding lines, which may contain a password.
    fn unreadable(&self, text: &str, error: &toml::de::Error) -> ConfigError {
        let before = error.span().and_then(|span| text.get(..span.start));
        let line = before.map_or(1, |before| 1 + before.matches('\n').count());
        let copied = text
            .lines()
            .nth(line - 1)
            .filter(|line| line.contains(user_input::TYPOGRAPHIC));
        let copied = copied.map_or("", |_| {
            " (the line contains typographic quotes or spaces, probably from copy and paste; retype them)"
        });
        let is_key = |key: &&str| key.bytes().all(|b| b.is_ascii_lowercase() || b == b'_');
        let key = text
            .lines()
            .nth(line - 1)
            .and_then(|line| line.split_once('='));
        let key = key.map(|(key, _)| key.trim()).filter(is_key);
        let key = key.map_or(String::new(), |key| format!("{key}: "));
        let hint = text
            .lines()
            .nth(line - 1)
            .and_then(|line| mistakes::remedy(line, error.message()));
        let what = hint.map_or_else(|| user_input::without_value(error.message()), str::to_owned);
        self.error(
            "",
            format!("line {line}: {key}{what}{copied}; kingbus.example.toml shows every key"),
        )
    }

    fn path(&self, key: &str, path: &Path) -> Result<PathBuf, ConfigError> {
        let meant = user_input::path(path, (self.env)("HOME"));
        meant.map_err(|text| self.error(key, text))
    }

    /// Reads a secret from its value, its file or, if neither is set, the environment.
    fn secret(
        &self,
        key: &str,
        value: Option<String>,
        file: Option<PathBuf>,
        variable: &str,
    ) -> Result<Option<Given>, ConfigError> {
        let (meant, literal) = match (value, file) {
            (Some(_), Some(_)) => {
                return Err(self.error(
                    key,
                    format!("conflicts with {key}_file; set only one of them"),
                ));
            }
            (Some(value), None) => {
                self.warn_if_world_readable(key, self.file);
                (value.clone(), value)
            }
            (None, Some(file)) => {
                let key = format!("{key}_file");
                let file = self.path(&key, &file)?;
                let text = user_input::read(&file).map_err(|error| {
                    let file = file.display();
                    let text = format!("cannot read {file}: {error}");
                    self.error(&key, text)
                })?;
                self.warn_if_world_readable(&key, &file);
                let literal = std::fs::read_to_string(&file).unwrap_or_else(|_| text.clone());
                let literal = literal.trim_end_matches(['\r', '\n']).to_owned();
                (user_input::secret(&text).to_owned(), literal)
            }
            (None, None) => match (self.env)(variable) {
                Some(text) => (user_input::secret(&text).to_owned(), text),
                None => return Ok(None),
            },
        };
        if meant == EXAMPLE {
            tracing::warn!("{key} still has the value from the example configuration. Change it");
        }
        if meant.trim() != meant {
            tracing::warn!(
                "{key} has leading or trailing whitespace, which is treated as part of the value"
            );
        }
        Ok(Some(Given {
            meant: Secret::new(meant),
            literal: Secret::new(literal),
        }))
    }

    /// Warns if a secret is world-readable, which is rarely intended.
    fn warn_if_world_readable(&self, key: &str, file: &Path) {
        if user_input::is_world_readable(file) {
            let file = file.display();
            tracing::warn!("{key}: {file} is world-readable. Run chmod o-rwx {file}");
        }
    }

    fn needed(
        &self,
        key: &str,
        value: Option<String>,
        file: Option<PathBuf>,
        variable: &str,
    ) -> Result<Given, ConfigError> {
        self.secret(key, value, file, variable)?.ok_or_else(|| {
            self.error(
                key,
                format!("missing: set it, {key}_file, or the environment variable {variable}"),
            )
        })
    }

    /// Validates `HOST:PORT`. Names are resolved when they are used.
    fn address(&self, key: &str, text: &str) -> Result<String, ConfigError> {
        match is_address(text) {
            true => Ok(text.to_owned()),
            false => Err(self.error(
                key,
                format!("`{text}` is not HOST:PORT, such as 0.0.0.0:3307"),
            )),
        }
    }

    fn name(&self, key: &str, text: String) -> Result<String, ConfigError> {
        if text.trim().is_empty() {
            Err(self.error(key, "must not be empty"))
        } else {
            Ok(text)
        }
    }

    fn replicas(&self, section: ReplicasSection) -> Result<Replicas, ConfigError> {
        let connections_max = section.connections_max.unwrap_or(CONNECTIONS_MAX_DEFAULT);
        if connections_max == 0 {
            return Err(self.error("replicas.connections_max", "must be at least 1"));
        }
        let password = self.needed(
            "replicas.password",
            section.password,
            section.password_file,
            "KINGBUS_REPLICAS_PASSWORD",
        )?;
        let password = password.meant;
        if password.reveal().is_empty() {
            let text = "must not be empty, because anyone could then read the binlog";
            return Err(self.error("replicas.password", text));
        }
        let client_authorities = self.pem("replicas.ssl_ca", section.ssl_ca.as_deref())?;
        match &client_authorities {
            Some(text) => tls::check_authorities(text),
            None if section.require_x509 => {
                Err("missing: require_x509 needs a CA to verify client certificates".to_owned())
            }
            None => Ok(()),
        }
        .map_err(|text| self.error("replicas.ssl_ca", text))?;
        Ok(Replicas {
            listen: self.address("replicas.listen", &section.listen)?,
            report_host: self.report_host(section.report_host)?,
            report_port: section.report_port.filter(|port| *port != 0),
            operator: match section.operator {
                Some(operator) => Some(self.operator(operator, &section.user)?),
                None => None,
            },
            user: self.name("replicas.user", section.user)?,
            password,
            connections_max,
            compression: match section.compression_algorithms {
                Some(text) => text
                    .parse()
                    .map_err(|text: String| self.error("replicas.compression_algorithms", text))?,
                None => Algorithms::all(),
            },
            certificate: self.certificate("replicas", section.ssl_cert, section.ssl_key)?,
            client_authorities,
            requires_tls: section.require_tls,
            requires_certificate: section.require_x509,
            all_streams: section.all_streams.unwrap_or(true),
        })
    }

    /// Reads a port's certificate and private key, if configured.
    fn certificate(
        &self,
        section: &str,
        certificate: Option<PathBuf>,
        key: Option<PathBuf>,
    ) -> Result<Option<(String, Secret)>, ConfigError> {
        let names = ["ssl_cert", "ssl_key"].map(|name| format!("{section}.{name}"));
        let (certificate, key) = match (certificate, key) {
            (None, None) => return Ok(None),
            (Some(certificate), Some(key)) => (certificate, key),
            (certificate, _) => {
                let missing = &names[usize::from(certificate.is_some())];
                let text = "missing: a certificate and its private key must be set together";
                return Err(self.error(missing, text));
            }
        };
        let read = |name, file| Ok(self.pem(name, Some(file))?.expect("it is given"));
        let pem = read(&names[0], &certificate)?;
        let private = Secret::new(read(&names[1], &key)?);
        if let Err((name, text)) = tls::acceptor(&pem, &private, None) {
            let file = if name == "ssl_key" { key } else { certificate };
            let text = format!("{} {text}", file.display());
            return Err(self.error(&format!("{section}.{name}"), text));
        }
        Ok(Some((pem, private)))
    }

    /// Reads a PEM file and records the validity of its certificates.
    fn pem(&self, key: &str, file: Option<&Path>) -> Result<Option<String>, ConfigError> {
        let Some(file) = file else { return Ok(None) };
        let file = self.path(key, file)?;
        let text = user_input::read(&file);
        let wrong = |error| self.error(key, format!("cannot read {}: {error}", file.display()));
        let text = text.map_err(wrong)?;
        let good = tls::Validity::of_file(key, &file, &text);
        self.certificates.borrow_mut().extend(good);
        Ok(Some(text))
    }

    /// Reads the administrative account of the MySQL port.
    fn operator(
        &self,
        section: OperatorSection,
        replicas: &str,
    ) -> Result<(String, Secret), ConfigError> {
        let user = self.name("replicas.operator.user", section.user)?;
        if user == replicas {
            let text = "must differ from replicas.user";
            return Err(self.error("replicas.operator.user", text));
        }
        let password = self.needed(
            "replicas.operator.password",
            section.password,
            section.password_file,
            "KINGBUS_OPERATOR_PASSWORD",
        )?;
        let password = password.meant;
        if password.reveal().is_empty() {
            let text = "must not be empty, because anyone could then purge the binlog";
            return Err(self.error("replicas.operator.password", text));
        }
        Ok((user, password))
    }

    fn admin(&self, section: AdminSection) -> Result<Admin, ConfigError> {
        let key = "admin.listen";
        let text = section.listen.unwrap_or_else(|| ADMIN_DEFAULT.to_owned());
        let text = self.address(key, &text)?;
        let found = text
            .to_socket_addrs()
            .ok()
            .and_then(|mut found| found.next());
        let listen: SocketAddr = found.ok_or_else(|| {
            self.error(
                key,
                format!("`{text}` does not resolve to an address. Use an IP address"),
            )
        })?;
        let file = section.token_file;
        let file = file.map(|file| self.path("admin.token_file", &file));
        let file = file.transpose()?;
        let is_missing = |file: &PathBuf| {
            let found = std::fs::metadata(file);
            found.is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound)
        };
        let missing = file.clone().filter(is_missing);
        let missing = missing.filter(|_| section.token.is_none());
        let token = match missing {
            Some(_) => None,
            None => self.secret("admin.token", section.token, file, "KINGBUS_ADMIN_TOKEN")?,
        };
        let token = token.map(|token| token.meant);
        let token = token.filter(|token| !token.reveal().is_empty());
        if token.is_none() && missing.is_none() && !listen.ip().is_loopback() {
            return Err(self.error(
                "admin.token",
                format!(
                    "missing, but admin.listen = {text} is reachable from other hosts. Set admin.token or \
                     admin.token_file, or listen on 127.0.0.1"
                ),
            ));
        }
        if token.is_none() && missing.is_none() && !section.readers.is_empty() {
            let text = "has no effect without an admin token, because anyone can then read all tables. Set \
                 admin.token or admin.token_file";
            return Err(self.error("admin.readers", text));
        }
        let mut admin = Admin {
            readers: self.readers(section.readers, token.as_ref())?,
            listen,
            token,
            token_file_missing: missing,
            monitor_token: None,
            certificate: self.certificate("admin", section.ssl_cert, section.ssl_key)?,
            requires_tls: section.require_tls,
            listen_08: self.listen_08(section.listen_08)?,
        };
        admin.monitor_token =
            self.monitor_token(section.monitor_token, section.monitor_token_file, &admin)?;
        Ok(admin)
    }

    /// Reads `admin.listen_08`, which must be a loopback address because kingbus 0.8 requests carry
    /// no token.
    fn listen_08(&self, text: Option<String>) -> Result<Option<SocketAddr>, ConfigError> {
        let Some(text) = text else { return Ok(None) };
        let key = "admin.listen_08";
        let found = self.address(key, &text)?.to_socket_addrs().ok();
        match found.and_then(|mut found| found.next()) {
            Some(listen) if listen.ip().is_loopback() => Ok(Some(listen)),
            Some(_) | None => Err(self.error(
                key,
                "must be a loopback address, such as 127.0.0.1:9595, because kingbus 0.8 clients do not \
                 authenticate",
            )),
        }
    }

    fn identity(
        &self,
        section: IdentitySection,
        cluster: Option<&Cluster>,
    ) -> Result<Identity, ConfigError> {
        if section.server_id == Some(0) {
            return Err(self.error("identity.server_id", "must be 1 to 4294967295"));
        }
        let server_uuid = section.server_uuid.map(|text| {
            text.parse::<Uuid>().map_err(|_| {
                let text =
                    format!("`{text}` is not a UUID. Omit the key, or generate one with uuidgen");
                self.error("identity.server_uuid", text)
            })
        });
        let key = "identity.secret";
        let secret = self.secret(
            key,
            section.secret,
            section.secret_file,
            "KINGBUS_IDENTITY_SECRET",
        )?;
        match &secret {
            Some(secret) if cluster.is_some_and(|cluster| cluster.secret != secret.meant) => {
                return Err(self.error(
                    key,
                    "differs from cluster.secret, which replaces it. Move it there",
                ));
            }
            Some(secret) if secret.meant.reveal().len() < SECRET_BYTES_MIN => {
                let text =
                    format!("shorter than {SECRET_BYTES_MIN} bytes. Use `openssl rand -hex 32`");
                return Err(self.error(key, text));
            }
            Some(_) | None => {}
        }
        Ok(Identity {
            secret: secret.map(|secret| secret.meant),
            server_id: section.server_id,
            server_uuid: server_uuid.transpose()?,
        })
    }

    fn source(&self, section: SourceSection) -> Result<Source, ConfigError> {
        if section.port == 0 {
            return Err(self.error("source.port", "must be 1 to 65535; the default is 3306"));
        }
        let start = parse_start(&section.start).map_err(|text| self.error("source.start", text))?;
        let host = self.name("source.host", section.host)?;
        let (host, port) = user_input::server(&host, section.port)
            .map_err(|text| self.error("source.host", text))?;
        let password = self.needed(
            "source.password",
            section.password,
            section.password_file,
            "KINGBUS_SOURCE_PASSWORD",
        )?;
        let algorithms = section.compression_algorithms.as_deref();
        let compression =
            CompressionSettings::of_settings(algorithms, section.zstd_compression_level)
                .map_err(|(key, text)| self.error(&format!("source.{key}"), text))?;
        let tls = tls::Given {
            mode: section.ssl_mode,
            ca: self.pem("source.ssl_ca", section.ssl_ca.as_deref())?,
            certificate: self.pem("source.ssl_cert", section.ssl_cert.as_deref())?,
            key: self
                .pem("source.ssl_key", section.ssl_key.as_deref())?
                .map(Secret::new),
            public_key: self.pem("source.public_key", section.public_key.as_deref())?,
            get_public_key: section.get_public_key,
        };
        tls.check()
            .map_err(|(key, text)| self.error(&format!("source.{key}"), text))?;
        Ok(Source {
            host,
            port,
            user: self.name("source.user", section.user)?,
            password: password.meant,
            start,
            semi_sync: section.semi_sync,
            compression,
            tls,
        })
    }
}
