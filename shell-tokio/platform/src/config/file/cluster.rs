//! Parses and validates the `[cluster]` section.

use std::collections::BTreeMap;
use std::path::PathBuf;

use kingbus_host::Compression;
use kingbus_node::members::rejoin::REJOIN_STEP;

use super::ConfigReader;
use crate::config::sections::ClusterSection;
use crate::config::{Cluster, ConfigError};
use crate::secret::{SECRET_BYTES_MIN, Secret};
use crate::tls;

const NODES_MAX: usize = 7;

const ZONE_BYTES_MAX: usize = 63;

impl ConfigReader<'_> {
    pub(super) fn cluster(&self, section: ClusterSection) -> Result<Cluster, ConfigError> {
        let mut nodes = BTreeMap::new();
        for node in section.nodes {
            if node.id == 0 {
                return Err(self.error("cluster.nodes", "a node ID must be 1 or greater"));
            }
            let address = self.address("cluster.nodes", &node.address)?;
            if nodes.values().any(|known| *known == address) {
                let text =
                    format!("two nodes have the address {address}; addresses must be unique");
                return Err(self.error("cluster.nodes", text));
            }
            if nodes.insert(node.id, address).is_some() {
                let text = format!("two nodes have the ID {}; IDs must be unique", node.id);
                return Err(self.error("cluster.nodes", text));
            }
        }
        if nodes.len() > NODES_MAX {
            let text = format!(
                "{} nodes are listed, but the maximum is {NODES_MAX}. Use 3 or 5",
                nodes.len()
            );
            return Err(self.error("cluster.nodes", text));
        }
        let id = self.own_id(section.id)?;
        if section.rejoin && id >= REJOIN_STEP {
            return Err(self.error(
                "cluster.rejoin",
                format!("requires a cluster.id below {REJOIN_STEP}"),
            ));
        }
        let Some(own) = nodes.get(&id) else {
            let text = format!("node {id} is not listed in cluster.nodes");
            return Err(self.error("cluster.id", text));
        };
        let listen = section.listen.unwrap_or_else(|| own.clone());
        let secret = self.needed(
            "cluster.secret",
            section.secret,
            section.secret_file,
            "KINGBUS_CLUSTER_SECRET",
        )?;
        if secret.meant.reveal().len() < SECRET_BYTES_MIN {
            let text = format!(
                "shorter than {SECRET_BYTES_MIN} bytes. Generate one with `openssl rand -hex 32` and use \
                 it on every node"
            );
            return Err(self.error("cluster.secret", text));
        }
        let listen = self.address("cluster.listen", &listen)?;
        let released = "KINGBUS_CLUSTER_SECRET_BEFORE";
        let variable = (self.env)(released).map_or("KINGBUS_CLUSTER_PREVIOUS_SECRET", |_| released);
        let before = self.secret(
            "cluster.previous_secret",
            section.previous_secret,
            section.previous_secret_file,
            variable,
        )?;
        let files = [section.ssl_ca, section.ssl_cert, section.ssl_key];
        let zone = self.zone(section.zone)?;
        Ok(Cluster {
            certificates: self.peer_tls(files)?,
            secret_before: before.map(|before| before.meant),
            id,
            listen,
            nodes,
            join: section.join,
            compression: self.peer_compression(section.compression, zone.is_some())?,
            zone,
            secret: secret.meant,
            secret_literal: secret.literal,
        })
    }

    fn zone(&self, zone: Option<String>) -> Result<Option<String>, ConfigError> {
        let zone = zone
            .or_else(|| (self.env)("KINGBUS_CLUSTER_ZONE"))
            .unwrap_or_default();
        let zone = zone.trim().to_ascii_lowercase();
        if zone.len() > ZONE_BYTES_MAX || !zone.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(self.error(
                "cluster.zone",
                format!("must be up to {ZONE_BYTES_MAX} ASCII characters without spaces"),
            ));
        }
        Ok((!zone.is_empty()).then_some(zone))
    }

    fn peer_compression(
        &self,
        given: Option<String>,
        has_zone: bool,
    ) -> Result<Compression, ConfigError> {
        let key = "cluster.compression";
        let given = given.as_deref().unwrap_or("never");
        match &*given.trim().to_ascii_lowercase().replace('_', "-") {
            "never" => Ok(Compression::Never),
            "always" => Ok(Compression::Always),
            "cross-zone" if has_zone => Ok(Compression::CrossZone),
            "cross-zone" => Err(self.error(key, "\"cross-zone\" requires cluster.zone")),
            _ => Err(self.error(key, "must be \"never\", \"cross-zone\" or \"always\"")),
        }
    }

    /// Returns this node's ID. Setting it in the environment lets all nodes share one file.
    fn own_id(&self, id: Option<u64>) -> Result<u64, ConfigError> {
        if let Some(id) = id {
            return Ok(id);
        }
        let variable = "KINGBUS_CLUSTER_ID";
        let text = (self.env)(variable).ok_or_else(|| {
            let text = format!("missing: set it, or the environment variable {variable}");
            self.error("cluster.id", text)
        })?;
        text.trim().parse().map_err(|_| {
            let text = format!("{variable} must be a number, but is `{text}`");
            self.error("cluster.id", text)
        })
    }

    /// Reads the CA, certificate and key for peer connections.
    fn peer_tls(
        &self,
        files: [Option<PathBuf>; 3],
    ) -> Result<Option<tls::PeerCertificates>, ConfigError> {
        let keys = ["cluster.ssl_ca", "cluster.ssl_cert", "cluster.ssl_key"];
        if files.iter().all(Option::is_none) {
            return Ok(None);
        }
        let mut read = keys.iter().zip(&files).map(|(key, file)| {
            let text = self.pem(key, file.as_deref())?;
            text.ok_or_else(|| {
                let text = "missing: ssl_ca, ssl_cert and ssl_key must be set together";
                self.error(key, text)
            })
        });
        let mut next = || read.next().expect("there are three");
        let given = tls::PeerCertificates {
            ca: next()?,
            certificate: next()?,
            key: Secret::new(next()?),
        };
        given
            .parse()
            .map_err(|(key, text)| self.error(&format!("cluster.{key}"), text))?;
        Ok(Some(given))
    }
}
