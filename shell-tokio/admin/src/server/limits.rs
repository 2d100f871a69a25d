//! Limits what the requests of one token may occupy on the admin port: memory, request slots and
//! reader slots.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use axum::Extension;
use axum::body::HttpBody as _;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::Response;
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_base::budget::{Budget, Share};
use kingbus_platform::metrics::exposition::Exposition;
use kingbus_platform::os;
use tokio::sync::Semaphore;

use super::auth::is_open;
use super::connections::{CONNECTIONS_MAX, ConnectionSlot};
use crate::{BODY_BYTES_MAX, refused};

/// Maximum number of concurrent change streams.
pub(crate) const READERS_MAX: usize = 256;

/// Slots of a kind that are being shared are granted to a token only while it holds less than this
/// many times the free ones. One token gets up to three quarters of them.
const SLOTS_FACTOR: usize = 3;

/// A body and its parsed form take about this many times its length.
const BODY_EXPANSION: usize = 4;

/// Memory for a request body that does not count against the budget.
const BODY_ALLOWANCE_BYTES: usize = 256 << 10;

/// The name of the entry of `admin.readers` whose token a request carries.
#[derive(Clone)]
pub(crate) struct ReaderName(pub(crate) String);

/// The resources that all tokens share. Cheap to clone.
#[derive(Clone)]
pub struct Limits {
    pub(crate) budget: Budget,
    pub(crate) readers: Slots,
    /// Requests with a body, which a client can send slowly.
    uploads: Slots,
    /// A change stream takes a turn to decode a large batch. Only that many streams are then
    /// runnable, so other requests do not queue behind hundreds of them.
    pub(crate) turns: Arc<Semaphore>,
}

/// The sender of a request, as handlers see it.
#[derive(Clone)]
pub(crate) struct Caller {
    /// `token NAME`, or `admin token` for any token that is not a reader's.
    pub(crate) account: String,
    pub(crate) share: Share,
    pub(crate) connection: ConnectionSlot,
}

/// A fixed number of slots, counted per account.
#[derive(Clone)]
pub(crate) struct Slots {
    taken: Arc<Mutex<BTreeMap<String, usize>>>,
    capacity: usize,
}

/// A slot, which is released on drop.
pub(crate) struct Slot(Slots, String);

impl Limits {
    pub fn new(budget: Budget) -> Limits {
        Limits {
            budget,
            readers: Slots::new(READERS_MAX),
            uploads: Slots::new(CONNECTIONS_MAX),
            turns: Arc::new(Semaphore::new(os::processors())),
        }
    }

    /// Renders the metrics of the memory budget and the reader slots.
    pub(crate) fn metrics(&self) -> String {
        let (mut page, usage) = (Exposition::default(), self.budget.usage());
        let help = "Memory budget shared by all clients (client_memory)";
        page.one("client_memory_limit_bytes", help, usage.limit_bytes);
        let help = "Client memory in use";
        page.one("client_memory_used_bytes", help, usage.used_bytes);
        let accounts = self.budget.accounts().into_iter();
        let accounts: Vec<_> = accounts
            .map(|(account, bytes)| ([("account", account.to_string())], bytes))
            .collect();
        page.gauge(
            "client_memory_account_bytes",
            "Client memory in use by an account or token",
            accounts.iter().map(|(labels, bytes)| (&labels[..], *bytes)),
        );
        let help = "Denied client memory requests, including retries";
        page.counter("client_memory_denials_total", help, usage.denials);
        let readers: usize = self.readers.lock().values().sum();
        page.one("change_streams", "Open streams of /v1/changes", readers);
        page.text()
    }
}

/// Identifies the [`Caller`] of an authenticated request, and reserves what its body needs.
pub(crate) async fn enforce(
    State(limits): State<Limits>,
    Extension(connection): Extension<ConnectionSlot>,
    mut request: Request,
    next: Next,
) -> Response {
    if is_open(request.uri().path()) {
        return next.run(request).await;
    }
    let account = match request.extensions().get() {
        Some(ReaderName(name)) => format!("token {name}"),
        None => "admin token".to_owned(),
    };
    let size = request.body().size_hint();
    if size.lower() > BODY_BYTES_MAX as u64 {
        return body_too_large();
    }
    let body_bytes = size.upper().map_or(BODY_BYTES_MAX, |bytes| bytes as usize);
    let is_shared = request.extensions().get::<ReaderName>().is_some();
    let slot = (body_bytes > 0).then(|| limits.uploads.take(&account, is_shared));
    if let Some(Err(held)) = slot {
        return too_many(format!(
            "The {account} already has {held} requests in progress. Retry when they have finished."
        ));
    }
    let share = limits.budget.share(&account);
    let mut memory = share.reservation(BODY_ALLOWANCE_BYTES);
    if let Err(exhausted) = memory.resize(BODY_EXPANSION * body_bytes) {
        return too_many(exhausted.to_string());
    }
    request.extensions_mut().insert(Caller {
        account,
        share,
        connection,
    });
    let response = next.run(request).await;
    match response.status() {
        // A body without a declared length was too long. The extractor says so in plain text.
        StatusCode::PAYLOAD_TOO_LARGE => body_too_large(),
        _ => response,
    }
}

/// Responds that the node is at one of its limits.
pub(crate) fn too_many(text: String) -> Response {
    let refusal = Refusal::new(ErrorCode::TooManyRequests, text);
    refused(StatusCode::SERVICE_UNAVAILABLE, refusal)
}

fn body_too_large() -> Response {
    let mib = BODY_BYTES_MAX >> 20;
    let text = format!("The request body is larger than {mib} MiB. Send less in one request.");
    let refusal = Refusal::new(ErrorCode::InvalidRequest, text);
    refused(StatusCode::PAYLOAD_TOO_LARGE, refusal)
}

impl Slots {
    fn new(capacity: usize) -> Slots {
        let taken = Arc::default();
        Slots { taken, capacity }
    }

    /// Takes a slot. With `is_shared`, some are left for other accounts. The error is the number that
    /// the account holds.
    pub(crate) fn take(&self, account: &str, is_shared: bool) -> Result<Slot, usize> {
        let mut taken = self.lock();
        let free = self.capacity - taken.values().sum::<usize>();
        let held = taken.get(account).copied().unwrap_or(0);
        if free == 0 || is_shared && held >= SLOTS_FACTOR * free {
            return Err(held);
        }
        taken.insert(account.to_owned(), held + 1);
        Ok(Slot(self.clone(), account.to_owned()))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, usize>> {
        self.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut taken = self.0.lock();
        match taken.get_mut(&self.1) {
            Some(held) if *held > 1 => *held -= 1,
            Some(_) | None => drop(taken.remove(&self.1)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_token_leaves_slots_for_the_others() {
        let slots = Slots::new(READERS_MAX);
        let fill = |account, is_shared| -> Vec<Slot> {
            std::iter::from_fn(|| slots.take(account, is_shared).ok()).collect()
        };
        let held = ["a", "b", "c"].map(|account| fill(account, true));
        assert_eq!(held.each_ref().map(Vec::len), [192, 48, 12]);
        assert_eq!(slots.take("a", true).err(), Some(192));
        drop(held);
        assert_eq!(fill("the only token", false).len(), READERS_MAX);
    }
}
