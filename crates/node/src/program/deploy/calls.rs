//! Reads from the log which versions have executed requests. The replica's own instance cannot tell
//! that, because it may lag in an older version.

use quorate_proof::ChainRules;
use quorate_replica::{answers::is_unanswered, deploy, reads::is_start_probe, was_called};
use quorate_types::{Digest, Index, LogItem, Refusal};

/// The entries of a log, in order. They begin with a slot, or with a decision.
pub(super) trait Entries: Iterator<Item = Result<(Index, LogItem), Refusal>> {}

impl<T: Iterator<Item = Result<(Index, LogItem), Refusal>>> Entries for T {}

/// What the newest version has executed.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Calls {
    /// Its first request has this entry.
    First(Index),
    /// It has executed nothing, although a replica has ordered a probe.
    SilentProbe,
    None,
}

/// Finds the first call after the slot of the entry `decided`. The rest of that slot still belongs
/// to the previous version.
pub(super) fn find_calls(
    chain: ChainRules,
    decided: Option<Index>,
    entries: impl Entries,
) -> Result<Calls, Refusal> {
    let mut calls = Calls::None;
    let mut is_in_deciding_slot = false;
    for entry in entries {
        let (index, item) = entry?;
        if is_in_deciding_slot || decided == Some(index) {
            is_in_deciding_slot = item.opening.is_none();
            continue;
        }
        let Some(exchange) = item.exchange else { continue };
        if was_called(chain, &exchange) {
            return Ok(Calls::First(index));
        }
        if is_start_probe(&exchange.request) && is_unanswered(&exchange.response) {
            calls = Calls::SilentProbe;
        }
    }
    Ok(calls)
}

/// The versions at one point of the log, as far as they are known.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) struct Versions {
    pub(super) running: Option<Digest>,
    /// The last one that has executed a request.
    pub(super) served: Option<Digest>,
}

impl Versions {
    /// Returns the versions after these entries.
    pub(super) fn after(
        mut self,
        chain: ChainRules,
        entries: impl Entries,
    ) -> Result<Self, Refusal> {
        let mut decided = None;
        for entry in entries {
            let (_index, item) = entry?;
            if let Some(exchange) = &item.exchange {
                decided = deploy::decided(chain, exchange).or(decided);
                if was_called(chain, exchange) {
                    self.served = self.running;
                }
            }
            if item.opening.is_some() {
                self.running = decided.take().or(self.running);
            }
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_replica::reads::probe;
    use quorate_types::{
        Acceptance, Exchange, Opening, ReplicaId, Response, Salt, Signature, Slot,
    };

    const CHAIN: ChainRules = ChainRules::NEWEST;
    const OPENING: Opening =
        Opening { slot: Slot(0), service: Digest::ZERO, table: Digest::ZERO, engine: Digest::ZERO };
    const SILENT: &str =
        "too few of the service's instances answered; the request counts as not executed";

    fn version(name: u8) -> Digest {
        Digest([name; 32])
    }

    /// Builds a log from slots. `c` is a call, `s` a silent probe, `-` an entry without a request,
    /// and a digit decides that version.
    fn log(slots: &str) -> impl Entries {
        let mut items = Vec::new();
        for slot in slots.split(' ') {
            items.extend(slot.bytes().map(|kind| LogItem {
                entry: String::new(),
                exchange: exchange(kind),
                opening: None,
            }));
            items.last_mut().unwrap().opening = Some(OPENING);
        }
        (0..).map(Index).zip(items).map(Ok)
    }

    fn exchange(kind: u8) -> Option<Exchange> {
        let request = probe(Salt([0; 16]));
        let (request, response) = match kind {
            b'-' => return None,
            b'c' => (request, Response::new(404)),
            b's' => (request, Response::problem(502, "copies-silent", SILENT)),
            digit => {
                let acceptance = Acceptance {
                    replica: ReplicaId(0),
                    deployment: 1,
                    version: version(digit - b'0'),
                    serial: 0,
                    signature: Signature([0; 64]),
                };
                (acceptance.into_request(request.salt), Response::new(200))
            }
        };
        Some(Exchange { request: request.into(), response })
    }

    #[test]
    fn only_an_executed_request_after_the_deciding_slot_is_a_call_of_the_new_version() {
        for (slots, decided, calls) in [
            ("- -", None, Calls::None),
            ("- c", None, Calls::First(Index(1))),
            ("2cc -", Some(0), Calls::None),
            ("2c s -", Some(0), Calls::SilentProbe),
            ("2 s -c c", Some(0), Calls::First(Index(3))),
        ] {
            assert_eq!(find_calls(CHAIN, decided.map(Index), log(slots)), Ok(calls), "{slots}");
        }
    }

    #[test]
    fn a_version_without_a_call_has_never_served() {
        let known = Versions { running: Some(version(1)), served: Some(version(0)) };
        for (before, slots, served) in [
            (known, "2 s 3", Some(0)),
            (known, "2c 3", Some(1)),
            (known, "c 2 c 3 s", Some(2)),
            (Versions::default(), "c 3", None),
            (Versions::default(), "c 2 c 3", Some(2)),
        ] {
            let expected = Versions { running: Some(version(3)), served: served.map(version) };
            assert_eq!(before.after(CHAIN, log(slots)), Ok(expected), "{slots}");
        }
    }
}
