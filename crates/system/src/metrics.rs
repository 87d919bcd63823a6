//! Writes metrics in Prometheus's text format 0.0.4.
//!
//! The functions append to any text. [`Exposition`] collects a replica's metrics, whose names all
//! begin with `quorate_`.

use std::{
    fmt::{Display, Write as _},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

/// A number that only grows. All clones share it.
#[derive(Clone, Debug, Default)]
pub struct Counter(Arc<AtomicU64>);

impl Counter {
    /// Adds one.
    pub fn inc(&self) {
        self.inc_by(1);
    }

    /// Adds `amount`.
    pub fn inc_by(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    /// Returns the sum so far.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The type of a metric.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    /// A value that only grows while the process runs. Its name ends in `_total`.
    Counter,
    /// A value that goes up and down.
    Gauge,
    /// A sum and a count, whose samples end in `_sum` and `_count`.
    Summary,
}

/// Appends the two lines that precede a metric's samples.
pub fn declare(out: &mut String, name: &str, kind: Kind, help: &str) {
    debug_assert!(!matches!(kind, Kind::Counter) || name.ends_with("_total"), "{name}");
    let kind = match kind {
        Kind::Counter => "counter",
        Kind::Gauge => "gauge",
        Kind::Summary => "summary",
    };
    let _ = writeln!(out, "# HELP {name} {help}\n# TYPE {name} {kind}");
}

/// Appends one sample. The values of its labels must need no escaping.
pub fn sample(out: &mut String, name: &str, labels: &[(&str, &str)], value: impl Display) {
    let labels: Vec<_> = labels.iter().map(|(label, text)| format!("{label}=\"{text}\"")).collect();
    let _ = match labels.is_empty() {
        true => writeln!(out, "{name} {value}"),
        false => writeln!(out, "{name}{{{}}} {value}", labels.join(",")),
    };
}

/// Appends a metric that has one sample and no labels.
pub fn single(out: &mut String, name: &str, kind: Kind, help: &str, value: impl Display) {
    declare(out, name, kind, help);
    sample(out, name, &[], value);
}

/// The metrics of a replica.
#[derive(Debug, Default)]
pub struct Exposition(String);

impl Exposition {
    /// Adds a gauge.
    pub fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        single(&mut self.0, &format!("quorate_{name}"), Kind::Gauge, help, value);
    }

    /// Adds a gauge with one label.
    pub fn labelled_gauge(
        &mut self,
        name: &str,
        help: &str,
        label: (&str, &str),
        value: impl Display,
    ) {
        let name = format!("quorate_{name}");
        declare(&mut self.0, &name, Kind::Gauge, help);
        sample(&mut self.0, &name, &[label], value);
    }

    /// Adds a gauge with one sample for each value of a label.
    pub fn gauges<'a>(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        samples: impl Iterator<Item = (&'a str, u64)>,
    ) {
        let name = format!("quorate_{name}");
        declare(&mut self.0, &name, Kind::Gauge, help);
        samples.for_each(|(text, value)| sample(&mut self.0, &name, &[(label, text)], value));
    }

    /// Adds a counter.
    pub fn counter(&mut self, name: &str, help: &str, value: impl Display) {
        single(&mut self.0, &format!("quorate_{name}"), Kind::Counter, help, value);
    }

    /// Returns the text.
    pub fn into_text(self) -> String {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_counter_is_declared_by_the_name_of_its_samples() {
        let mut exposition = Exposition::default();
        exposition.gauge("b", "B.", 2);
        exposition.counter("c_total", "C.", 0.5);
        let expected = "# HELP quorate_b B.\n# TYPE quorate_b gauge\nquorate_b 2\n\
                        # HELP quorate_c_total C.\n# TYPE quorate_c_total counter\n\
                        quorate_c_total 0.5\n";
        assert_eq!(exposition.into_text(), expected);
    }
}
