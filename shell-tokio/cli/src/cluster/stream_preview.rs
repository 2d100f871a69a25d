//! Warns about changes to a stream that can lose data, or stall its ingest.

use anyhow::{Context as _, Result};
use kingbus_admin_api::endpoints;
use kingbus_admin_api::streams::StreamMove;
use kingbus_api::streams::with_stream_option;
use kingbus_platform::config::units;

use super::leader::TRANSFER_STALL;
use crate::client::Client;
use crate::status::streams::joined;
use crate::terminal::confirm::ConfirmArgs;
use crate::terminal::warning::{Warning, warn};

/// Returns whether to go ahead with a move. Only one that gives up all redundancy needs confirmation.
pub(super) fn confirm_move(
    client: &Client,
    name: &str,
    to: &StreamMove,
    confirm: &ConfirmArgs,
) -> Result<bool> {
    let is_single = to.nodes.as_ref().map(Vec::len).or(to.copies) == Some(1);
    if !is_single && !confirm.is_dry_run() {
        return Ok(true);
    }
    confirm.proceed("Keep only one copy?", || {
        let all = client.get(&endpoints::STREAMS)?;
        let stream = all
            .stream(name)
            .with_context(|| format!("There is no stream '{name}'. See `kingbus streams list`."))?;
        let mut text = format!(
            "Current nodes: {}. New nodes: {}. Each new one copies {} of binlog.\n",
            joined(&stream.nodes),
            to.nodes
                .as_deref()
                .map_or("chosen by zone and load".to_owned(), joined),
            units::bytes(stream.retained_bytes)
        );
        text += &format!("The leader may change. {TRANSFER_STALL}\n");
        if is_single {
            text +=
                "All other copies are deleted. The stream then stops whenever that node does.\n";
        }
        Ok(text)
    })
}

/// Warns if the retention of a stream on this node would let it reach its quota.
pub(super) fn warn_about_quota(client: &Client, name: &str) {
    let client = client.clone().in_stream(Some(name.to_owned()));
    if let Ok(now) = client
        .call_once(&endpoints::STATUS)
        .and_then(|json| json.parse())
        && let Some(text) = now
            .quota_bytes
            .and_then(|quota| now.status.retention.quota_conflict(quota))
    {
        warn(Warning::Advice(with_stream_option(&text, name)));
    }
}

/// Describes the effect of a new quota that a stream has already reached.
pub(super) fn stall_by_quota(
    client: &Client,
    name: &str,
    quota: Option<u64>,
) -> Result<Option<String>> {
    let all = client.get(&endpoints::STREAMS)?;
    let stream = all
        .stream(name)
        .with_context(|| format!("There is no stream '{name}'. See `kingbus streams list`."))?;
    let is_reached = quota.is_some_and(|quota| quota > 0 && stream.retained_bytes >= quota);
    Ok(is_reached.then(|| {
        format!(
            "The stream already retains {}, so this pauses ingest and blocks semi-sync commits on its \
             source. Choose a higher quota, or run `kingbus purge --stream {name} --before TIME`.",
            units::bytes(stream.retained_bytes)
        )
    }))
}
