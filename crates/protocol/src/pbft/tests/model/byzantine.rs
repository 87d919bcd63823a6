//! The Byzantine replica. It has no state and no strategy: it has always sent everything that it
//! can sign or build from the correct replicas' messages.

use super::{
    super::*,
    Setting,
    messages::{MessageId, MessageTable},
};

/// The correct replicas' messages, and the messages that can be built from them.
struct Adversary<'a> {
    setting: &'a Setting,
    /// Every vote that can be in a certificate, by phase and header.
    votes: BTreeMap<(Phase, Header), Vec<Ballot>>,
    /// The correct replicas' view-change messages.
    view_changes: Vec<ViewChange>,
    bodies: Vec<Body<TestCommand>>,
}

/// Every message that can be delivered after the correct replicas have sent these.
pub(super) fn deliverable(
    setting: &Setting,
    table: &mut MessageTable,
    sent: &[MessageId],
) -> Vec<MessageId> {
    let mut adversary =
        Adversary { setting, votes: BTreeMap::new(), view_changes: Vec::new(), bodies: Vec::new() };
    for number in sent {
        adversary.learn(&table.message(*number).message.get().body);
    }
    adversary.vote();
    adversary.decide();
    adversary.change();
    if setting.is_linear() {
        adversary.collect();
    }
    let mut numbers: BTreeSet<MessageId> = sent.iter().copied().collect();
    for body in adversary.bodies {
        numbers.insert(table.number(&setting.cluster, setting.byzantine, body));
    }
    numbers.into_iter().collect()
}

impl Adversary<'_> {
    fn learn(&mut self, body: &Body<TestCommand>) {
        let (phase, vote) = match body {
            Body::PrePrepare(proposal) => (Phase::PrePrepare, proposal.vote),
            Body::Prepare(vote) => (Phase::Prepare, *vote),
            Body::Commit(vote) => (Phase::Commit, *vote),
            Body::ViewChange(view_change) => return self.view_changes.push(view_change.clone()),
            _ => return,
        };
        self.count(phase, vote);
    }

    fn count(&mut self, phase: Phase, vote: Vote) {
        let ballot = Ballot { signer: vote.signer, signature: vote.signature };
        self.votes.entry((phase, vote.header)).or_default().push(ballot);
    }

    fn me(&self) -> ReplicaId {
        self.setting.byzantine
    }

    fn primary(&self, view: View) -> ReplicaId {
        self.setting.cluster.committee.primary(view)
    }

    /// Makes every possible proposal as the primary, and votes for everything.
    fn vote(&mut self) {
        let setting = self.setting;
        let me = setting.byzantine;
        let ids = setting.views().flat_map(|view| setting.slots().map(move |slot| (view, slot)));
        for (view, slot) in ids {
            for command in Setting::commands(view) {
                let digest = digest_of(command.as_ref());
                let sign = |phase| setting.cluster.vote(me.0, phase, view.0, slot.0, digest);
                let commit = sign(Phase::Commit);
                self.bodies.push(Body::Commit(commit));
                self.count(Phase::Commit, commit);
                if self.primary(view) == me {
                    let vote = sign(Phase::PrePrepare);
                    let command = command.clone().map(Arc::new);
                    self.bodies.push(Body::PrePrepare(PrePrepare { vote, command }));
                    self.count(Phase::PrePrepare, vote);
                } else {
                    let vote = sign(Phase::Prepare);
                    self.bodies.push(Body::Prepare(vote));
                    self.count(Phase::Prepare, vote);
                }
                if let Some(command) = command.map(Arc::new) {
                    self.bodies.push(Body::Payload(Payload { slot, command, digest }));
                }
            }
        }
    }

    /// Builds every decision from the available Commits, and each with one vote too few.
    fn decide(&mut self) {
        let quorum = self.quorum();
        for ((phase, header), ballots) in &self.votes {
            let known = Setting::commands(View(1));
            let command = known.into_iter().find(|it| digest_of(it.as_ref()) == header.digest);
            if *phase != Phase::Commit {
                continue;
            }
            let Some(command) = command else { continue };
            for commits in subsets(ballots) {
                if commits.len() == quorum || commits.len() + 1 == quorum {
                    let command = command.clone().map(Arc::new);
                    self.bodies.push(Body::Decided(Decided { header: *header, command, commits }));
                }
            }
        }
    }

    /// Builds both certificates of a collector, and each with one vote too few.
    fn collect(&mut self) {
        for size in [self.quorum(), self.quorum() - 1] {
            for slot in self.setting.slots() {
                let all = self.certificates(slot, View(self.setting.views), size);
                self.bodies.extend(all.into_iter().map(Body::Prepares));
            }
            for (&(phase, header), ballots) in &self.votes {
                for commits in
                    subsets(ballots).filter(|it| phase == Phase::Commit && it.len() == size)
                {
                    let votes = commits.iter().map(|it| (it.signer, it.signature)).collect();
                    self.bodies.push(Body::Collected(Collected { header, votes }));
                }
            }
        }
    }

    fn quorum(&self) -> usize {
        self.setting.cluster.committee.quorum()
    }

    /// The slot's certificates from earlier views that can be built from this many votes.
    fn certificates(&self, slot: Slot, before: View, votes: usize) -> Vec<Prepared> {
        let proposals = self.votes.iter().filter(|((phase, header), _)| {
            *phase == Phase::PrePrepare && header.slot == slot && header.view < before
        });
        let certificate = |((_, header), proposals): (&(Phase, Header), &Vec<Ballot>)| {
            let proposal = *proposals.first()?;
            let prepares = self.votes.get(&(Phase::Prepare, *header))?.get(..votes - 1)?.to_vec();
            Some(Prepared { header: *header, proposal, prepares })
        };
        proposals.filter_map(certificate).collect()
    }

    fn view_change(&self, view: View, prepared: Vec<Prepared>) -> ViewChange {
        let stable = Slot(0);
        let certificate = None;
        let signer = self.me();
        let signature = Signature([0; 64]);
        let mut view_change = ViewChange { view, stable, certificate, prepared, signer, signature };
        let MacCluster { domain, instance, .. } = &self.setting.cluster;
        view_change.signature =
            self.setting.cluster.key(signer).sign(&view_change.statement(domain, *instance));
        view_change
    }

    /// One view-change message for each subset of the possible certificates, the empty one first,
    /// and some whose certificate lacks a vote.
    fn view_changes(&self, view: View) -> Vec<ViewChange> {
        let mut claims: Vec<Vec<Prepared>> = vec![Vec::new()];
        for slot in self.setting.slots() {
            for claim in claims.clone() {
                let certificates = self.certificates(slot, view, self.quorum());
                let longer = |it| claim.iter().cloned().chain([it]).collect();
                claims.extend(certificates.into_iter().map(longer));
            }
        }
        for slot in self.setting.slots() {
            let short = self.certificates(slot, view, self.quorum() - 1);
            claims.extend(short.into_iter().map(|it| vec![it]));
        }
        claims.into_iter().map(|claim| self.view_change(view, claim)).collect()
    }

    fn change(&mut self) {
        for view in self.setting.views().skip(1) {
            let view_changes = self.view_changes(view);
            if self.primary(view) == self.me() {
                self.open(view, &view_changes);
            }
            self.bodies.extend(view_changes.into_iter().map(Body::ViewChange));
        }
    }

    /// Starts its view with any view-change messages of others, and none, one or two of its own.
    fn open(&mut self, view: View, own: &[ViewChange]) {
        let others: Vec<ViewChange> = self
            .view_changes
            .iter()
            .filter(|view_change| view_change.view == view)
            .cloned()
            .collect();
        for others in subsets(&others) {
            let with = |own: &ViewChange| others.iter().cloned().chain([own.clone()]).collect();
            let mut new_views: Vec<Vec<ViewChange>> = own.iter().map(with).collect();
            new_views.push(others.clone());
            new_views.extend(own.first().map(|twice| {
                others.iter().cloned().chain([twice.clone(), twice.clone()]).collect()
            }));
            new_views.retain(|view_changes| view_changes.len() + 1 >= self.quorum());
            for mut view_changes in new_views {
                view_changes.sort_by_key(|view_change| view_change.signer);
                let signer = self.me();
                let signature = Signature([0; 64]);
                let mut new_view = NewView { view, view_changes, signer, signature };
                let MacCluster { domain, instance, .. } = &self.setting.cluster;
                new_view.signature =
                    self.setting.cluster.key(signer).sign(&new_view.statement(domain, *instance));
                self.bodies.push(Body::NewView(new_view));
            }
        }
    }
}

/// All subsets.
fn subsets<T: Clone>(of: &[T]) -> impl Iterator<Item = Vec<T>> + '_ {
    (0..1_u32 << of.len()).map(|bits| {
        let held = of.iter().enumerate().filter(move |(at, _)| bits & (1 << at) != 0);
        held.map(|(_, it)| it.clone()).collect()
    })
}
