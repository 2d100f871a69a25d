//! Encrypts the stored passwords and keys with the new cluster secret during a rotation.

use std::sync::Arc;
use std::time::Duration;

use kingbus_log::state::catalog::{Catalog, SourceUpdate};
use kingbus_platform::secret::Keys;
use kingbus_store::node::handle::NodeHandle;
use tokio::time::sleep;
use tracing::{info, warn};

/// A node that does not have the new secret yet can store another password at any time.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs as long as the node has `previous_secret`.
pub async fn run(node: Arc<NodeHandle>, keys: Keys) {
    let mut logged = None;
    while keys.is_rotating() && node.next_status().await.is_some() {
        let catalog = node
            .catalog()
            .await
            .ok()
            .filter(|_| node.events.is_caught_up());
        if let Some(update) = catalog.and_then(|catalog| update(&catalog, &keys)) {
            match node.update_source(update).await {
                Ok(()) => {
                    info!("the stored passwords are now encrypted with the new cluster secret")
                }
                Err(refusal) if logged.replace(refusal.code) != Some(refusal.code) => warn!(
                    "keep cluster.previous_secret, because stored passwords still need it: {refusal}"
                ),
                Err(_) => {}
            }
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Whether a stored password can be decrypted only with the previous secret.
pub fn is_pending(catalog: &Catalog, keys: &Keys) -> bool {
    update(catalog, keys).is_some()
}

fn update(catalog: &Catalog, keys: &Keys) -> Option<SourceUpdate> {
    let mut cdc = catalog.cdc.clone();
    let all = catalog
        .definitions()
        .flat_map(|one| one.encryption.key.iter().chain([&one.password]))
        .chain(cdc.sealed_mut().map(|sealed| &*sealed));
    let resealed: Vec<_> = all
        .filter_map(|sealed| Some((sealed.clone(), keys.reseal(sealed)?)))
        .collect();
    (!resealed.is_empty()).then_some(SourceUpdate {
        definition: None,
        resealed,
    })
}
