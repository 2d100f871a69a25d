//! Exports the Prometheus metrics.

mod archive_metrics;
mod cdc_metrics;
mod failover_metrics;
pub(crate) mod metrics;
pub(crate) mod scrape;
