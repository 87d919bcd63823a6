//! Writes the rows of `quorate log`, in which a user's text stays text.

use quorate_node::record::{Mark, Row, RowKind};
use quorate_system::text::{utc, visible};

const COLUMNS: [&str; 9] =
    ["entry", "time", "organisation", "person", "key", "method", "path", "status", "note"];

#[derive(Clone, Copy)]
pub(super) enum RowFormat {
    Text,
    Json,
    Csv,
}

impl RowFormat {
    pub(super) fn heading(self) -> String {
        if matches!(self, Self::Csv) { csv_line(COLUMNS) } else { String::new() }
    }

    /// Returns a row with the end of its line.
    pub(super) fn line(self, row: &Row) -> String {
        match self {
            Self::Text => text_of(row),
            Self::Json => format!("{}\n", row.json()),
            Self::Csv => csv_of(row),
        }
    }
}

fn text_of(Row { index, time, signer, kind }: &Row) -> String {
    let what = match kind {
        RowKind::Request { method, target, status, mark } => {
            let signer = signer.as_ref().map_or_else(|| "-".to_owned(), ToString::to_string);
            let mark = mark.map(|mark| format!(" ({})", mark.words())).unwrap_or_default();
            format!("{signer}  {status}{mark}  {method} {target}")
        }
        RowKind::Event(words) => format!("* {words}"),
        RowKind::Routine(words) => format!("* {words}"),
    };
    format!("{index:>7}  {}  {}\n", utc(*time), visible(&what, ""))
}

fn csv_of(Row { index, time, signer, kind }: &Row) -> String {
    let organisation =
        signer.as_ref().and_then(|it| it.organisation.as_deref()).unwrap_or_default();
    let person = signer.as_ref().and_then(|it| it.person.as_deref()).unwrap_or_default();
    let key = signer.as_ref().map_or("", |signer| &signer.key);
    let (method, path, status, note) = match kind {
        RowKind::Request { method, target, status, mark } => {
            (&**method, &**target, status.to_string(), mark.map_or("", Mark::words))
        }
        RowKind::Event(words) => ("", "", String::new(), &**words),
        RowKind::Routine(words) => ("", "", String::new(), *words),
    };
    let (index, time) = (index.to_string(), utc(*time));
    csv_line([&index, &time, organisation, person, key, method, path, &status, note])
}

/// A spreadsheet would take a cell that begins like a formula for one, even in quotes.
fn csv_line(cells: [&str; COLUMNS.len()]) -> String {
    let quoted = cells.map(|cell| {
        let is_formula = cell.trim_start_matches(' ').starts_with(['=', '+', '-', '@', '\t', '\r']);
        let guard = if is_formula { "'" } else { "" };
        format!("\"{guard}{}\"", visible(cell, "").replace('"', "\"\""))
    });
    quoted.join(",") + "\r\n"
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::UnixMillis;

    #[test]
    fn a_users_text_is_no_formula_and_no_further_line() {
        let (method, target) = (" =CMD".to_owned(), "/a\",\"b\n\x1b[2J".to_owned());
        let kind = RowKind::Request { method, target, status: 200, mark: Some(Mark::Repeated) };
        let row = Row { index: 3, time: UnixMillis(0), signer: None, kind };
        assert_eq!(
            RowFormat::Csv.line(&row),
            "\"3\",\"1970-01-01T00:00:00.000Z\",\"\",\"\",\"\",\"' =CMD\",\
             \"/a\"\",\"\"b\\n\\u{1b}[2J\",\"200\",\"repeated answer\"\r\n"
        );
        assert!(RowFormat::Text.line(&row).ends_with("=CMD /a\",\"b\\n\\u{1b}[2J\n"));
    }
}
