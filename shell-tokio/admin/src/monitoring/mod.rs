//! Exports the Prometheus metrics.

mod cdc_metrics;
pub(crate) mod metrics;
pub(crate) mod scrape;
