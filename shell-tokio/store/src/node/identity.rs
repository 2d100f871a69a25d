//! Determines the identity that a node presents to replicas, the source and its peers. Unconfigured
//! values are derived from the cluster secret or, on a standalone node, generated at the first start.
//! Two clusters therefore never appear as one server, even if their configuration was copied.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use kingbus_base::types::StreamId;
use kingbus_binlog::gtid::Uuid;
use kingbus_platform::config::{Cluster, Config, ConfigError, token};
use kingbus_platform::os;
use kingbus_platform::secret::{Secret, mac};
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use crate::disk::data_dir::{Directory, StateFile};
use crate::disk::error::DiskError;

/// The `server_id` of a standalone node whose data was initialized by version 0.1.
const SERVER_ID_V0_1: u32 = 33_070;

/// Why a node's identity cannot be determined.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("{path}: {reason}")]
    Malformed { path: PathBuf, reason: String },
    #[error(
        "data = {data}: belongs to node {owner} with server_uuid {owner_uuid}, but the configuration \
         has node {node} with server_uuid {uuid}. Give each node its own data directory, and do not \
         change identity.server_uuid"
    )]
    OtherOwner {
        data: PathBuf,
        owner: u64,
        owner_uuid: Uuid,
        node: u64,
        uuid: Uuid,
    },
    #[error(
        "The secret of this data directory is missing: there is no {path} and no identity.secret. \
         Restore it. If it is lost, set identity.secret to a new one, and give the source's password \
         again with `kingbus source set`."
    )]
    SecretMissing { path: PathBuf },
    #[error("{path} is empty. Delete it.")]
    SecretEmpty { path: PathBuf },
}

/// A node's identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// `@@server_id`, the same on all nodes of a cluster.
    pub server_id: u32,
    /// `@@server_uuid`, the same on all nodes of a cluster.
    pub server_uuid: Uuid,
    /// The cluster secret, or a standalone node's own secret.
    pub secret: Secret,
    /// The previous secret, during a rotation.
    pub secret_before: Option<Secret>,
}

/// The content of `node.toml`, which records the owner of the data directory.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Owner {
    node: u64,
    server_uuid: Uuid,
    /// The default `server_id`. Absent in directories created by version 0.1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    server_id: Option<u32>,
    /// Whether a standalone node's secret is kept outside of the directory.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_external_secret: bool,
    /// False in a directory from before the admin token and the archive's key were required.
    #[serde(default)]
    requires_protection: bool,
}

impl Owner {
    fn store(&self, directory: &Directory) -> Result<(), DiskError> {
        let text = toml::to_string(self).expect("an owner can be written");
        directory.note("node.toml").keep(&text)
    }
}

impl Identity {
    /// Derives a stream's identity from the cluster's. Segments carry the UUID, so a stream never opens
    /// another one's files.
    pub fn of_stream(&self, id: StreamId) -> Identity {
        if id == StreamId::DEFAULT {
            return self.clone();
        }
        let made = mac(
            &self.server_uuid.0,
            &[b"kingbus stream", &id.0.to_le_bytes()],
        );
        let server_uuid = custom(*made.first_chunk().expect("32 bytes"));
        Identity {
            server_id: server_id(server_uuid),
            server_uuid,
            ..self.clone()
        }
    }

    /// Returns the ID of the node that a data directory belongs to, if it says so.
    pub fn node_of(directory: &Directory) -> Result<Option<u64>, DiskError> {
        let text = directory.note("node.toml").read()?;
        Ok(text.and_then(|text| Some(toml::from_str::<Owner>(&text).ok()?.node)))
    }

    /// Determines the identity and stores it in the directory on first start. Rejects a directory
    /// that belongs to another node or cluster.
    pub fn find(config: &Config, directory: &Directory) -> Result<Identity, IdentityError> {
        let mut owner = owner(config, directory)?;
        let (secret, secret_before) = match &config.cluster {
            None => standalone_secrets(config, directory, &mut owner)?,
            Some(cluster) if owner.server_id.is_some() => {
                (cluster.secret.clone(), cluster.secret_before.clone())
            }
            Some(cluster) => (literal_secret(cluster), cluster.secret_before.clone()),
        };
        let unless_configured = match (owner.server_id, &config.cluster) {
            (Some(server_id), _) => server_id,
            (None, Some(_)) => server_id(owner.server_uuid),
            (None, None) => SERVER_ID_V0_1,
        };
        Ok(Identity {
            server_id: config.identity.server_id.unwrap_or(unless_configured),
            server_uuid: owner.server_uuid,
            secret,
            secret_before,
        })
    }
}

/// Returns the server UUID in the data directory, if that can be read. The node may be running.
pub fn stored_uuid(config: &Config) -> Option<Uuid> {
    Some(stored_owner(config)?.server_uuid)
}

/// Refuses a configuration that leaves the admin port or a bucket unprotected. A node that has run with an
/// earlier release gets an alert instead.
pub fn check_protection(config: &Config) -> Result<(), ConfigError> {
    match config.options.protection.omissions().next() {
        Some(text) if stored_owner(config).is_none_or(|owner| owner.requires_protection) => {
            Err(ConfigError {
                file: config.file.clone(),
                key: String::new(),
                text: text.to_owned(),
            })
        }
        Some(_) | None => Ok(()),
    }
}

fn stored_owner(config: &Config) -> Option<Owner> {
    toml::from_str(&fs::read_to_string(config.data.join("node.toml")).ok()?).ok()
}

fn owner(config: &Config, directory: &Directory) -> Result<Owner, IdentityError> {
    let note = directory.note("node.toml");
    let (node, configured) = (config.node(), config.identity.server_uuid);
    let Some(text) = note.read()? else {
        let server_uuid = configured.unwrap_or_else(|| match &config.cluster {
            Some(cluster) => of_secret(&cluster.secret),
            None => custom(os::random()),
        });
        let owner = Owner {
            node,
            server_uuid,
            server_id: Some(server_id(server_uuid)),
            has_external_secret: false,
            requires_protection: true,
        };
        owner.store(directory)?;
        return Ok(owner);
    };
    let owner: Owner = toml::from_str(&text).map_err(|error| IdentityError::Malformed {
        path: note.path().to_path_buf(),
        reason: error.message().to_string(),
    })?;
    let wanted = (node, configured.unwrap_or(owner.server_uuid));
    if (owner.node, owner.server_uuid) != wanted {
        return Err(IdentityError::OtherOwner {
            data: directory.path().to_path_buf(),
            owner: owner.node,
            owner_uuid: owner.server_uuid,
            node: wanted.0,
            uuid: wanted.1,
        });
    }
    Ok(owner)
}

/// Returns a standalone node's secret, and the one that it replaces. The secret encrypts the source's
/// password, so a new one is kept out of the data directory wherever that is safe.
fn standalone_secrets(
    config: &Config,
    directory: &Directory,
    owner: &mut Owner,
) -> Result<(Secret, Option<Secret>), IdentityError> {
    let read = |file: &StateFile| {
        file.read()
            .map(|text| text.map(|text| Secret::new(text.trim_end())))
    };
    let (inside, beside) = (
        directory.note("secret"),
        StateFile(config.file.with_extension("secret")),
    );
    let (secret, before) = match (config.identity.secret.clone(), read(&inside)?) {
        (None, Some(secret)) => return Ok((secret, None)),
        (Some(secret), before) => (secret.clone(), before.filter(|before| *before != secret)),
        (None, None) if owner.has_external_secret => {
            let secret = read(&beside)?.ok_or_else(|| IdentityError::SecretMissing {
                path: beside.path().to_path_buf(),
            })?;
            (secret, None)
        }
        (None, None)
            if is_as_durable(&config.file, directory) && token::generate(beside.path()).is_ok() =>
        {
            info!(
                "this node's secret is in {}. Keep it with the configuration",
                beside.path().display()
            );
            let secret = read(&beside)?;
            (
                secret.ok_or_else(|| IdentityError::SecretEmpty {
                    path: beside.path().to_path_buf(),
                })?,
                None,
            )
        }
        (None, None) => {
            let secret = hex::encode(os::random::<[u8; 32]>());
            inside.keep(&secret)?;
            warn!(
                "a copy of the data directory can decrypt the source's password. Move {} elsewhere, and \
                 set identity.secret_file to it",
                inside.path().display()
            );
            return Ok((Secret::new(secret), None));
        }
    };
    if !std::mem::replace(&mut owner.has_external_secret, true) {
        owner.store(directory)?;
    }
    Ok((secret, before))
}

/// Whether a file next to the configuration lasts as long as the data. On another file system, such as
/// that of a container, it may be gone at the next start.
fn is_as_durable(config: &Path, directory: &Directory) -> bool {
    let device = |path: &Path| fs::metadata(path).ok().map(|found| found.dev());
    let parent = std::path::absolute(config)
        .ok()
        .and_then(|path| device(path.parent()?));
    parent.is_some() && [config, directory.path()].map(device) == [parent; 2]
}

/// Returns the secret as a cluster initialized by version 0.1 uses it.
fn literal_secret(cluster: &Cluster) -> Secret {
    if cluster.secret_literal != cluster.secret {
        warn!(
            "cluster.secret includes a newline or a byte order mark, and this cluster was initialized with \
             it. New nodes need the same bytes: end their secret with \\n"
        );
    }
    cluster.secret_literal.clone()
}

/// Derives a cluster's UUID from its secret.
fn of_secret(secret: &Secret) -> Uuid {
    let made = mac(secret.reveal().as_bytes(), &[b"kingbus server_uuid"]);
    custom(*made.first_chunk().expect("32 bytes"))
}

/// Builds a version 8 (custom) UUID from these bytes.
fn custom(mut bytes: [u8; 16]) -> Uuid {
    bytes[6] = bytes[6] & 0x0f | 0x80;
    bytes[8] = bytes[8] & 0x3f | 0x80;
    Uuid(bytes)
}

/// Derives a server ID from a UUID. It lies in 2^30..2^31, a range rarely used for hand-assigned
/// IDs.
fn server_id(uuid: Uuid) -> u32 {
    let [a, b, c, d, ..] = uuid.0;
    1 << 30 | u32::from_be_bytes([a, b, c, d]) >> 2
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(more: &str) -> Config {
        let text = format!(
            "data = \"/d\"\n[replicas]\nlisten = \"a:1\"\nuser = \"u\"\npassword = \"p\"\n{more}"
        );
        Config::parse(Path::new("k.toml"), &text, &|_| None).expect("accepted")
    }

    fn cluster(node: u64, secret: &str) -> Config {
        config(&format!(
            "[cluster]\nid = {node}\nsecret = \"{secret}\"\n\
             nodes = [{{ id = 1, address = \"a:2\" }}, {{ id = 2, address = \"b:2\" }}]"
        ))
    }

    /// Returns the identity of a node started in `directory`.
    fn find(directory: &Path, config: &Config) -> Result<Identity, IdentityError> {
        Identity::find(config, &Directory::open(directory).expect("opened"))
    }

    fn new(config: &Config) -> Identity {
        let directory = tempfile::tempdir().expect("a directory");
        find(directory.path(), config).expect("found")
    }

    #[test]
    fn node_alone_makes_its_identity_once() {
        let directory = tempfile::tempdir().expect("a directory");
        let first = find(directory.path(), &config("")).expect("made");
        assert_eq!(find(directory.path(), &config("")).unwrap(), first);
        let other = new(&config(""));
        assert_ne!(other.server_uuid, first.server_uuid);
        assert_ne!(other.server_id, first.server_id);
        assert!(first.server_id >> 30 == 1);
    }

    #[test]
    fn new_secret_is_kept_beside_the_configuration_and_is_then_required() {
        let root = tempfile::tempdir().expect("a directory");
        let (data, mut config) = (root.path().join("data"), config(""));
        config.file = root.path().join("kingbus.toml");
        fs::write(&config.file, "").expect("written");
        let first = find(&data, &config).expect("generated");
        assert!(!data.join("secret").exists());
        assert_eq!(find(&data, &config).unwrap(), first);
        fs::remove_file(root.path().join("kingbus.secret")).expect("it exists");
        assert!(
            find(&data, &config).is_err_and(|error| error.to_string().contains("kingbus.secret"))
        );
        config.identity.secret = Some(first.secret.clone());
        assert_eq!(find(&data, &config).unwrap(), first);
    }

    #[test]
    fn configured_secret_replaces_the_one_in_the_data_directory() {
        let directory = tempfile::tempdir().expect("a directory");
        let old = find(directory.path(), &config("")).expect("generated");
        assert!(directory.path().join("secret").exists());
        let configured = config("[identity]\nsecret = '0123456789abcdef'");
        let new = find(directory.path(), &configured).expect("found");
        assert_eq!(
            (new.secret.reveal(), new.secret_before),
            ("0123456789abcdef", Some(old.secret))
        );
    }

    #[test]
    fn nodes_of_a_cluster_are_one_server_and_two_clusters_are_two() {
        let one = new(&cluster(1, "0123456789abcdef"));
        assert_eq!(one, new(&cluster(2, "0123456789abcdef")));
        let other = new(&cluster(1, "0123456789abcdeF"));
        assert_ne!(one.server_uuid, other.server_uuid);
        assert_ne!(one.server_id, other.server_id);
    }

    #[test]
    fn data_of_the_first_version_keep_their_identity() {
        let uuid = "3e11fa47-71ca-11e1-9e33-c80aa9429562";
        let directory = tempfile::tempdir().expect("a directory");
        let note = format!("node = 1\nserver_uuid = \"{uuid}\"\n");
        std::fs::write(directory.path().join("node.toml"), note).expect("written");
        let found = find(directory.path(), &config("")).expect("found");
        assert_eq!(
            (found.server_id, found.server_uuid.to_string().as_str()),
            (33_070, uuid)
        );
        let id = format!("[identity]\nserver_id = 7\nserver_uuid = \"{uuid}\"");
        assert_eq!(
            find(directory.path(), &config(&id))
                .expect("found")
                .server_id,
            7
        );
        // The secret keeps its version 0.1 form, because passwords are encrypted with it.
        let mut config = cluster(1, "0123456789abcdef");
        let literal = Secret::new("0123456789abcdef\n");
        config.cluster.as_mut().expect("one").secret_literal = literal.clone();
        assert_eq!(
            find(directory.path(), &config).expect("found").secret,
            literal
        );
        assert_ne!(new(&config).secret, literal);
    }

    #[test]
    fn directory_of_another_cluster_is_refused() {
        let directory = tempfile::tempdir().expect("a directory");
        find(directory.path(), &config("")).expect("made");
        let other = "[identity]\nserver_uuid = \"3e11fa47-71ca-11e1-9e33-c80aa9429562\"";
        let error = find(directory.path(), &config(other)).expect_err("refused");
        assert!(
            error.to_string().contains("3e11fa47")
                && error.to_string().contains("identity.server_uuid")
        );
    }
}
