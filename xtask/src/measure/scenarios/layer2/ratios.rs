//! The table of ratios, each with the bar that it should reach.

use crate::measure::table::{Column, Table};
use std::fmt;

#[derive(Clone, Copy, Debug)]
pub(super) enum Bar {
    AtLeast(f64),
    AtMost(f64),
}

impl fmt::Display for Bar {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AtLeast(bar) => write!(f, "at least {bar}"),
            Self::AtMost(bar) => write!(f, "at most {bar}"),
        }
    }
}

pub(super) struct Ratios {
    pub(super) table: Table,
    /// The bar of each row of the table.
    bars: Vec<Bar>,
}

impl Ratios {
    pub(super) fn new() -> Self {
        Self {
            table: Table::new(&["ratio", "bar"], &[Column::Ratio("measured")]),
            bars: Vec::new(),
        }
    }

    /// Adds one round to a ratio.
    pub(super) fn add(&mut self, name: &str, bar: Bar, ratio: f64) {
        self.table.add(&[&name, &bar], &[ratio]);
        self.bars.resize(self.table.medians().count(), bar);
    }

    /// Returns a sentence for each ratio whose median misses its bar.
    pub(super) fn misses(&self) -> impl Iterator<Item = String> {
        self.table.medians().zip(&self.bars).filter_map(|((labels, medians), bar)| {
            let is_met = match *bar {
                Bar::AtLeast(bar) => medians[0] >= bar,
                Bar::AtMost(bar) => medians[0] <= bar,
            };
            (!is_met).then(|| format!("Missed: {} should be {bar}.", labels[0]))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ratio_misses_its_bar_by_its_median_or_if_it_has_no_value() {
        let mut ratios = Ratios::new();
        for (speed, memory) in [(1.0, 1.0), (3.0, 1.4), (4.0, 1.5)] {
            ratios.add("speed", Bar::AtLeast(3.0), speed);
            ratios.add("memory", Bar::AtMost(1.3), memory);
            ratios.add("p99", Bar::AtMost(2.0), f64::NAN);
        }
        let expected =
            ["Missed: memory should be at most 1.3.", "Missed: p99 should be at most 2."];
        assert_eq!(ratios.misses().collect::<Vec<_>>(), expected);
    }
}
