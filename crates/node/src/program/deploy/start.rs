//! Keeps what the running version did at its start, before the replica votes for another.
//!
//! A switch drops the files of a version that has executed no request, and with them its migrations
//! (rule `start-needs-a-request`). So the replica first orders a probe, which the program executes
//! like any request. A deployment that goes back orders none, or it would keep a bad migration.
//!
//! # Rule `start-needs-a-request`
//!
//! A switch keeps a program's files only if the program has executed a request since it started. So
//! a version that fails, or migrates badly, leaves no trace. To keep a good migration, a replica
//! orders a probe before it votes for the next version, if the log has no such request. It orders
//! none for a return to the version that served last, or for a copy of the running one.

use super::{
    calls::{Calls, Versions, find_calls},
    decision::follows_correct_member,
    waiting::{CATCH_UP_TIMEOUT, wait_until},
};
use crate::api::backend::{Node, blocking};
use quorate_gateway::{Audience, UnusedStart};
use quorate_host::{DEPLOY_MISSING, InstanceMetrics, InstanceState};
use quorate_replica::{Deployments, reads::probe, was_called};
use quorate_store::states::{KeptStates, LastSwitch};
use quorate_types::{Digest, Exchange, Index, Refusal, Salt};
use std::time::Duration;

/// How long layer 2 may take to execute a probe, also while no sequencer leads.
const FORCED_TIMEOUT: Duration = Duration::from_secs(60);

/// The longest wait for a start. The operator's command must outlast it.
const START_WAIT_MAX: Duration = Duration::from_secs(300);

/// What a vote does to the running version's start.
#[derive(Clone, Copy)]
pub(super) enum Review {
    /// A request has kept it.
    HasServed,
    Dropped(UnusedStart),
    NeedsProbe,
}

/// The running version's start, at the time of a vote.
pub(super) struct RunningStart<'a> {
    node: &'a Node,
    instance: &'a InstanceMetrics,
    states: KeptStates,
    deployments: &'a Deployments,
}

impl<'a> RunningStart<'a> {
    pub(super) fn new(
        node: &'a Node,
        instance: &'a InstanceMetrics,
        states: KeptStates,
        deployments: &'a Deployments,
    ) -> Self {
        Self { node, instance, states, deployments }
    }

    /// Finds out what a vote for the stored `version` needs. This changes nothing.
    pub(super) async fn review(
        &self,
        version: Digest,
        is_unchecked: bool,
    ) -> Result<Review, Refusal> {
        if !is_unchecked && self.calls().await? == Calls::None {
            // The rest of the log may hold a call, or a version that the probe must not reach.
            self.wait_until_ready().await?;
        }
        let calls = self.calls().await?;
        if let Calls::First(entry) = calls {
            self.wait_until_passed(entry).await;
            return Ok(Review::HasServed);
        }
        if is_unchecked {
            return Ok(Review::Dropped(UnusedStart::Unchecked));
        }
        let voter = (self.node.config.me(), self.node.config.committee());
        let vote = Vote {
            goes_back: self.goes_back(version).await?,
            follows_correct_member: follows_correct_member(version, self.deployments, voter),
            // With layer 2, a probe would hold up the deployment until the replicas give it up.
            is_probe_futile: self.instance.is_broken()
                && (calls == Calls::SilentProbe || self.has_layer2()),
        };
        Ok(vote.without_probe()?.map_or(Review::NeedsProbe, Review::Dropped))
    }

    /// Waits until the running version has started here, or has failed. Returns whether it runs.
    pub(super) async fn wait_for_start(&self, start_timeout: Duration) -> bool {
        let runs = || {
            self.is_in_step() && self.states.last_switch().is_some_and(|last| self.is_newest(&last))
        };
        let limit = start_timeout.saturating_add(CATCH_UP_TIMEOUT).min(START_WAIT_MAX);
        wait_until(limit, || runs() || self.instance.is_broken()).await;
        runs()
    }

    /// Orders a probe. Once that is executed, nothing undoes the start.
    pub(super) async fn keep(&self) -> Result<UnusedStart, Refusal> {
        if self.node.deployments().count != self.deployments.count {
            return Err(super::outdated());
        }
        let is_executed =
            if self.has_layer2() { self.force_probe().await? } else { self.order_probe().await? };
        judge_probe(is_executed, self.instance.is_broken())
    }

    /// Whether the next version finds this replica's newest kept state, if this becomes of the
    /// start.
    pub(super) fn is_undone(&self, start: Option<UnusedStart>) -> bool {
        // With layer 2, an instance that is out of step may have had calls before.
        let is_certain = !self.has_layer2() || self.is_in_step();
        is_certain
            && start.is_some_and(|start| start != UnusedStart::Kept)
            && self.states.last_switch().is_some_and(|last| self.is_newest(&last))
    }

    fn has_layer2(&self) -> bool {
        !self.node.config.layer2().is_empty()
    }

    /// Returns the entry that decided the running version, unless that is the first one.
    fn decided(&self) -> Option<Index> {
        self.deployments.version.and(Some(self.deployments.decided))
    }

    /// Whether the instance has switched to the version that was decided last.
    fn is_newest(&self, last: &LastSwitch) -> bool {
        let is_later = self.decided().is_none_or(|decided| last.next > decided);
        is_later && self.deployments.version.is_none_or(|version| version == last.running)
    }

    async fn calls(&self) -> Result<Calls, Refusal> {
        if self.has_layer2() {
            // Most entries are the layer's own, so only an instance knows of the program's calls.
            return Ok(if self.has_served() { Calls::First(Index(0)) } else { Calls::None });
        }
        let chain = self.node.config.rules();
        let decided = self.decided();
        let calls = self.node.read_log(move |log| {
            let first = decided.unwrap_or_default().max(Index(log.pruned()));
            find_calls(chain, decided, log.items(first))
        });
        calls.await?
    }

    /// Whether the instance runs the newest version, and that has answered since it started.
    fn has_served(&self) -> bool {
        self.deployments.version.is_none_or(|version| self.instance.version() == Some(version))
            && self.instance.was_called()
            && self.is_in_step()
    }

    fn is_in_step(&self) -> bool {
        matches!(self.instance.state(), InstanceState::InStep { .. })
    }

    /// Returns `None` if this replica cannot tell.
    async fn goes_back(&self, version: Digest) -> Result<Option<bool>, Refusal> {
        let Some(running) = self.deployments.version else { return Ok(Some(false)) };
        let Some(served) = self.last_served().await? else { return Ok(None) };
        let states = self.states.clone();
        let goes_back =
            blocking(move || states.versions().goes_back(&version, &served, &running)).await?;
        goes_back.map_err(|error| Refusal::new(500, error.code(), error.to_string()))
    }

    /// Returns the last version that has executed a request.
    async fn last_served(&self) -> Result<Option<Digest>, Refusal> {
        let Some(last) = self.states.last_switch() else { return Ok(None) };
        if self.is_newest(&last) {
            return Ok(Some(last.served));
        }
        if self.has_layer2() {
            // An instance that replays has not yet reached all calls of its version.
            let served = if self.instance.was_called() { last.running } else { last.served };
            return Ok(self.is_in_step().then_some(served));
        }
        let chain = self.node.config.rules();
        let versions = self.node.read_log(move |log| {
            let pruned = Index(log.pruned());
            if pruned > last.next {
                return Versions::default().after(chain, log.items(pruned));
            }
            Versions { running: Some(last.running), served: Some(last.served) }
                .after(chain, log.items(last.next))
        });
        Ok(versions.await??.served)
    }

    /// Returns whether the instances have executed the probe.
    async fn order_probe(&self) -> Result<bool, Refusal> {
        let Some(ordered) = self.node.submit_own(probe).await? else { return Ok(false) };
        let request = probe(Salt([0; 16])).into();
        let exchange = Exchange { request, response: ordered.proven.response };
        if !was_called(self.node.config.rules(), &exchange) {
            return Ok(false);
        }
        self.wait_until_passed(ordered.proven.facts.index).await;
        Ok(true)
    }

    /// Like [`Self::order_probe`], through the queue of requests that sequencers must order.
    async fn force_probe(&self) -> Result<bool, Refusal> {
        if self.node.submit_own(probe).await?.is_some() {
            wait_until(FORCED_TIMEOUT, || self.has_served() || self.instance.is_broken()).await;
        }
        Ok(self.has_served())
    }

    /// Lets a healthy instance execute an entry, so that its files show the running version's
    /// start.
    async fn wait_until_passed(&self, entry: Index) {
        let has_passed = || match self.instance.state() {
            InstanceState::InStep { next } | InstanceState::Restoring { next } if next > entry => {
                true
            }
            _ => self.instance.is_broken() || self.states.kept_entry() > Some(entry),
        };
        wait_until(CATCH_UP_TIMEOUT, has_passed).await;
    }

    async fn wait_until_ready(&self) -> Result<(), Refusal> {
        let status = &self.node.status;
        let is_ready = || status.latest().readiness.is_ready();
        wait_until(CATCH_UP_TIMEOUT, || is_ready() || status.reachability.outage().is_some()).await;
        match self.node.not_ready_reason(&status.latest(), Audience::Operators) {
            Some(refusal) if !is_ready() => Err(refusal),
            _ => Ok(()),
        }
    }
}

/// What a replica knows about its vote, while the running version has executed no request.
struct Vote {
    goes_back: Option<bool>,
    follows_correct_member: bool,
    is_probe_futile: bool,
}

impl Vote {
    /// Returns why the start is dropped, or `None` if a probe must keep it.
    fn without_probe(&self) -> Result<Option<UnusedStart>, Refusal> {
        match self.goes_back {
            Some(true) => Ok(Some(UnusedStart::TakenBack)),
            _ if self.is_probe_futile => Ok(Some(UnusedStart::Failed)),
            Some(false) => Ok(None),
            // That member would have ordered a probe, unless the version goes back.
            None if self.follows_correct_member => Ok(Some(UnusedStart::TakenBack)),
            None => {
                let detail = "the running version has executed no request, and this replica lacks \
                              the one that served last, so it cannot tell whether this deployment \
                              must keep or undo that start; repeat the command once more than f \
                              others have accepted it, or once the service has answered a write";
                Err(Refusal::new(409, DEPLOY_MISSING, detail))
            }
        }
    }
}

/// Decides by the probe's outcome, and by the state of this replica's instance.
fn judge_probe(is_executed: bool, is_broken: bool) -> Result<UnusedStart, Refusal> {
    if is_executed {
        Ok(UnusedStart::Kept)
    } else if is_broken {
        Ok(UnusedStart::Failed)
    } else {
        let detail = "the running version has answered no request yet, not even a HEAD of this \
                      replica, so its migrations may still run, and this deployment would undo \
                      them; repeat the command once the service answers, or pass --unchecked to \
                      give up what the running version did at its start";
        Err(Refusal::new(409, "deploy-too-early", detail))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_cannot_tell_a_way_back_orders_no_probe_and_follows_the_others() {
        let decide = |goes_back, follows_correct_member| {
            Vote { goes_back, follows_correct_member, is_probe_futile: false }.without_probe()
        };
        assert_eq!(decide(Some(false), true), Ok(None));
        assert_eq!(decide(Some(true), false), Ok(Some(UnusedStart::TakenBack)));
        assert_eq!(decide(None, true), Ok(Some(UnusedStart::TakenBack)));
        assert_eq!(decide(None, false).unwrap_err().code, DEPLOY_MISSING);
    }

    #[test]
    fn a_silent_version_is_replaced_only_if_it_is_known_to_be_broken() {
        for is_broken in [false, true] {
            assert_eq!(judge_probe(true, is_broken), Ok(UnusedStart::Kept));
        }
        assert_eq!(judge_probe(false, true), Ok(UnusedStart::Failed));
        let refusal = judge_probe(false, false).unwrap_err();
        assert_eq!(refusal.code, "deploy-too-early");
        assert!(refusal.detail.contains("--unchecked"), "{refusal:?}");
    }
}
