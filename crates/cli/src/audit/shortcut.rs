//! Chooses a signed state for a member's audit, if the log is pruned or a version is missing.
//!
//! This only chooses where the execution begins. The walk verifies every entry afterwards, and names
//! whatever cannot be read here.

use super::{folder::DataFolder, program::store_in, summary::Beginning};
use quorate_host::{ReplayProgram, program::states::OpenState};
use quorate_proof::{ChainRules, PolicyChain};
use quorate_replica::{deploy, instance::FIRST_INDEX, was_called};
use quorate_types::{Digest, Index, LogItem};
use std::path::Path;

/// A state that replaces entries which the audit cannot execute.
pub(super) struct Shortcut {
    pub(super) state: OpenState,
    missing: Option<Digest>,
}

impl Shortcut {
    /// Returns `None` if the program can execute the whole log, or if no state helps.
    pub(super) fn find(
        log: &DataFolder,
        folder: &Path,
        program: &ReplayProgram,
        policies: &PolicyChain,
    ) -> Option<Self> {
        let (size, items) = log.unverified_items()?;
        let mut needed = Index(log.pruned());
        let mut missing = None;
        if needed <= FIRST_INDEX {
            let chain = ChainRules::of_policy(policies.first().text()).unwrap_or_default();
            let can_get = |version: &Digest| program.can_get(version);
            let (entry, version) = first_missing_call(chain, program.version(), items, can_get)?;
            needed = entry.next();
            missing = Some(version);
        }
        let policies = policies.up_to(size);
        let is_usable = |open: &OpenState| {
            (needed.0..=size).contains(&open.state.next.0)
                && open.signatures.verify(&open.state, policies.newest()).is_some()
        };
        let usable = store_in(folder)?.open_states().into_iter().filter(is_usable);
        let state = usable.max_by_key(|open| open.state.next)?;
        Some(Self { state, missing })
    }

    pub(super) fn beginning(&self) -> Beginning {
        Beginning::SignedState { next: self.state.state.next, missing: self.missing }
    }
}

/// Returns the first request whose version is missing. A version that has executed nothing is not
/// needed.
fn first_missing_call(
    chain: ChainRules,
    first: Digest,
    items: impl Iterator<Item = (Index, LogItem)>,
    can_get: impl Fn(&Digest) -> bool,
) -> Option<(Index, Digest)> {
    let if_missing = |version: Digest| if can_get(&version) { None } else { Some(version) };
    let mut missing = if_missing(first);
    let mut decided = None;
    for (index, item) in items {
        if let Some(exchange) = &item.exchange {
            if let Some(version) = missing
                && was_called(chain, exchange)
            {
                return Some((index, version));
            }
            decided = deploy::decided(chain, exchange).or(decided);
        }
        if item.opening.is_some()
            && let Some(version) = decided.take()
        {
            missing = if_missing(version);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_replica::reads::probe;
    use quorate_types::{
        Acceptance, Exchange, Opening, ReplicaId, Response, Salt, Signature, Slot,
    };

    /// Returns a slot with one entry: a call for `c`, or else the decision for that version.
    fn slot(kind: u8) -> LogItem {
        let acceptance = Acceptance {
            replica: ReplicaId(0),
            deployment: 1,
            version: Digest([kind; 32]),
            serial: 0,
            signature: Signature([0; 64]),
        };
        let salt = Salt([0; 16]);
        let request = if kind == b'c' { probe(salt) } else { acceptance.into_request(salt) };
        let exchange = Exchange { request: request.into(), response: Response::new(200) };
        let zero = Digest::ZERO;
        let opening = Opening { slot: Slot(0), service: zero, table: zero, engine: zero };
        LogItem { entry: String::new(), exchange: Some(exchange), opening: Some(opening) }
    }

    #[test]
    fn only_a_missing_version_that_has_executed_a_request_is_skipped() {
        let missing = Digest([b'x'; 32]);
        for (first, log, entry) in [
            (b'1', "c2c", None),
            (b'1', "cx3c", None),
            (b'1', "cxcc3c", Some(2)),
            (b'x', "c", Some(0)),
        ] {
            let items = (0..).map(Index).zip(log.bytes().map(slot));
            let can_get = |version: &Digest| *version != missing;
            let found = first_missing_call(ChainRules::NEWEST, Digest([first; 32]), items, can_get);
            assert_eq!(found, entry.map(|entry| (Index(entry), missing)), "{log}");
        }
    }
}
