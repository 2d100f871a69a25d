//! Handles the MySQL servers: the source and the candidates, which the file does not tell apart, and the
//! query server.

use std::collections::BTreeMap;

use kingbus_base::invalid::InvalidValue;
use kingbus_base::sealed::Sealed;
use kingbus_log::state::catalog::{Catalog, SemiSync, SourceDefinition};
use kingbus_log::state::cdc::QueryServer;
use kingbus_log::state::failover_state::{Candidate, Server};
use kingbus_protocol::encryption::{PublicKey, SslMode};
use kingbus_source::settings::NamedSettings;
use serde_json::json;

use super::{Edit, ROLE, Resolved, missing_secret, values};
use crate::{Kind, Secrets, Section, State, Step, Values};

/// The priority of a server that has none. A source that is not a candidate gets it when it is replaced, so
/// its section stays the same.
const LAST: u32 = u32::MAX;

/// The value of a query server's `server` that means the current source.
const SOURCE: &str = "source";

const MYSQL_PORT: u16 = 3306;

pub(super) fn stored(state: &State<'_>) -> BTreeMap<Section, Values> {
    let State {
        catalog, secrets, ..
    } = *state;
    let failover = &catalog.failover_state;
    let candidates = failover.candidates.iter().map(|one| &one.definition);
    let mut all = BTreeMap::new();
    // The source's own definition replaces the one that it has as a candidate.
    for definition in candidates.chain(&catalog.source) {
        let server = definition.server();
        let candidate = failover.candidate(&server);
        // The SRV name that lists it has the section.
        if candidate.is_some_and(|one| one.named_by.is_some()) {
            continue;
        }
        let priority = candidate.map_or(LAST, |one| one.priority);
        let section = Section::named(Kind::Server, server.to_string());
        all.insert(section, describe_server(definition, priority, secrets));
    }
    if let Some(server) = &catalog.cdc.query_server {
        let keys = describe_query_server(server, secrets);
        all.insert(Section::of(Kind::QueryServer), keys);
    }
    all
}

/// Returns what is stored for the server with this section name.
pub(super) fn definition<'a>(catalog: &'a Catalog, name: &str) -> Option<&'a SourceDefinition> {
    let mut all = catalog.definitions();
    all.find(|definition| definition.server().to_string() == name)
}

pub(super) fn resolve(edit: &Edit<'_>) -> Result<Resolved, InvalidValue> {
    let State {
        catalog, secrets, ..
    } = *edit.state;
    let old = definition(catalog, &edit.section.name).filter(|_| edit.stored.is_some());
    let server = old.map_or_else(|| parse_server(&edit.section.name), |old| Ok(old.server()))?;
    let new = connection(edit, server.clone(), old)?;
    let candidate = Candidate {
        definition: new.clone(),
        priority: edit.get("priority")?.unwrap_or(LAST),
        named_by: None,
    };
    let mut keys = describe_server(&new, candidate.priority, secrets);
    let source = catalog.source.as_ref().filter(|one| one.server() == server);
    let listed = catalog.failover_state.candidate(&server);
    let is_reprioritized = listed.map_or(LAST, |one| one.priority) != candidate.priority
        || listed.is_some_and(|one| one.named_by.is_some());
    let blocks_commits =
        source.is_some_and(|source| source.semi_sync.is_on()) && !new.semi_sync.is_on();

    let mut as_source = new.clone();
    let is_undecided = source.is_none_or(SourceDefinition::defers_to_standby);
    if new.semi_sync.is_on() && is_undecided && !edit.given.contains_key("semi_sync") {
        as_source.semi_sync = SemiSync::UnlessStandby;
    }

    let mut steps = Vec::new();
    if edit.is_first_source {
        if server.is_service() {
            return Err(InvalidValue::new(
                "--source needs a server, not an SRV name",
            ));
        }
        keys.insert(ROLE.to_owned(), SOURCE.into());
        steps.push(Step::SetSource(as_source));
    } else if source.is_some_and(|source| *source != as_source) {
        steps.push(Step::UpdateSource(as_source));
    }
    if source.is_none() && !edit.is_first_source && old != Some(&new) {
        steps.push(Step::SetCandidate(candidate));
    } else if is_reprioritized {
        steps.push(Step::SetPriority(candidate));
    }
    Ok(Resolved::new(keys, steps).warn_if(
        blocks_commits,
        "this is the source. If semi-sync is enabled on it, its commits will block",
    ))
}

pub(super) fn resolve_query_server(edit: &Edit<'_>) -> Result<Resolved, InvalidValue> {
    let State {
        catalog, secrets, ..
    } = *edit.state;
    let name: String = edit.require("server")?;
    if !edit.is_unchanged("server") && !edit.given.contains_key("password") {
        let reason = "A stored password is never sent to another server";
        return Err(missing_secret("password", reason));
    }
    let stored = catalog.cdc.query_server.as_ref();
    let new = if name == SOURCE {
        let is_own = |key: &&String| !["server", "user", "password"].contains(&key.as_str());
        if let Some(key) = edit.given.keys().find(is_own) {
            return Err(InvalidValue::of(
                key,
                "does not apply to server = \"source\"",
            ));
        }
        let old = stored.map(|server| match server {
            QueryServer::Fixed(definition) => &definition.password,
            QueryServer::Source { password, .. } => password,
        });
        QueryServer::Source {
            user: edit.require("user")?,
            password: password(edit, old)?,
        }
    } else {
        let old = match stored {
            Some(QueryServer::Fixed(definition)) => Some(&**definition),
            Some(QueryServer::Source { .. }) | None => None,
        };
        QueryServer::Fixed(Box::new(connection(edit, parse_server(&name)?, old)?))
    };
    let keys = describe_query_server(&new, secrets);
    Ok(Resolved::new(keys, vec![Step::SetQueryServer(Some(new))]))
}

/// Builds a server's definition from the merged keys alone.
fn connection(
    edit: &Edit<'_>,
    server: Server,
    old: Option<&SourceDefinition>,
) -> Result<SourceDefinition, InvalidValue> {
    let ssl_mode = edit.get::<String>("ssl_mode")?;
    let ssl_mode = ssl_mode.map(|text| text.parse::<SslMode>()).transpose();
    let mut ssl_mode = ssl_mode.map_err(|error| InvalidValue::of("ssl_mode", error))?;
    // As on the command line, a CA turns on verification.
    if !edit.given.contains_key("ssl_mode") && !edit.is_unchanged("ssl_ca") {
        let has_ca = edit.get::<String>("ssl_ca")?.is_some();
        ssl_mode = ssl_mode.max(has_ca.then_some(SslMode::VerifyCa));
    }
    let ssl_cert: Option<String> = edit.get("ssl_cert")?;
    let ssl_key = seal(
        edit,
        "ssl_key",
        old.and_then(|old| old.encryption.key.as_ref()),
    )?;
    let named = NamedSettings {
        server: Some(server),
        resets: true,
        user: Some(edit.require("user")?),
        password: Some(password(edit, old.map(|old| &old.password))?),
        start: old.map(|old| old.start.clone()),
        // Pruning the key does not ask for acknowledgements.
        semi_sync: edit
            .get("semi_sync")?
            .or(old.map(|old| old.semi_sync.is_on())),
        compression_algorithms: edit.get("compression_algorithms")?,
        zstd_compression_level: edit.get("zstd_compression_level")?,
        ssl_mode,
        ssl_ca: edit.get("ssl_ca")?,
        // The stored key goes with its certificate.
        ssl_key: ssl_key.filter(|_| ssl_cert.is_some() || edit.given.contains_key("ssl_key")),
        ssl_cert,
        public_key: edit.get("public_key")?,
        get_public_key: edit.get("get_public_key")?,
    };
    named
        .merge(None)
        .map_err(|(key, text)| InvalidValue::of(key, text))
}

fn password(edit: &Edit<'_>, old: Option<&Sealed>) -> Result<Sealed, InvalidValue> {
    seal(edit, "password", old)?.ok_or_else(|| missing_secret("password", "None is stored"))
}

/// Encrypts a secret. An unchanged one keeps its ciphertext, so that its definition compares equal.
fn seal(edit: &Edit<'_>, key: &str, old: Option<&Sealed>) -> Result<Option<Sealed>, InvalidValue> {
    if edit.is_unchanged(key) && old.is_some() {
        return Ok(old.cloned());
    }
    let text = edit.get::<String>(key)?;
    Ok(text.map(|text| edit.state.secrets.seal(&text)))
}

/// Parses a name as [`Server`] displays it.
fn parse_server(name: &str) -> Result<Server, InvalidValue> {
    let (host, port) = match name.rsplit_once(':') {
        Some((host, port)) => (host, port.parse().ok()),
        None => (name, Some(MYSQL_PORT)),
    };
    let server = port.map(|port| Server {
        host: host.to_owned(),
        port,
    });
    server
        .filter(|server| server.to_string() == name)
        .ok_or_else(|| InvalidValue::new("the server must be given as HOST:PORT"))
}

fn describe_server(server: &SourceDefinition, priority: u32, secrets: &dyn Secrets) -> Values {
    let mut keys = describe_connection(server, secrets);
    keys.extend(values(json!({
        "priority": Some(priority).filter(|priority| *priority != LAST),
        "semi_sync": server.semi_sync.is_on(),
        "compression_algorithms": server.compression.algorithms.to_string(),
        "zstd_compression_level": server.compression.zstd_level,
    })));
    keys
}

fn describe_query_server(server: &QueryServer, secrets: &dyn Secrets) -> Values {
    match server {
        QueryServer::Fixed(definition) => {
            let mut keys = describe_connection(definition, secrets);
            keys.insert("server".to_owned(), definition.server().to_string().into());
            keys
        }
        QueryServer::Source { user, password } => {
            let mut keys = values(json!({ "server": SOURCE, "user": user }));
            keys.insert("password".to_owned(), secrets.open(password).into());
            keys
        }
    }
}

fn describe_connection(server: &SourceDefinition, secrets: &dyn Secrets) -> Values {
    let tls = &server.encryption;
    let mut keys = values(json!({
        "user": server.user,
        "ssl_mode": tls.mode.to_string(),
        "ssl_ca": tls.ca,
        "ssl_cert": tls.certificate,
        "get_public_key": tls.public_key == PublicKey::Fetched,
    }));
    if let PublicKey::Given(key) = &tls.public_key {
        keys.insert("public_key".to_owned(), key.as_str().into());
    }
    keys.insert("password".to_owned(), secrets.open(&server.password).into());
    if let Some(key) = &tls.key {
        keys.insert("ssl_key".to_owned(), secrets.open(key).into());
    }
    keys
}
