//! Runs one engine. The test builds every input, and sees every effect.

use super::*;
use crate::Verdict;
use crate::{Accusation, Stable};
use std::time::Duration;

pub(super) struct Rig {
    pub(super) cluster: MacCluster,
    pub(super) engine: Pbft<TestCommand>,
    pub(super) now: Time,
    /// Every record that it wrote.
    pub(super) records: Vec<Record<TestCommand>>,
    pub(super) me: ReplicaId,
}

pub(super) type Effects = Vec<Effect<Pbft<TestCommand>>>;

impl Rig {
    /// Replica `me` of `n`, started on an empty disk.
    pub(super) fn new(n: u16, me: u16) -> Self {
        Self::on(MacCluster::new(n), me)
    }

    pub(super) fn on(cluster: MacCluster, me: u16) -> Self {
        let me = ReplicaId(me);
        let engine = cluster.pbft(me);
        let now = Time(1_000_000_000);
        let mut rig = Self { cluster, engine, now, records: Vec::new(), me };
        rig.handle(Input::Start { records: Vec::new(), stable: Stable::genesis() });
        rig
    }

    pub(super) fn handle(&mut self, input: Input<Pbft<TestCommand>>) -> Effects {
        let mut out = Outbox::new();
        self.engine.handle(self.now.into(), input, &mut out);
        let effects: Effects = out.drain().collect();
        self.records.extend(effects.iter().filter_map(|effect| match effect {
            Effect::Persist { record, .. } | Effect::Note { record, .. } => Some(record.clone()),
            _ => None,
        }));
        effects
    }

    /// The same replica after a crash, from what it wrote.
    pub(super) fn restart(&mut self) -> Effects {
        self.restart_at(Stable::genesis())
    }

    /// Restarts the replica with the state after a slot still on disk.
    pub(super) fn restart_at(&mut self, stable: Stable) -> Effects {
        self.engine = self.cluster.pbft(self.me);
        let records = self.records.clone();
        self.handle(Input::Start { records, stable })
    }

    pub(super) fn receive(&mut self, via: u16, body: Body<TestCommand>) -> Effects {
        let message = self.cluster.message(body);
        let via = ReplicaId(via);
        let Delivery { signer, via, message } = self.cluster.verified(via, message).expect("valid");
        self.handle(Input::Message { signer, via, message })
    }

    pub(super) fn wants(&self, via: u16, body: Body<TestCommand>) -> bool {
        self.engine.wants(ReplicaId(via), &self.cluster.message(body))
    }

    pub(super) fn propose(&self, view: u64, slot: u64, command: u64) -> Body<TestCommand> {
        let command = Some(Arc::new(TestCommand(command)));
        let primary = self.cluster.committee.primary(View(view)).0;
        let digest = digest_of(command.as_deref());
        let vote = self.cluster.vote(primary, Phase::PrePrepare, view, slot, digest);
        Body::PrePrepare(PrePrepare { vote, command })
    }

    pub(super) fn prepare(&self, by: u16, view: u64, slot: u64, command: u64) -> Body<TestCommand> {
        Body::Prepare(self.cluster.vote(by, Phase::Prepare, view, slot, digest(command)))
    }

    pub(super) fn commit(&self, by: u16, view: u64, slot: u64, command: u64) -> Body<TestCommand> {
        Body::Commit(self.cluster.vote(by, Phase::Commit, view, slot, digest(command)))
    }

    /// Answers every `Judge` in these effects.
    pub(super) fn answer(&mut self, asked: &Effects, accept: bool) -> Effects {
        self.give(asked, if accept { Verdict::Accepted } else { Verdict::Refused })
    }

    pub(super) fn give(&mut self, asked: &Effects, verdict: Verdict) -> Effects {
        let mut effects = Vec::new();
        for effect in asked {
            if let Effect::Judge { slot, view, digest, .. } = effect {
                let slot = *slot;
                let view = *view;
                let digest = *digest;
                effects.extend(self.handle(Input::Verdict {
                    instance: 0,
                    slot,
                    view,
                    digest,
                    verdict,
                }));
            }
        }
        effects
    }

    /// Delivers a proposal and accepts it.
    pub(super) fn accept(&mut self, view: u64, slot: u64, command: u64) -> Effects {
        let primary = self.cluster.committee.primary(View(view)).0;
        let body = self.propose(view, slot, command);
        let asked = self.receive(primary, body);
        self.answer(&asked, true)
    }

    pub(super) fn prepared(&self, view: u64, slot: u64, command: u64) -> Prepared {
        let committee = self.cluster.committee;
        let header = Header { view: View(view), slot: Slot(slot), digest: digest(command) };
        let ballot = |by: ReplicaId, phase| {
            let vote = self.cluster.vote(by.0, phase, view, slot, digest(command));
            Ballot { signer: by, signature: vote.signature }
        };
        let primary = committee.primary(View(view));
        let backups = committee.replicas().filter(|it| *it != primary);
        let backups = backups.take(committee.quorum() - 1);
        Prepared {
            header,
            proposal: ballot(primary, Phase::PrePrepare),
            prepares: backups.map(|by| ballot(by, Phase::Prepare)).collect(),
        }
    }

    /// A decision that the others made without this replica.
    pub(super) fn decided(&self, view: u64, slot: u64, command: u64) -> Decided<TestCommand> {
        let others = self.cluster.committee.replicas().filter(|it| *it != self.me);
        self.decided_by(others, view, slot, command)
    }

    pub(super) fn decided_by(
        &self,
        voters: impl Iterator<Item = ReplicaId>,
        view: u64,
        slot: u64,
        command: u64,
    ) -> Decided<TestCommand> {
        let header = Header { view: View(view), slot: Slot(slot), digest: digest(command) };
        let ballot = |by: ReplicaId| {
            let vote = self.cluster.vote(by.0, Phase::Commit, view, slot, digest(command));
            Ballot { signer: by, signature: vote.signature }
        };
        let commits = voters.take(self.cluster.committee.quorum()).map(ballot).collect();
        Decided { header, command: Some(Arc::new(TestCommand(command))), commits }
    }

    pub(super) fn view_change(&self, by: u16, view: u64, prepared: Vec<Prepared>) -> ViewChange {
        self.view_change_above(by, view, 0, prepared)
    }

    pub(super) fn view_change_above(
        &self,
        by: u16,
        view: u64,
        stable: u64,
        prepared: Vec<Prepared>,
    ) -> ViewChange {
        let certificate = (stable > 0).then(|| Arc::new(certificate(Slot(stable))));
        let mut view_change = ViewChange {
            view: View(view),
            stable: Slot(stable),
            certificate,
            prepared,
            signer: ReplicaId(by),
            signature: Signature([0; 64]),
        };
        let bytes = view_change.statement(&self.cluster.domain, self.cluster.instance);
        view_change.signature = self.cluster.key(ReplicaId(by)).sign(&bytes);
        view_change
    }

    pub(super) fn new_view(&self, view: u64, view_changes: Vec<ViewChange>) -> NewView {
        let signer = self.cluster.committee.primary(View(view));
        let mut new_view =
            NewView { view: View(view), view_changes, signer, signature: Signature([0; 64]) };
        let bytes = new_view.statement(&self.cluster.domain, self.cluster.instance);
        new_view.signature = self.cluster.key(signer).sign(&bytes);
        new_view
    }

    pub(super) fn status(&self) -> Status {
        Status {
            view: self.engine.view(),
            active: true,
            suspects: false,
            pull: false,
            round: 0,
            stable: Slot(0),
            committed: Slot(0),
            stages: Vec::new(),
        }
    }

    pub(super) fn suspicion(&self) -> Body<TestCommand> {
        Body::Status(Status { suspects: true, ..self.status() })
    }

    pub(super) fn pass(&mut self, time: Duration) {
        self.now = self.now.plus(time);
    }
}

pub(super) fn digest(command: u64) -> Digest {
    digest_of(Some(&TestCommand(command)))
}

pub(super) fn stable(slot: u64) -> Stable {
    Stable::certified(Arc::new(certificate(Slot(slot))))
}

/// The bodies of the sent messages.
pub(super) fn sent(effects: &Effects) -> Vec<Body<TestCommand>> {
    effects
        .iter()
        .filter_map(|effect| match effect {
            Effect::Send { message, .. } => Some(message.body.clone()),
            _ => None,
        })
        .collect()
}

pub(super) fn commits(effects: &Effects) -> Vec<(u64, Option<u64>)> {
    effects
        .iter()
        .filter_map(|effect| match effect {
            Effect::Commit { slot, command, .. } => Some((slot.0, command.as_ref().map(|it| it.0))),
            _ => None,
        })
        .collect()
}

pub(super) fn accusations(effects: &Effects) -> Vec<Accusation> {
    effects
        .iter()
        .filter_map(|effect| match effect {
            Effect::Accuse(accusation) => Some(accusation.clone()),
            _ => None,
        })
        .collect()
}

/// One word per effect, in order.
pub(super) fn summary(effects: &Effects) -> String {
    let kind = |record: &Record<TestCommand>| match record {
        Record::Proposal(_) => "Proposal",
        Record::Prepared(_) => "Prepared",
        Record::Decided(..) => "Decided",
        Record::Payload(_) => "Payload",
        Record::Stable(_) => "Stable",
        Record::ViewChange(_) => "ViewChange",
        Record::NewView(_) => "NewView",
        _ => "with a counter",
    };
    let word = |effect: &Effect<Pbft<TestCommand>>| match effect {
        Effect::Persist { record, .. } => format!("write:{}", kind(record)),
        Effect::Note { record, .. } => format!("note:{}", kind(record)),
        Effect::Send { message, .. } => match &message.body {
            Body::PrePrepare(it) => format!("PrePrepare({})", it.vote.header.slot),
            Body::Prepare(it) => format!("Prepare({})", it.header.slot),
            Body::Commit(it) => format!("Commit({})", it.header.slot),
            Body::Decided(it) => format!("Decided({})", it.header.slot),
            Body::ViewChange(it) => format!("ViewChange({})", it.view),
            Body::NewView(it) => format!("NewView({})", it.view),
            Body::Status(_) => "Status".to_owned(),
            Body::Fetch(it) => format!("Fetch({})", it.slot),
            Body::Payload(it) => format!("Payload({})", it.slot),
            Body::Stable(it) => format!("Stable({})", it.slot()),
            Body::Prepares(it) => format!("Prepares({})", it.header.slot),
            Body::Collected(it) => format!("Collected({})", it.header.slot),
            _ => "with a counter".to_owned(),
        },
        Effect::Judge { slot, fresh, .. } if *fresh => format!("judge({slot})"),
        Effect::Judge { slot, .. } => format!("judge-again({slot})"),
        Effect::Commit { slot, .. } => format!("commit({slot})"),
        Effect::Forget { below } => format!("forget({below})"),
        Effect::Enter { view, .. } => format!("enter({view})"),
        Effect::Leave { to, .. } => format!("leave({to})"),
        Effect::Room(room) => format!("room({room})"),
        Effect::Returned(command) => format!("returned({})", command.0),
        Effect::Behind { stable } => format!("behind({})", stable.slot),
        Effect::Accuse(it) => format!("accuse({}, {})", it.replica, it.charge),
        Effect::Timer { .. }
        | Effect::Attest(_)
        | Effect::Vet { .. }
        | Effect::ToOrderer(_)
        | Effect::Halt(_)
        | Effect::Representatives(_) => String::new(),
    };
    let words: Vec<String> = effects.iter().map(word).filter(|word| !word.is_empty()).collect();
    words.join(" ")
}
