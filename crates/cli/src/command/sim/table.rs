//! Formats numbers and table rows for the text output.

use std::fmt::Write as _;

/// The width of a table, in characters.
const WIDTH: usize = 96;

const LABEL_WIDTH: usize = 11;

/// Formats a number with commas as thousands separators.
pub(super) fn with_commas(number: u64) -> String {
    let digits = number.to_string();
    let mut out = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

/// Appends a row with a label, and wraps it between cells if it is too long.
pub(super) fn row(out: &mut String, label: &str, cells: impl IntoIterator<Item = String>) {
    let mut line = format!("{label:<LABEL_WIDTH$}");
    let mut empty = true;
    for cell in cells {
        if !empty && line.chars().count() + 2 + cell.chars().count() > WIDTH {
            let _ = writeln!(out, "{},", line.trim_end());
            line = " ".repeat(LABEL_WIDTH);
            empty = true;
        }
        let separator = if empty { "" } else { ", " };
        let _ = write!(line, "{separator}{cell}");
        empty = false;
    }
    let _ = writeln!(out, "{}", line.trim_end());
}

/// Formats each name and its count as a cell, with the largest count first.
pub(super) fn count_cells<'a>(
    counts: impl IntoIterator<Item = (&'a &'static str, &'a u64)>,
) -> Vec<String> {
    let mut counts: Vec<_> = counts.into_iter().collect();
    counts.sort_by_key(|&(name, count)| (std::cmp::Reverse(*count), *name));
    let cells: Vec<String> =
        counts.into_iter().map(|(name, count)| format!("{name} {}", with_commas(*count))).collect();
    if cells.is_empty() { vec!["none".to_owned()] } else { cells }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digits_are_grouped_in_threes() {
        let all = [0, 12, 999, 1_000, 45_678, 1_234_567].map(with_commas);
        assert_eq!(all, ["0", "12", "999", "1,000", "45,678", "1,234,567"]);
    }

    #[test]
    fn a_row_wraps_between_cells() {
        let mut out = String::new();
        row(&mut out, "faults", (0..12).map(|n| format!("a-kind-of-fault {n}")));
        assert!(
            out.lines().count() > 1 && out.lines().all(|line| line.chars().count() <= WIDTH + 1)
        );
        assert!(out.starts_with("faults     a-kind-of-fault 0, a-kind"), "{out}");
        assert!(out.lines().nth(1).unwrap().starts_with("           a-kind-of-fault"), "{out}");
    }

    #[test]
    fn counts_are_sorted_with_the_largest_first() {
        let counts = std::collections::BTreeMap::from([("crash", 3), ("cut", 12), ("boast", 3)]);
        assert_eq!(count_cells(&counts), ["cut 12", "boast 3", "crash 3"]);
        assert_eq!(count_cells([]), ["none"]);
    }
}
