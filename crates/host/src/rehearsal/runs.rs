//! Compares two runs of the same requests, of which one had restarts. The doctor uses this.

use super::marks::MarkSearch;
use quorate_types::{Exchange, Index, Response};
use std::collections::BTreeSet;

/// What the responses after a restart say about the data that earlier requests wrote.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ShownData {
    /// They show all that they show without the restart.
    Kept,
    /// The response at this position lacks something, and no other one has it.
    Lost(usize),
    /// They show no written word, even without the restart.
    Unknown,
}

impl ShownData {
    /// Judges the run that got the responses `restarted`, and had a restart before one position.
    #[must_use]
    pub fn after_restart(plain: &[Exchange], restarted: &[Response], position: usize) -> Self {
        let mut search = MarkSearch::new();
        for (entry, exchange) in (0..).zip(&plain[..position.min(plain.len())]) {
            search.add(Index(entry), exchange);
        }
        let mut expected = Vec::new();
        let mut shown = BTreeSet::new();
        for (Exchange { request, response }, other) in plain.iter().zip(restarted).skip(position) {
            expected.push(search.marks.shown(request, &response.body));
            shown.extend(search.marks.shown(request, &other.body));
        }
        match expected.iter().position(|marks| !marks.is_subset(&shown)) {
            Some(offset) => Self::Lost(position + offset),
            None if expected.iter().all(BTreeSet::is_empty) => Self::Unknown,
            None => Self::Kept,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rehearsal::tests::exchange;

    #[test]
    fn a_changed_response_is_a_loss_only_if_it_lacks_a_written_word() {
        let run = |page| [exchange("POST /", "oolong", 200, ""), exchange("GET /", "", 200, page)];
        for (plain, restarted, expected) in [
            ("oolong, visit 7", "visit 1, Oolong", ShownData::Kept),
            ("oolong", "no teas", ShownData::Lost(1)),
            ("1 tea", "0 teas", ShownData::Unknown),
        ] {
            let restarted = run(restarted).map(|exchange| exchange.response);
            assert_eq!(ShownData::after_restart(&run(plain), &restarted, 1), expected);
        }
    }
}
