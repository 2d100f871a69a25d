//! Collects benchmark results, and prints them as tables and as JSON.

use std::time::Duration;

use kingbus_harness::failover::median;

use super::labels::label;
use super::targets::{Target, targets};

/// The results so far, in the order in which they were first measured.
#[derive(Debug, Default)]
pub(crate) struct Results {
    all: Vec<Measurement>,
}

/// The results of one measurement.
#[derive(Debug)]
pub(crate) struct Measurement {
    name: String,
    pub unit: &'static str,
    values: Vec<f64>,
}

impl Measurement {
    fn min(&self) -> f64 {
        self.values.iter().copied().fold(f64::INFINITY, f64::min)
    }

    /// Returns the median value.
    pub(crate) fn median(&self) -> f64 {
        median(self.values.iter().copied())
    }

    /// Returns the maximum value.
    pub(crate) fn max(&self) -> f64 {
        let values = self.values.iter().copied();
        values.fold(f64::NEG_INFINITY, f64::max)
    }
}

impl Results {
    /// Adds the result of one run, and prints it.
    pub(crate) fn add(&mut self, name: &str, unit: &'static str, value: f64) {
        println!("  {name}: {value:.2} {unit}");
        self.add_one_of_many(name, unit, value);
    }

    /// Adds a result without printing it, for series that are useful only as a summary.
    pub(crate) fn add_one_of_many(&mut self, name: &str, unit: &'static str, value: f64) {
        match self.all.iter_mut().find(|figure| figure.name == name) {
            Some(figure) => figure.values.push(value),
            None => self.all.push(Measurement {
                name: name.to_owned(),
                unit,
                values: vec![value],
            }),
        }
    }

    /// Returns the result with this name, if it was measured.
    pub(crate) fn find(&self, name: &str) -> Option<&Measurement> {
        self.all.iter().find(|figure| figure.name == name)
    }

    /// Whether any result's name contains `part`.
    pub(crate) fn has(&self, part: &str) -> bool {
        self.all.iter().any(|figure| figure.name.contains(part))
    }

    /// Prints the results and the targets.
    pub(crate) fn print(&self) {
        let head = ["", "min", "median", "max"];
        println!(
            "\n{:40} {:>9} {:>9} {:>9}  runs",
            head[0], head[1], head[2], head[3]
        );
        for figure in &self.all {
            let (min, middle, max) = (figure.min(), figure.median(), figure.max());
            let (title, runs) = (
                format!("{} ({})", figure.name, figure.unit),
                figure.values.len(),
            );
            println!("{title:40} {min:9.2} {middle:9.2} {max:9.2}  {runs}");
        }
        println!("\n{:40} {:>9} {:>12}", "target", "is", "wanted");
        for target in targets(self) {
            let bound = bound(&target);
            let met = if target.met() { "" } else { "  missed" };
            println!("{:40} {:9.2} {bound:>12}{met}", target.name, target.is);
        }
    }

    /// Prints how the results of one binary differ from those of another in the same rounds.
    pub(crate) fn print_pairs(&self, ours: &str, theirs: &str) {
        println!("\nagainst {theirs}mean difference of pairs, and its standard error");
        for figure in &self.all {
            let Some(name) = figure.name.strip_prefix(ours) else {
                continue;
            };
            if let Some((percent, error)) = self.difference(ours, theirs, name) {
                println!("{name:56} {percent:+6.1} % ± {error:.1}");
            }
        }
    }

    /// Returns the paired difference and its standard error for one result, in percent.
    pub(crate) fn difference(&self, ours: &str, theirs: &str, name: &str) -> Option<(f64, f64)> {
        let [ours, theirs] = [ours, theirs].map(|of| self.find(&format!("{of}{name}")));
        Some(difference(&ours?.values, &theirs?.values))
    }

    /// Formats the results as JSON, one per line.
    pub(crate) fn json(&self) -> String {
        let line = |figure: &Measurement| {
            format!(
                "{{\"name\": \"{}\", \"unit\": \"{}\", \"min\": {:.3}, \"median\": {:.3}, \
                 \"max\": {:.3}, \"runs\": {}}}\n",
                figure.name,
                figure.unit,
                figure.min(),
                figure.median(),
                figure.max(),
                figure.values.len()
            )
        };
        self.all.iter().map(line).collect()
    }

    /// Formats the results as Markdown tables for the documentation.
    pub(crate) fn lap(&self, title: &str) -> String {
        let mut out = format!(
            "\n## {title}\n\n| figure | unit | min | median | max | runs |\n|---|---|---|---|---|---|\n"
        );
        for figure in &self.all {
            out += &format!(
                "| {} | {} | {:.2} | {:.2} | {:.2} | {} |\n",
                label(&figure.name),
                figure.unit,
                figure.min(),
                figure.median(),
                figure.max(),
                figure.values.len()
            );
        }
        out += "\n| target | is | wanted | |\n|---|---|---|---|\n";
        for target in targets(self) {
            let met = if target.met() { "met" } else { "**missed**" };
            let (name, is, bound) = (&target.name, target.is, bound(&target));
            out += &format!("| {name} | {is:.2} | {bound} | {met} |\n");
        }
        out
    }
}

/// Returns the mean paired difference and its standard error, in percent of the mean of `theirs`.
fn difference(ours: &[f64], theirs: &[f64]) -> (f64, f64) {
    let count = ours.len() as f64;
    let base = theirs.iter().sum::<f64>() / count;
    let each = ours.iter().zip(theirs).map(|(a, b)| 100.0 * (a - b) / base);
    let mean = each.clone().sum::<f64>() / count;
    let squares: f64 = each.map(|one| (one - mean).powi(2)).sum();
    (mean, (squares / (count - 1.0) / count).sqrt())
}

fn bound(target: &Target) -> String {
    let sign = if target.at_least { "≥" } else { "≤" };
    format!("{sign} {:.2}", target.wanted)
}

/// Returns megabytes (10^6) per second.
pub(crate) fn rate(bytes: u64, took: Duration) -> f64 {
    bytes as f64 / 1e6 / took.as_secs_f64()
}

/// Returns CPU seconds per gigabyte (10^9).
pub(crate) fn cpu_s_per_gb(bytes: u64, cpu: Duration) -> f64 {
    cpu.as_secs_f64() / (bytes as f64 / 1e9)
}

/// Returns the value at this quantile.
pub(crate) fn percentile(sorted: &[f64], share: f64) -> f64 {
    sorted[((sorted.len() - 1) as f64 * share) as usize]
}
