//! Decides when a sequencer leads, follows, takes over or steps down.
//!
//! | from | to | when |
//! |---|---|---|
//! | looking, claiming | following | the peer says that it leads, and the base layer agrees |
//! | looking | claiming | no leader appeared in time, or this sequencer led before |
//! | following | claiming | **takeover**: the leader is silent, or has stepped down |
//! | following | looking | the leader has other records |
//! | claiming | leading | the base layer accepts the claim, once the old lease has ended |
//! | leading | claiming | records were rolled back, which needs a new term |
//! | leading | looking | the base layer names the peer, or the instance cannot serve |
//! | any | spare | the policy has removed it, or has two sequencers before it |
//! | spare | looking | one of those was removed |
//! | any | broken | the quorum's outcomes differ from its own |
//!
//! # Rule `health-is-progress`
//!
//! Lagging alone never stops a sequencer. Only silence, withheld seals or wrong results cost it its
//! role.

use super::{
    Sequencer,
    defects::tail_defect,
    leader::{Leader, clients::Clients},
    peer::{HELLO_INTERVAL_MS, PEER_TIMEOUT_MS},
    standby::Standby,
};
use crate::{
    layer::{SLOT_MS_MAX, Step},
    rules::LayerRules,
    units::{LocalTime, Position},
};
use quorate_proof::{Policy, receipt::LayerSeats};
use quorate_types::Digest;
use std::sync::Arc;

/// How long a starting sequencer waits for a leader. The second of the pair waits twice as long.
const LEADER_TIMEOUT_MS: u64 = 600;

/// A sequencer's current role.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Role {
    /// It has been looking for a leader since this time.
    Looking(u64),
    /// It wants to lead, and waits for the base layer to accept that.
    Claiming,
    /// It orders and answers requests.
    Leading,
    /// It is the standby.
    Following,
    /// It is not one of the pair, and only follows the base layer.
    Spare,
    /// Its outcomes differ from the quorum's, so it has stopped answering.
    Broken,
}

/// A [`Role`] with the state that only it has. A change of role drops that state.
#[derive(Debug)]
pub(super) enum RoleState {
    Looking(LocalTime),
    Claiming(Clients),
    Leading(Leader),
    Following(Standby),
    Spare,
    Broken,
}

impl RoleState {
    pub(super) fn kind(&self) -> Role {
        match self {
            Self::Looking(since) => Role::Looking(since.0),
            Self::Claiming(_) => Role::Claiming,
            Self::Leading(_) => Role::Leading,
            Self::Following(_) => Role::Following,
            Self::Spare => Role::Spare,
            Self::Broken => Role::Broken,
        }
    }

    pub(super) fn leads(&self) -> bool {
        matches!(self, Self::Leading(_))
    }

    pub(super) fn follows(&self) -> bool {
        matches!(self, Self::Following(_))
    }

    pub(super) fn leader(&self) -> Option<&Leader> {
        if let Self::Leading(leader) = self { Some(leader) } else { None }
    }

    pub(super) fn clients(&mut self) -> Option<&mut Clients> {
        match self {
            Self::Claiming(clients) => Some(clients),
            Self::Leading(leader) => Some(leader.clients()),
            _ => None,
        }
    }

    fn lead(&mut self) {
        *self = Self::Leading(Leader::new(self.clients().map(std::mem::take).unwrap_or_default()));
    }

    /// Drops the work on records that were rolled back.
    pub(super) fn roll_back(&mut self) {
        match self {
            Self::Leading(leader) => *self = Self::Claiming(std::mem::take(leader.clients())),
            Self::Following(standby) => *standby = Standby::default(),
            _ => {}
        }
    }
}

impl Sequencer {
    /// Sends a hello if one is due, and changes the role if the peer's state requires it.
    pub(super) fn update_role(&mut self) {
        if self.peer.is_hello_due(&self.cx) {
            self.send_hello();
        }
        match self.role.kind() {
            Role::Looking(_) if self.cx.settings.is_spare() => self.role = RoleState::Spare,
            Role::Looking(since) if !self.base.is_reading() => {
                self.look_for_leader(LocalTime(since))
            }
            Role::Claiming if self.is_peer_leading() => self.follow(),
            // Only silence causes a takeover, not the age of records (rule `health-is-progress`).
            Role::Following if !self.is_peer_leading() => {
                self.cx.log("the leader is silent or has stepped down: taking over");
                self.role = RoleState::Claiming(Clients::default());
            }
            Role::Following if self.tail.release_kept(&self.base) => self.request_records(),
            Role::Leading => self.check_leader(),
            _ => {}
        }
        if self.instance.is_stopped(&self.cx)
            && matches!(self.role.kind(), Role::Claiming | Role::Leading)
        {
            self.step_down();
        }
    }

    /// Takes on a later policy. The pair goes on undisturbed, unless one of the two was removed.
    pub(super) fn on_epoch(&mut self, policy: Arc<Policy>) {
        let (peer, was_spare) = (self.cx.settings.peer(), self.cx.settings.is_spare());
        self.cx.settings.sequencers = LayerSeats::parse(policy.text()).unwrap_or_default();
        self.tail.set_rules(LayerRules::of(&policy));
        self.cx.settings.policy = policy;
        self.base.mark_stale();
        if self.cx.settings.peer() == peer {
            return;
        }
        self.peer.on_link(false, &mut self.cx);
        if was_spare || self.cx.settings.is_spare() {
            self.step_down();
            self.base.read(&mut self.cx);
        }
    }

    /// Keeps a spare close to the base layer. With a tail it also keeps the layer clock running.
    pub(super) fn read_as_spare(&mut self) {
        self.base.poll_log_size(false, &mut self.cx);
        let has_tail = self.tail.next() > self.tail.settled();
        if self.base.is_stale()
            || has_tail && self.cx.now.since(self.base.answered_at()) >= SLOT_MS_MAX
        {
            self.base.read(&mut self.cx);
        }
    }

    fn look_for_leader(&mut self, since: LocalTime) {
        let waited = self.cx.now.since(since);
        if self.is_peer_leading() {
            return self.follow();
        }
        self.check_leader();
        // A leader needs every record that the peer sealed, so it fetches the peer's tail first.
        let is_behind = self.peer.next().is_none_or(|next| next > self.tail.next());
        if self.peer.is_up() && is_behind && waited < LEADER_TIMEOUT_MS {
            if self.peer.should_request_tail() {
                self.request_records();
            }
            return;
        }
        let was_leader = self.base.layer().leader == Some(self.cx.settings.me);
        let resumes = was_leader && (self.peer.is_up() || waited >= LEADER_TIMEOUT_MS / 2);
        let is_second = self.cx.settings.me > self.cx.settings.peer();
        if resumes || waited >= LEADER_TIMEOUT_MS * (u64::from(is_second) + 1) {
            self.role = RoleState::Claiming(Clients::default());
        }
    }

    /// A Byzantine or banned peer can claim any term, so the base layer must name it too.
    fn is_peer_leading(&self) -> bool {
        self.peer.claims_to_lead(&self.cx)
            && self.base.layer().leader == Some(self.cx.settings.peer())
    }

    /// Asks the base layer who leads, if the peer claims to.
    fn check_leader(&mut self) {
        let is_later = self.peer.term() > self.base.layer().term;
        let pause_ms = if is_later { HELLO_INTERVAL_MS } else { PEER_TIMEOUT_MS };
        let is_due = self.poster.is_idle() && self.cx.now.since(self.base.answered_at()) > pause_ms;
        if is_due && self.peer.claims_to_lead(&self.cx) {
            self.poster.post_step(Step::Tick, Vec::new(), &self.tail, &self.base, &mut self.cx);
        }
    }

    /// Becomes the peer's standby.
    fn follow(&mut self) {
        self.step_down();
        self.role = RoleState::Following(Standby::default());
        self.request_records();
    }

    pub(super) fn begin_leading(&mut self) {
        let is_chosen =
            self.base.layer().leader == Some(self.cx.settings.me) && self.tail.may_seal(&self.base);
        if self.role.kind() != Role::Claiming || !is_chosen {
            return;
        }
        if Position(self.base.layer().next) > self.tail.settled() {
            // A forced request that was executed meanwhile would look like a defect of the tail.
            return self.base.read(&mut self.cx);
        }
        if let Some((position, defect)) = tail_defect(&self.tail, &self.base) {
            // Only a Byzantine peer orders such records, and this sequencer sealed none of them.
            self.cx.log(format!("the records from position {position} are dropped: {defect}"));
            return self.roll_back(position);
        }
        self.role.lead();
        self.peer.forget_claim();
        self.instance.on_leading();
        self.cx.log(format!("leading in term {}", self.base.layer().term));
        self.send_hello();
        self.as_leader(|leader, parts| leader.pieces().reseal(parts));
    }

    /// Stops leading, or trying to lead.
    pub(super) fn step_down(&mut self) {
        if let Some(clients) = self.role.clients() {
            clients.refuse_all(&mut self.cx);
        }
        if self.role.kind() != Role::Broken {
            self.role = RoleState::Looking(self.cx.now);
        }
        self.peer.set_following(false);
    }

    pub(super) fn send_hello(&mut self) {
        let leading = self.role.leads();
        let (term, next) = (self.base.layer().term, self.tail.next());
        self.peer.greet(term, leading, next, &mut self.cx);
        if self.base.is_paired() && !self.tail.may_seal(&self.base) {
            // Pairing again begins a new term, in which the standby may seal.
            self.as_standby(|standby, parts| standby.consent_to_pair(term, 0, Digest::ZERO, parts));
        }
    }
}
