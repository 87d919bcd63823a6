//! Reads the log since the program's last switch, and says when a replica should vote.

use quorate_host::{CheckpointKind, CheckpointVote, CheckpointVoters, FAILURES_OF_OUTAGE};
use quorate_proof::{ChainRules, Entry};
use quorate_replica::{
    answers::is_unanswered, deploy, mail::Note, reads::PROBE_PATH, ticks::may_delete_data,
    was_called,
};
use quorate_types::{Committee, Index, LogItem, ReplicaId, UnixMillis};
use std::collections::BTreeMap;

#[derive(Clone, Debug)]
pub(in crate::program) struct Tail {
    /// The first entry after the switch.
    pub(super) since: Index,
    /// The first entry that has not been read.
    pub(super) next: Index,
    vote_entries: u64,
    last_call: Option<Index>,
    /// How many requests too few instances have answered.
    unanswered: u32,
    /// Whether a deployment was decided, so that a switch comes anyway.
    has_decision: bool,
    /// The time of the first request of a client, or of a probe that counts like one.
    pub(super) first_request: Option<UnixMillis>,
    /// For each member and kind, the newest switch that a vote in this epoch has named.
    votes: BTreeMap<(ReplicaId, CheckpointKind), Index>,
}

impl Tail {
    pub(in crate::program) fn new(since: Index) -> Self {
        Self {
            since,
            next: since,
            vote_entries: 0,
            last_call: None,
            unanswered: 0,
            has_decision: false,
            first_request: None,
            votes: BTreeMap::new(),
        }
    }

    pub(in crate::program) fn add(&mut self, chain: ChainRules, entry: Index, item: &LogItem) {
        self.next = entry.next();
        if item.entry.starts_with("quorate-policy/") {
            self.votes.clear();
        }
        let Some(exchange) = &item.exchange else { return };
        if let Some(CheckpointVote { replica, since, kind }) =
            CheckpointVote::in_exchange(chain, exchange)
        {
            self.vote_entries += 1;
            // Anybody can send an old vote again.
            let newest = self.votes.entry((replica, kind)).or_insert(since);
            *newest = since.max(*newest);
        }
        if was_called(chain, exchange) {
            self.last_call = Some(entry);
        } else if is_unanswered(&exchange.response) {
            self.unanswered = self.unanswered.saturating_add(1);
        }
        self.has_decision |= deploy::decided(chain, exchange).is_some();
        if self.first_request.is_none()
            && !deploy::is_deployment(chain, &exchange.request)
            && !Note::is_in(&exchange.request)
            && (exchange.request.path != PROBE_PATH || may_delete_data(&exchange.request))
        {
            self.first_request = Entry::parse(&item.entry).ok().map(|entry| entry.time);
        }
    }

    pub(in crate::program) fn voters(
        &self,
        since: Index,
        committee: Committee,
    ) -> CheckpointVoters {
        let mut voters = CheckpointVoters::new(committee);
        for ((replica, kind), _named) in
            self.votes.iter().filter(|(_voter, named)| **named == since)
        {
            voters.add(*replica, *kind);
        }
        voters
    }

    /// Whether a switch follows without any further vote.
    pub(in crate::program) fn is_decided(&self, committee: Committee) -> bool {
        self.has_decision || self.voters(self.since, committee).decision().is_some()
    }

    pub(in crate::program) fn has_cast(
        &self,
        CheckpointVote { replica, since, kind }: CheckpointVote,
    ) -> bool {
        self.votes.get(&(replica, kind)) >= Some(&since)
    }

    /// Whether the program was called in this entry, or in a later one.
    pub(super) fn has_call_since(&self, first: Index) -> bool {
        self.last_call >= Some(first)
    }

    /// Whether a restart could cure what has left requests without an answer. Without a call, the
    /// program has nothing to forget.
    pub(super) fn has_outage(&self) -> bool {
        self.unanswered >= FAILURES_OF_OUTAGE && self.has_call_since(self.since)
    }

    pub(super) fn has_voted(&self, replica: ReplicaId, since: Index) -> bool {
        let kinds = [CheckpointKind::Plain, CheckpointKind::Dump];
        kinds.into_iter().any(|kind| self.has_cast(CheckpointVote { replica, since, kind }))
    }

    /// Whether the log has passed a multiple of the interval after an entry. Votes do not count, or
    /// they would feed a short interval.
    pub(super) fn has_passed(&self, interval: u64, after: Index) -> bool {
        let end = self.next.0 - self.vote_entries;
        self.has_call_since(self.since) && end / interval > after.0 / interval
    }

    /// Returns the switch after which a correct member wants a checkpoint that lacks votes.
    pub(super) fn wanted_by_others(&self, committee: Committee) -> Option<Index> {
        let is_backed = |since: &Index| self.voters(*since, committee).all.has_one_correct();
        let newest = self.votes.values().copied().filter(is_backed).max()?;
        let is_open = self.voters(newest, committee).decision().is_none();
        (newest >= self.since && is_open).then_some(newest)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use quorate_replica::reads::probe;
    use quorate_types::{Exchange, FaultModel, Request, Response, Salt};

    pub(in super::super) const SINCE: Index = Index(15);

    pub(in super::super) fn committee() -> Committee {
        Committee::new(4, FaultModel::Bft).unwrap()
    }

    /// `c` is a call, `e` ends an epoch, and `2@15` is the vote of replica 2 for that switch.
    /// `d2@15` is its vote for a dump, and `u` is a request without an answer.
    pub(in super::super) fn tail(entries: &str) -> Tail {
        let mut tail = Tail::new(SINCE);
        for word in entries.split(' ') {
            let (request, status) = match word.split_once('@') {
                Some((replica, since)) => {
                    let is_dump = replica.starts_with('d');
                    let kind = if is_dump { CheckpointKind::Dump } else { CheckpointKind::Plain };
                    let replica = ReplicaId(replica.trim_start_matches('d').parse().unwrap());
                    let since = Index(since.parse().unwrap());
                    let vote = CheckpointVote { replica, since, kind };
                    (vote.acceptance().into_request(Salt([0; 16])), 409)
                }
                None => (Request { path: "/".into(), ..probe(Salt([0; 16])) }, 200),
            };
            let detail = "too few of the service's instances answered; the request counts as not \
                          executed";
            let response = match word {
                "u" => Response::problem(502, "copies-silent", detail),
                _ => Response::new(status),
            };
            let exchange = Exchange { request: request.into(), response };
            let item = match word {
                "e" => LogItem { entry: "quorate-policy/1".into(), exchange: None, opening: None },
                _ => LogItem { entry: String::new(), exchange: Some(exchange), opening: None },
            };
            tail.add(ChainRules::NEWEST, tail.next, &item);
        }
        tail
    }

    #[test]
    fn an_interval_passes_only_with_a_call_and_not_by_votes() {
        assert!(tail("c c c c c").has_passed(10, SINCE));
        assert!(!tail("c c c c 3@1 3@1 3@15").has_passed(10, SINCE));
        assert!(!tail("e e e e e").has_passed(10, SINCE));
    }

    #[test]
    fn one_member_makes_nobody_rehearse_or_follow() {
        for (entries, wanted) in [
            ("3@15 3@15 3@99", None),
            ("3@15 2@15", Some(15)),
            ("3@15 2@15 2@1", Some(15)),
            ("3@15 e 2@15", None),
            ("3@15 2@15 1@15", None),
            ("3@15 2@15 1@15 3@40 1@40", Some(40)),
            ("3@1 2@1", None),
        ] {
            assert_eq!(tail(entries).wanted_by_others(committee()), wanted.map(Index), "{entries}");
        }
    }

    #[test]
    fn a_replica_votes_again_in_a_new_epoch() {
        assert!(tail("0@15 c").has_voted(ReplicaId(0), SINCE));
        assert!(!tail("0@15 e").has_voted(ReplicaId(0), SINCE));
        assert!(tail("0@15 1@15 2@15").is_decided(committee()));
    }
}
