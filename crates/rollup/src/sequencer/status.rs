//! What a sequencer reports to clients and operators.

use super::{
    Sequencer,
    instance::{InstanceStatus, replay::Difference},
    leader::Leader,
    role::Role,
};
use crate::{accusation::QuorumOutcome, record::RequestId, units::Position};
use quorate_proof::receipt::FinalReceipt;
use quorate_types::Index;

/// The progress of a request.
#[derive(Debug)]
pub enum RequestStatus {
    /// This sequencer does not know the request.
    Unknown,
    /// It was executed at this position, and is not final yet.
    Pending(u64),
    /// It is final.
    Final(Box<FinalReceipt>),
    /// It was executed, but the replicas' instances did not confirm the sequencer's answer.
    Unconfirmed,
}

/// A sequencer's status, for operators.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SequencerStatus {
    /// Its role.
    pub role: Role,
    /// The current term.
    pub term: u64,
    /// The leader, according to the base layer.
    pub leader: Option<u8>,
    /// Whether a standby also has every answer.
    pub paired: bool,
    /// The number of filled positions.
    pub soft: u64,
    /// The number of final positions.
    pub settled: u64,
    /// The size of the records that are not final.
    pub unposted_bytes: u64,
    /// How long the oldest record has waited to become final.
    pub age_ms: u64,
    /// The version of the layer's execution.
    pub version: u32,
    /// The reason why its instance does not serve, once every attempt to replay has failed.
    pub difference: Option<Difference>,
    /// The position of its checkpoint.
    pub checkpoint: u64,
    /// The number of records in memory.
    pub records_kept: u64,
    /// How many states of the base layer it has installed since its start.
    pub installs: u64,
    /// Its instance, if the service is a program.
    pub instance: Option<InstanceStatus>,
}

impl Sequencer {
    /// Returns the progress of a request.
    pub fn request_status(&self, id: &RequestId) -> RequestStatus {
        let found = self.tail.lookup(id, &self.base, &self.cx).map(|(position, _)| position);
        let found = found.or_else(|| self.tail.answers().last_error(id));
        found.map_or(RequestStatus::Unknown, |position| self.status_at(position))
    }

    /// Returns the progress of a request that was answered at `position`. A refused request has a
    /// position too, but spends no key, so its id may lead to another request.
    pub fn answer_status(&self, id: &RequestId, position: u64) -> RequestStatus {
        match self.tail.answers().get(Position(position)) {
            Some(answer) if answer.id == *id => self.status_at(Position(position)),
            _ => self.request_status(id),
        }
    }

    fn status_at(&self, position: Position) -> RequestStatus {
        match self.tail.answers().final_receipt(position) {
            _ if self.tail.answers().is_unconfirmed(position) => RequestStatus::Unconfirmed,
            Some(receipt) => RequestStatus::Final(Box::new(receipt)),
            None if position < self.tail.settled() => RequestStatus::Unknown,
            None => RequestStatus::Pending(position.0),
        }
    }

    /// Returns the quorum's outcome at a position, if it is cached.
    pub fn quorum_outcome(&self, position: u64) -> Option<QuorumOutcome> {
        self.tail.answers().quorum_outcome(Position(position))
    }

    /// Returns the status.
    pub fn status(&self) -> SequencerStatus {
        let is_upgrading =
            self.role.leader().is_some_and(|it| it.is_upgrading(&self.tail, &self.base));
        SequencerStatus {
            // A leader takes no request before the upgrade.
            role: if is_upgrading { Role::Claiming } else { self.role.kind() },
            term: self.base.layer().term,
            leader: self.base.layer().leader,
            paired: self.base.is_paired(),
            soft: self.tail.next().0,
            settled: self.tail.settled().0,
            unposted_bytes: self.tail.chain().bytes_from(self.tail.settled()),
            age_ms: self.tail.age_ms(&self.cx),
            version: self.base.layer().version(),
            difference: self.instance.fatal_difference(),
            checkpoint: self.tail.chain().start.next.0,
            records_kept: self.tail.chain().record_count(),
            installs: self.base.installs(),
            instance: self.instance.status(self.knows_deployment(), &self.tail, &self.cx),
        }
    }

    /// Whether a decided deployment waits for its position.
    fn knows_deployment(&self) -> bool {
        let is_deployment = |entry| {
            let request = self.fetcher.fetched().get(&entry);
            request.is_some_and(|it| self.tail.chain().executor.deployed_version(it).is_some())
        };
        self.role.leader().is_some_and(Leader::has_deployments)
            || self.base.layer().waiting.iter().any(|forced| is_deployment(forced.entry))
    }

    /// The first unread entry of the base layer's log.
    pub fn cursor(&self) -> Index {
        self.base.cursor()
    }

    /// The first position that is not final.
    pub fn settled(&self) -> Position {
        self.tail.settled()
    }
}
