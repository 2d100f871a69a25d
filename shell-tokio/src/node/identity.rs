//! Determines the identity that a node presents to replicas, the source and its peers. Unconfigured
//! values are derived from the cluster secret or, on a standalone node, kept in the data directory.
//! Two clusters therefore never appear as one server, even if their configuration was copied.

use kingbus_core::binlog::gtid::Uuid;
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::config::{Cluster, Config};
use crate::disk::data_dir::Directory;
use crate::os;
use crate::secret::{Secret, mac};

/// The `server_id` of a standalone node whose data was initialized by version 0.1.
const SERVER_ID_V0_1: u32 = 33_070;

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
}

impl Identity {
    /// Determines the identity and stores it in the directory on first start. Rejects a directory
    /// that belongs to another node or cluster.
    pub fn find(config: &Config, directory: &Directory) -> Result<Identity, String> {
        let owner = owner(config, directory)?;
        let secret = match &config.cluster {
            None => own_secret(directory)?,
            Some(cluster) if owner.server_id.is_some() => cluster.secret.clone(),
            Some(cluster) => literal_secret(cluster),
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
            secret_before: config
                .cluster
                .as_ref()
                .and_then(|cluster| cluster.secret_before.clone()),
        })
    }
}

fn owner(config: &Config, directory: &Directory) -> Result<Owner, String> {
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
        };
        note.keep(&toml::to_string(&owner).expect("an owner can be written"))?;
        return Ok(owner);
    };
    let owner: Owner = toml::from_str(&text)
        .map_err(|error| format!("{}: {}", note.path().display(), error.message()))?;
    let wanted = (node, configured.unwrap_or(owner.server_uuid));
    if (owner.node, owner.server_uuid) != wanted {
        return Err(format!(
            "data = {}: belongs to node {} with server_uuid {}, the configuration says node {} with \
             server_uuid {}. Give each node its own folder, and keep identity.server_uuid",
            directory.path().display(),
            owner.node,
            owner.server_uuid,
            wanted.0,
            wanted.1
        ));
    }
    Ok(owner)
}

/// Returns a standalone node's secret, generating it on first start.
fn own_secret(directory: &Directory) -> Result<Secret, String> {
    let note = directory.note("secret");
    if let Some(text) = note.read()? {
        return Ok(Secret::new(text.trim_end()));
    }
    let bytes: [u8; 32] = os::random();
    let text: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    note.keep(&text)?;
    Ok(Secret::new(text))
}

/// Returns the secret as a cluster initialized by version 0.1 uses it.
fn literal_secret(cluster: &Cluster) -> Secret {
    if cluster.secret_literal != cluster.secret {
        warn!(
            "cluster.secret has a line end or a byte order mark around it, which counts in this cluster: it \
             was begun so. A node that is added needs it, too: write the secret with \\n at its end"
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
    use std::path::Path;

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
    fn find(directory: &Path, config: &Config) -> Result<Identity, String> {
        Identity::find(config, &Directory::open(directory).expect("opened"))
    }

    fn new(config: &Config) -> Identity {
        let directory = tempfile::tempdir().expect("a folder");
        find(directory.path(), config).expect("found")
    }

    #[test]
    fn node_alone_makes_its_identity_once() {
        let directory = tempfile::tempdir().expect("a folder");
        let first = find(directory.path(), &config("")).expect("made");
        assert_eq!(find(directory.path(), &config("")), Ok(first.clone()));
        let other = new(&config(""));
        assert_ne!(other.server_uuid, first.server_uuid);
        assert_ne!(other.server_id, first.server_id);
        assert!(first.server_id >> 30 == 1);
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
        let directory = tempfile::tempdir().expect("a folder");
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
        let directory = tempfile::tempdir().expect("a folder");
        find(directory.path(), &config("")).expect("made");
        let other = "[identity]\nserver_uuid = \"3e11fa47-71ca-11e1-9e33-c80aa9429562\"";
        let error = find(directory.path(), &config(other)).expect_err("refused");
        assert!(error.contains("3e11fa47") && error.contains("identity.server_uuid"));
    }
}
