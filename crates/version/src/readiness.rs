//! Decides when a listening program is ready for requests.
//!
//! A replay reveals an early start only if an answer differs. A program that acknowledges writes
//! while it still loads its data reveals nothing, so its operator must configure when it is ready.
//! The replica sends no probe, because the first request ends the agreed start-up clock.

use std::time::Duration;

/// What the replica waits for after a program has begun to listen.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Readiness {
    /// Text that the program prints once it is ready.
    pub output: Option<String>,
    /// How long to wait after that.
    pub wait: Duration,
}

/// Looks for a text in output that arrives in pieces.
#[derive(Debug, Default)]
pub struct TextSearch {
    /// The text to find. It is empty once it was found.
    wanted: Vec<u8>,
    /// The last bytes, which may hold the start of the text.
    tail: Vec<u8>,
}

impl TextSearch {
    /// Begins to search for a text.
    pub fn new(wanted: &str) -> Self {
        Self { wanted: wanted.into(), tail: Vec::new() }
    }

    /// Whether the text has occurred.
    pub fn has_found(&self) -> bool {
        self.wanted.is_empty()
    }

    /// Searches the next part of the output.
    pub fn feed(&mut self, bytes: &[u8]) {
        if self.has_found() {
            return;
        }
        self.tail.extend_from_slice(bytes);
        if self.tail.windows(self.wanted.len()).any(|it| it == self.wanted) {
            self.wanted.clear();
        }
        self.tail.drain(..self.tail.len().saturating_sub(self.wanted.len()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_is_found_however_the_output_is_split() {
        let output = "loading\nis rea\nis ready: 7 rows\n".as_bytes();
        for size in 1..=output.len() {
            let mut ready = TextSearch::new("is ready");
            let mut other = TextSearch::new("is Ready");
            for piece in output.chunks(size) {
                ready.feed(piece);
                other.feed(piece);
            }
            assert!(ready.has_found() && !other.has_found(), "pieces of {size}");
        }
    }
}
