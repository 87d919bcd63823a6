//! A table of results. Each cell collects one value per round.

use serde_json::{Map, Value, json};
use std::fmt::Display;

/// The columns that most tables share.
pub(super) const THROUGHPUT: Column = Column::Median("requests/s", 0);
pub(super) const P50: Column = Column::Median("p50 ms", 1);
pub(super) const P99: Column = Column::Median("p99 ms", 1);

/// A column of numbers: its heading, and how it combines the rounds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Column {
    /// The median, with this many decimal places.
    Median(&'static str, usize),
    /// The median, followed by the lowest and the highest round.
    Ratio(&'static str),
    Sum(&'static str),
}

impl Column {
    fn heading(self) -> &'static str {
        let (Self::Median(heading, _) | Self::Ratio(heading) | Self::Sum(heading)) = self;
        heading
    }

    /// Formats a cell. Rounds whose value is NaN do not count.
    fn format(self, rounds: &[f64]) -> String {
        let (sorted, median) = (sorted(rounds), median(rounds));
        match (self, sorted.as_slice()) {
            (_, []) => "-".to_owned(),
            (Self::Median(_, decimals), _) => format!("{median:.decimals$}"),
            (Self::Ratio(_), [min, .., max]) => format!("{median:.2} ({min:.2} to {max:.2})"),
            (Self::Ratio(_), _) => format!("{median:.2}"),
            (Self::Sum(_), _) => format!("{:.0}", sorted.iter().sum::<f64>()),
        }
    }
}

/// Rows of numbers, in the order in which they were first added.
#[derive(Debug)]
pub(super) struct Table {
    label_headings: Vec<&'static str>,
    columns: Vec<Column>,
    rows: Vec<Row>,
}

#[derive(Debug)]
struct Row {
    labels: Vec<String>,
    /// For each column, the value of each round.
    cells: Vec<Vec<f64>>,
}

impl Table {
    /// Returns an empty table. The labels identify a row, and the columns hold its numbers.
    pub(super) fn new(label_headings: &[&'static str], columns: &[Column]) -> Self {
        Self { label_headings: label_headings.into(), columns: columns.into(), rows: Vec::new() }
    }

    /// Adds one round to the row with these labels, and prints it to show progress. A cell that
    /// does not apply gets NaN.
    pub(super) fn add(&mut self, labels: &[&dyn Display], values: &[f64]) {
        assert_eq!((labels.len(), values.len()), (self.label_headings.len(), self.columns.len()));
        let labels = labels.iter().map(ToString::to_string).collect();
        let round = Row { labels, cells: values.iter().map(|value| vec![*value]).collect() };
        eprint!("{}", self.line(&round));
        match self.rows.iter_mut().find(|row| row.labels == round.labels) {
            Some(row) => row.cells.iter_mut().zip(values).for_each(|(cell, it)| cell.push(*it)),
            None => self.rows.push(round),
        }
    }

    /// Returns the labels of each row, and the median of each of its cells.
    pub(super) fn medians(&self) -> impl Iterator<Item = (&[String], Vec<f64>)> {
        let medians = |row: &Row| row.cells.iter().map(|rounds| median(rounds)).collect();
        self.rows.iter().map(move |row| (row.labels.as_slice(), medians(row)))
    }

    pub(super) fn markdown(&self) -> String {
        let headings: Vec<_> = self.headings().collect();
        let alignments = (0..headings.len()).map(|index| {
            let is_text =
                |row: &Row| row.labels.get(index).is_some_and(|it| it.parse::<u64>().is_err());
            if self.rows.iter().any(is_text) { "---|" } else { "---:|" }
        });
        let lines: String = self.rows.iter().map(|row| self.line(row)).collect();
        format!("| {} |\n|{}\n{lines}", headings.join(" | "), alignments.collect::<String>())
    }

    /// Returns one object per row. It maps each heading to a label, or to the values of all rounds.
    pub(super) fn json(&self) -> Value {
        let object = |row: &Row| {
            let values = row.labels.iter().map(|it| json!(it));
            let values = values.chain(row.cells.iter().map(|it| json!(it)));
            self.headings().map(str::to_owned).zip(values).collect::<Map<_, _>>()
        };
        self.rows.iter().map(object).collect()
    }

    fn headings(&self) -> impl Iterator<Item = &'static str> {
        self.label_headings.iter().copied().chain(self.columns.iter().map(|it| it.heading()))
    }

    fn line(&self, row: &Row) -> String {
        let cells = self.columns.iter().zip(&row.cells).map(|(column, cell)| column.format(cell));
        let cells: Vec<_> = row.labels.iter().cloned().chain(cells).collect();
        format!("| {} |\n", cells.join(" | "))
    }
}

fn sorted(values: &[f64]) -> Vec<f64> {
    let mut values: Vec<_> = values.iter().copied().filter(|value| !value.is_nan()).collect();
    values.sort_by(f64::total_cmp);
    values
}

fn median(values: &[f64]) -> f64 {
    let values = sorted(values);
    match values.len() {
        0 => f64::NAN,
        count => f64::midpoint(values[(count - 1) / 2], values[count / 2]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_shows_the_median_of_its_rounds_the_range_of_a_ratio_and_all_errors() {
        let columns = [THROUGHPUT, Column::Ratio("ratio"), Column::Sum("errors")];
        let mut table = Table::new(&["system", "connections"], &columns);
        for (per_second, ratio) in [(10.0, 1.5), (900.0, 0.5), (20.4, 1.0)] {
            table.add(&[&"a", &100], &[per_second, ratio, 1.0]);
        }
        table.add(&[&"b", &1], &[1.0, f64::NAN, 0.0]);
        table.add(&[&"b", &1], &[3.0, f64::NAN, 0.0]);
        let expected = "| system | connections | requests/s | ratio | errors |\n\
                        |---|---:|---:|---:|---:|\n\
                        | a | 100 | 20 | 1.00 (0.50 to 1.50) | 3 |\n\
                        | b | 1 | 2 | - | 0 |\n";
        assert_eq!(table.markdown(), expected);
        assert_eq!(table.json()[0]["requests/s"], json!([10.0, 900.0, 20.4]));
        assert_eq!(table.json()[1]["system"], "b");
    }
}
