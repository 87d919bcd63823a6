//! The canonical form of an instance's reply, and the vote on replies.

use crate::{
    auth::message_digest,
    exchange::{Header, sorted_headers},
};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, response::Parts};
use quorate_proof::passing::response_field_passes;
use quorate_types::{Committee, Digest, ReplicaId, Tally};

/// How many bytes of a difference are shown.
const EXCERPT_BYTES_MAX: usize = 60;

/// The part of a response that is voted on and passed to the client.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    pub(crate) headers: Vec<Header>,
    pub(crate) body: Bytes,
}

impl Reply {
    /// Drops the hop-by-hop headers, and those that differ between correct instances.
    pub(crate) fn new(method: &str, head: &Parts, body: Bytes) -> Self {
        // Unlike a replica's gateway, the client side has no CORS rules and encodes nothing.
        let passes = |name: &str| {
            response_field_passes(name)
                || name.starts_with("access-control-")
                || matches!(name, "set-cookie" | "content-encoding")
                || name == "content-length" && method == "HEAD"
        };
        Self { status: head.status.as_u16(), headers: sorted_headers(&head.headers, passes), body }
    }

    /// Returns the digest by which replies are compared.
    pub(crate) fn digest(&self) -> Digest {
        message_digest("quorate-reply/1", &[&self.status.to_be_bytes()], &self.headers, &self.body)
    }

    pub(crate) fn header_map(&self) -> HeaderMap {
        let parse = |it: &Header| Some((it.0.parse().ok()?, HeaderValue::from_bytes(&it.1).ok()?));
        self.headers.iter().filter_map(parse).collect()
    }

    /// Describes briefly how `other` differs from this reply.
    pub(crate) fn difference(&self, other: &Self) -> String {
        if self.status != other.status {
            return format!("status {} instead of {}", other.status, self.status);
        }
        let differs = |(a, b): &(&Header, &Header)| a != b;
        if let Some((ours, theirs)) = self.headers.iter().zip(&other.headers).find(differs) {
            let text = |(name, value): &Header| format!("`{name}: {}`", excerpt(value, 0));
            return format!("{} instead of {}", text(theirs), text(ours));
        }
        if self.headers.len() != other.headers.len() {
            return "the number of headers differs".to_owned();
        }
        let pairs = self.body.iter().zip(&other.body);
        let index = pairs.take_while(|(a, b)| a == b).count();
        let from = index.saturating_sub(20);
        let (ours, theirs) = (excerpt(&self.body, from), excerpt(&other.body, from));
        format!("the body has `{theirs}` instead of `{ours}`")
    }
}

fn excerpt(bytes: &[u8], from: usize) -> String {
    let to = bytes.len().min(from + EXCERPT_BYTES_MAX);
    String::from_utf8_lossy(bytes.get(from..to).unwrap_or_default()).into_owned()
}

/// Counts equal replies.
#[derive(Debug)]
pub(crate) struct ReplyBallot {
    committee: Committee,
    votes: Vec<(Digest, Reply, Tally)>,
    silent: Tally,
}

/// The state of the vote on a reply.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum BallotState {
    /// f + 1 replies are equal.
    Agreed,
    /// f + 1 equal replies are still possible.
    Open,
    /// f + 1 equal replies are no longer possible.
    Failed,
}

impl ReplyBallot {
    pub(crate) fn new(committee: Committee) -> Self {
        Self { committee, votes: Vec::new(), silent: Tally::new(committee) }
    }

    /// Counts an instance's reply; `None` if it gave none.
    pub(crate) fn add(&mut self, replica: ReplicaId, reply: Option<Reply>) -> BallotState {
        match reply {
            None => drop(self.silent.add(replica)),
            Some(reply) => {
                let digest = reply.digest();
                let index = self.votes.iter().position(|vote| vote.0 == digest);
                let index = index.unwrap_or_else(|| {
                    self.votes.push((digest, reply, Tally::new(self.committee)));
                    self.votes.len() - 1
                });
                self.votes[index].2.add(replica);
            }
        }
        let counts = self.votes.iter().map(|vote| vote.2.count());
        let most = counts.clone().max().unwrap_or(0);
        let counted = counts.sum::<usize>() + self.silent.count();
        match most + self.committee.n().saturating_sub(counted) {
            _ if most >= self.committee.one_correct() => BallotState::Agreed,
            possible if possible >= self.committee.one_correct() => BallotState::Open,
            _ => BallotState::Failed,
        }
    }

    /// Returns the reply that f + 1 instances gave, and those instances.
    pub(crate) fn agreed(&self) -> Option<(&Reply, &Tally)> {
        let vote = self.votes.iter().find(|vote| vote.2.has_one_correct())?;
        Some((&vote.1, &vote.2))
    }

    /// Returns the reply that came first.
    pub(crate) fn first(&self) -> Option<(&Reply, &Tally)> {
        self.votes.first().map(|vote| (&vote.1, &vote.2))
    }

    /// Returns each instance that replied differently, with the difference.
    pub(crate) fn deviations(&self) -> Vec<(u16, String)> {
        let Some((agreed, _)) = self.agreed() else { return Vec::new() };
        let others = self.votes.iter().filter(|vote| !vote.2.has_one_correct());
        let replies = others.flat_map(|vote| vote.2.members().map(|it| (it.0, &vote.1)));
        replies.map(|(replica, reply)| (replica, agreed.difference(reply))).collect()
    }

    /// Explains why there is no agreement.
    pub(crate) fn failure_reason(&self) -> String {
        match self.votes.as_slice() {
            [] => "no instance replied".to_owned(),
            [_] => "fewer than f + 1 instances replied".to_owned(),
            [first, .., last] => {
                format!("the instances replied differently: {}", first.1.difference(&last.1))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::FaultModel;

    fn reply(status: u16, body: &'static str) -> Reply {
        let parts = http::Response::builder()
            .status(status)
            .header("date", body)
            .header("content-type", "text/plain")
            .body(())
            .unwrap()
            .into_parts();
        Reply::new("GET", &parts.0, Bytes::from_static(body.as_bytes()))
    }

    #[test]
    fn clients_get_the_cors_and_encoding_headers_and_the_length_after_head() {
        let names = ["access-control-allow-origin", "content-encoding", "content-length", "date"];
        let response = names.iter().fold(http::Response::builder(), |it, name| it.header(*name, 1));
        let head = response.body(()).unwrap().into_parts().0;
        for (method, count) in [("GET", 2), ("HEAD", 3)] {
            let reply = Reply::new(method, &head, Bytes::new());
            assert!(reply.headers.iter().map(|it| &it.0).eq(&names[..count]), "{reply:?}");
        }
    }

    #[test]
    fn two_equal_replies_of_three_are_accepted_and_the_third_is_reported() {
        let committee = Committee::new(3, FaultModel::Hybrid).unwrap();
        let mut ballot = ReplyBallot::new(committee);
        assert_eq!(ballot.add(ReplicaId(0), Some(reply(200, "total 5"))), BallotState::Open);
        assert_eq!(ballot.add(ReplicaId(1), Some(reply(200, "total 9"))), BallotState::Open);
        assert_eq!(ballot.add(ReplicaId(2), Some(reply(200, "total 5"))), BallotState::Agreed);
        let deviations = ballot.deviations();
        assert_eq!(deviations[0].0, 1);
        assert!(deviations[0].1.contains("`total 9` instead of `total 5`"), "{}", deviations[0].1);
        let mut ballot = ReplyBallot::new(committee);
        ballot.add(ReplicaId(0), None);
        ballot.add(ReplicaId(1), Some(reply(200, "a")));
        assert_eq!(ballot.add(ReplicaId(2), Some(reply(500, "a"))), BallotState::Failed);
        assert!(ballot.failure_reason().contains("status 500 instead of 200"));
    }
}
