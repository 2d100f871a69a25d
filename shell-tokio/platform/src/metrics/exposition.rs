//! Collects the samples of one scrape and encodes them with the `prometheus` crate.
//!
//! Most values are read from the status at scrape time, and series come and go with clients and
//! members, so they are not kept in a registry.

use prometheus::core::Collector;
use prometheus::proto::{Counter, Gauge, LabelPair, Metric, MetricFamily, MetricType};
use prometheus::{Histogram, TextEncoder};

/// The label names and values of one series.
type Labels<'a> = &'a [(&'a str, String)];

/// A number that can be exported. Prometheus stores every sample as an `f64`.
pub trait Number {
    fn to_f64(self) -> f64;
}

macro_rules! impl_number {
    ($($type:ty),+) => {
        $(impl Number for $type {
            fn to_f64(self) -> f64 {
                self as f64
            }
        })+
    };
}

impl_number!(u8, u64, usize, f64);

/// The metrics of one scrape. Names get the prefix `kingbus_`.
#[derive(Default)]
pub struct Exposition {
    families: Vec<MetricFamily>,
    /// The `stream` label of the series that are added next.
    pub stream: Option<String>,
}

impl Exposition {
    /// Adds a gauge without labels.
    pub fn one(&mut self, name: &str, help: &str, value: impl Number) {
        self.gauge(name, help, [(&[][..], value)]);
    }

    /// Adds a counter without labels.
    pub fn counter(&mut self, name: &str, help: &str, value: impl Number) {
        self.counters(name, help, [(&[][..], value)]);
    }

    /// Adds a gauge with one series per label set.
    pub fn gauge<'a>(
        &mut self,
        name: &str,
        help: &str,
        series: impl IntoIterator<Item = (Labels<'a>, impl Number)>,
    ) {
        let metrics = series.into_iter().map(|(labels, value)| {
            let (mut metric, mut gauge) = (self.labeled(labels), Gauge::default());
            gauge.set_value(value.to_f64());
            metric.set_gauge(gauge);
            metric
        });
        self.add(name, help, MetricType::GAUGE, metrics.collect());
    }

    /// Adds a counter with one series per label set.
    pub fn counters<'a>(
        &mut self,
        name: &str,
        help: &str,
        series: impl IntoIterator<Item = (Labels<'a>, impl Number)>,
    ) {
        let metrics = series.into_iter().map(|(labels, value)| {
            let (mut metric, mut counter) = (self.labeled(labels), Counter::default());
            counter.set_value(value.to_f64());
            metric.set_counter(counter);
            metric
        });
        self.add(name, help, MetricType::COUNTER, metrics.collect());
    }

    /// Adds the current state of a histogram.
    pub fn histogram(&mut self, histogram: &Histogram) {
        self.families.extend(histogram.collect());
    }

    /// Encodes all metrics in the text format 0.0.4.
    pub fn text(&self) -> String {
        let text = TextEncoder::new().encode_to_string(&self.families);
        text.expect("every family has a name and a series")
    }

    fn add(&mut self, name: &str, help: &str, kind: MetricType, metrics: Vec<Metric>) {
        // The encoder rejects a family without series.
        if metrics.is_empty() {
            return;
        }
        let name = format!("kingbus_{name}");
        if let Some(family) = self
            .families
            .iter_mut()
            .find(|family| family.name() == name)
        {
            return family.mut_metric().extend(metrics);
        }
        let mut family = MetricFamily::default();
        family.set_name(name);
        family.set_help(help.to_owned());
        family.set_field_type(kind);
        family.set_metric(metrics);
        self.families.push(family);
    }

    fn labeled(&self, labels: Labels<'_>) -> Metric {
        let stream = self.stream.clone().map(|name| ("stream", name));
        let pairs = labels.iter().chain(&stream).map(|(name, value)| {
            let mut pair = LabelPair::default();
            pair.set_name((*name).to_owned());
            pair.set_value(value.clone());
            pair
        });
        Metric::from_label(pairs.collect())
    }
}
