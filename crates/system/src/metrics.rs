//! Metrics in the text form that Prometheus calls 0.0.4, and no other.

use std::{
    collections::BTreeSet,
    fmt::{Display, Write as _},
};

/// A text that grows by whole metrics.
#[derive(Debug, Default)]
pub struct Exposition(String);

impl Exposition {
    /// What the metrics library wrote. That is the later OpenMetrics, which names a counter without
    /// the `_total` of its samples, and ends in a line of its own.
    pub fn of_openmetrics(text: &str) -> Self {
        let kinds = text.lines().filter_map(|line| line.strip_prefix("# TYPE "));
        let counters: BTreeSet<&str> =
            kinds.filter_map(|line| line.strip_suffix(" counter")).collect();
        let mut out = Self::default();
        for line in text.lines().filter(|line| *line != "# EOF" && !line.starts_with("# UNIT ")) {
            let told = ["# HELP ", "# TYPE "].into_iter().find_map(|mark| {
                let (name, rest) = line.strip_prefix(mark)?.split_once(' ')?;
                counters.contains(name).then_some((mark, name, rest))
            });
            let _ = match told {
                Some((mark, name, rest)) => writeln!(out.0, "{mark}{name}_total {rest}"),
                None => writeln!(out.0, "{line}"),
            };
        }
        out
    }

    /// Adds a value that goes up and down.
    pub fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.metric(name, "gauge", help, value);
    }

    /// Adds a gauge with one label, whose value needs no escaping.
    pub fn labelled_gauge(
        &mut self,
        name: &str,
        help: &str,
        (label, text): (&str, &str),
        value: impl Display,
    ) {
        let _ = writeln!(
            self.0,
            "# HELP quorate_{name} {help}\n# TYPE quorate_{name} gauge\n\
             quorate_{name}{{{label}=\"{text}\"}} {value}"
        );
    }

    /// Adds a value that grows as long as the process lives; its name ends in `_total`.
    pub fn counter(&mut self, name: &str, help: &str, value: impl Display) {
        debug_assert!(name.ends_with("_total"), "{name}");
        self.metric(name, "counter", help, value);
    }

    fn metric(&mut self, name: &str, kind: &str, help: &str, value: impl Display) {
        let _ = writeln!(
            self.0,
            "# HELP quorate_{name} {help}\n# TYPE quorate_{name} {kind}\nquorate_{name} {value}"
        );
    }

    /// The text.
    pub fn into_text(self) -> String {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_counter_is_declared_by_the_name_of_its_samples() {
        let library = "# HELP quorate_a A.\n# TYPE quorate_a counter\nquorate_a_total 1\n\
                       # HELP quorate_b B.\n# TYPE quorate_b gauge\nquorate_b 2\n# EOF\n";
        let mut exposition = Exposition::of_openmetrics(library);
        exposition.counter("c_total", "C.", 0.5);
        let expected = "# HELP quorate_a_total A.\n# TYPE quorate_a_total counter\n\
                        quorate_a_total 1\n# HELP quorate_b B.\n# TYPE quorate_b gauge\n\
                        quorate_b 2\n# HELP quorate_c_total C.\n# TYPE quorate_c_total counter\n\
                        quorate_c_total 0.5\n";
        assert_eq!(exposition.into_text(), expected);
    }
}
