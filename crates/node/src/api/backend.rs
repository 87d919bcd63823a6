//! What one epoch's replica does for the gateway and for the operations listener.

use super::aggregates::Aggregates;
use crate::{
    api::{
        published::PublishedLog,
        router::Router,
        sequencers::{self, SequencerPoller},
    },
    cometbft,
    driver::{
        replies::{Replies, TimedReply},
        thread::MAY_TAKE_EFFECT,
    },
    inbox::{Inbox, Notice, Submit},
    link::{LinkState, Links},
    ordering_group::OrderingGroup,
    other_groups::followed::Followed,
    peers::{carrier::BodyCarrier, faults::Faults, secret_copies::SecretCopies},
    status::{LatestStatus, NodeStatus, deployments, disk_use::DiskUse, reachability::names},
    storage::pruning::PruningStatus,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_config::{AnswerRules, Config};
use quorate_crypto::VoteSigner;
use quorate_gateway::{
    AnswerStatus, Audience, Counters, Fault, InstanceStatus, LaneSummary, LastHead, LogStatus,
    PeerStatus, ProgramWarning, Resource, ResourceBody, Status, TimedResponse, Timing, codes,
    proposals::Proposals, wait_for_response,
};
use quorate_host::{
    InstanceState, READ_ROUTE_WRITES,
    program::{ProgramPlan, SystemChanges, report},
    rehearsal::Rehearser,
};
use quorate_ledger::FileDisk;
use quorate_proof::{GroupId, ReadKind, idempotency};
use quorate_protocol::dqbft::LaneStatus;
use quorate_replica::{
    ReplicaStatus, Reply, Ticket,
    reads::{ReadSubmission, is_eligible},
};
use quorate_store::versions::UNKNOWN_FIRST;
use quorate_system::{clock::wall_clock, locked};
use quorate_types::{Index, Proven, Refusal, ReplicaId, Request, Salt, Tally};
use quorate_version::route;
use std::{
    collections::BTreeSet,
    ops::Deref,
    sync::{Arc, Mutex, OnceLock},
    time::{Duration, Instant},
};
use tokio::{sync::Notify, task::spawn_blocking, time::sleep};
use tracing::{info, warn};

/// How often the replica checks which members are still missing at the first start.
const FIRST_START_PERIOD: Duration = Duration::from_secs(1);

/// How long an operator's acceptance may wait. It must outlast a program's restart at a checkpoint,
/// which delays every request. A missing quorum ends the wait earlier.
const OWN_REQUEST_TIMEOUT: Duration = Duration::from_secs(90);

/// A cloneable handle to the running replica.
#[derive(Clone)]
pub(crate) struct Node(pub(crate) Arc<NodeParts>);

/// The components that a [`Node`] reads from and submits to.
pub(crate) struct NodeParts {
    pub(crate) config: Config,
    pub(crate) policy: Arc<quorate_proof::Policy>,
    pub(crate) inbox: Arc<Inbox>,
    pub(crate) carrier: Arc<BodyCarrier>,
    pub(crate) replies: Arc<Replies>,
    pub(crate) published: PublishedLog,
    pub(crate) pruning: Arc<PruningStatus>,
    pub(crate) rehearser: Option<Arc<Rehearser<FileDisk>>>,
    /// Ends an operator's unfinished vote for a version, because a later one has come.
    pub(crate) later_vote: Notify,
    pub(crate) status: Arc<NodeStatus>,
    pub(crate) vote_signer: VoteSigner,
    pub(crate) links: Links,
    pub(crate) secret: Arc<SecretCopies>,
    pub(crate) faults: Arc<Faults>,
    /// The status of CometBFT, if that is the ordering engine.
    pub(crate) cometbft: Option<Arc<cometbft::CometBftStatus>>,
    pub(crate) sequencers: Option<Arc<SequencerPoller>>,
    /// The gateway's own counters, once it exists.
    pub(crate) counters: OnceLock<Counters>,
    pub(crate) disk_use: DiskUse,
    /// The gateway's certificate.
    pub(crate) tls: Option<quorate_gateway::Tls>,
    pub(crate) proposals: Mutex<Proposals>,
    pub(crate) router: Option<Router>,
    /// The extra request headers that proofs cover.
    pub(crate) covered: Vec<String>,
    /// In the ordering group, this checks requests before they are ordered.
    pub(crate) rounds: Option<Mutex<quorate_groups::Rounds>>,
    pub(crate) followed: Option<Arc<Followed>>,
    pub(crate) aggregates: Aggregates,
    pub(crate) deliveries: Option<Arc<super::outbox::Deliveries>>,
    pub(crate) mail: super::mail::PublishedMail,
    pub(crate) ordering_group: Option<Arc<OrderingGroup>>,
}

impl Deref for Node {
    type Target = NodeParts;

    fn deref(&self) -> &NodeParts {
        &self.0
    }
}

impl Node {
    /// Ignores an outage, because an `after` read needs no quorum.
    async fn try_read(&self, request: &Request, kind: ReadKind) -> Option<Proven> {
        let routes = &self.config.file().instance.read_routes;
        let is_served = |instance: &quorate_host::InstanceMetrics| {
            instance.takes_reads() && route::is_read_path(routes, &request.path)
        };
        let has_route =
            self.config.instance().is_none() || self.status.instance().is_some_and(is_served);
        if !has_route || !is_eligible(request) || self.refusal_of_outsider().is_some() {
            return None;
        }
        let (ticket, receiver) = self.replies.register();
        if !self.inbox.read(ReadSubmission { ticket, kind, request: request.clone().into() }) {
            self.replies.cancel(ticket);
        }
        if let Reply::Read(proven) = receiver.await.ok()?.reply { Some(*proven) } else { None }
    }

    /// Returns the reason why the replica could not answer a request now.
    pub(crate) fn not_ready_reason(
        &self,
        latest: &LatestStatus,
        audience: Audience,
    ) -> Option<Refusal> {
        let status = &self.status;
        if let Some(refusal) = self.refusal_of_outsider() {
            return Some(refusal);
        }
        let not_ready = |reason: &str| Some(codes::NOT_READY.refusal(reason));
        if let Some(problem) = status.disk_problem() {
            return not_ready(&problem.reason);
        }
        let Some(replica) = &latest.replica else {
            return not_ready("the replica is recovering");
        };
        if let Some(missing) = &replica.first_start {
            return not_ready(&self.first_start_reason(missing));
        }
        let ready = latest.readiness.is_ready();
        // A missing quorum comes first, because no other problem can resolve without one.
        if let Some(outage) = status.reachability.outage() {
            return Some(self.with_cause(outage));
        }
        if !ready && status.reachability.lacks_quorum() {
            return Some(self.with_cause(status.reachability.refusal()));
        }
        if let Some(outage) = self.order_outage() {
            return Some(outage);
        }
        if let Some(reason) = self.cometbft.as_ref().and_then(|cometbft| cometbft.problem(audience))
        {
            return not_ready(&reason);
        }
        match replica {
            _ if ready => self.instance_shortage(),
            ReplicaStatus { votes: false, .. } => {
                not_ready("the replica lost its disk and has not rejoined yet")
            }
            ReplicaStatus { syncing: true, .. } => not_ready("the replica is catching up"),
            ReplicaStatus { primary: None, .. } if self.ordering_group.is_some() => {
                not_ready("the ordering group has not answered yet")
            }
            ReplicaStatus {
                failed_views: crate::status::readiness::FAILED_VIEWS_MAX.., ..
            } => not_ready(
                "several views in a row have ordered no request; the links may be full, or the \
                 members' clocks may differ by more than 2 s",
            ),
            ReplicaStatus { primary: None, .. } => not_ready("a view change is in progress"),
            _ => not_ready("the replica is not caught up"),
        }
    }

    fn order_outage(&self) -> Option<Refusal> {
        self.ordering_group.as_ref()?.outage()
    }

    /// Returns the refusal for a waiting request, once the ordering group is found to be down.
    async fn order_outage_begins(&self) -> Option<Refusal> {
        let mut refusal = self.ordering_group.as_ref()?.outage_begins().await?;
        refusal.detail.push_str(MAY_TAKE_EFFECT);
        Some(refusal)
    }

    /// Returns a refusal if too few service instances answer to agree on a response.
    fn instance_shortage(&self) -> Option<Refusal> {
        if let Some(refusal) = self.status.instance()?.readiness_refusal() {
            return Some(refusal);
        }
        let committee = self.config.committee();
        let divergent = self.status.recently_divergent();
        let usable = committee.replicas().filter(|id| self.status.reachability.reaches(*id));
        let usable = Tally::of(committee, usable.filter(|id| !divergent.contains(id)));
        let needed = match (committee.site().one_correct(), committee.site_majority()) {
            (instances, 1) => instances.to_string(),
            (instances, sites) => format!("{instances} in each of {sites} sites"),
        };
        (!usable.has_one_correct()).then(|| {
            if divergent.is_empty() {
                return self.status.reachability.refusal();
            }
            codes::TOO_FEW_INSTANCES.refusal(format!(
                "too few instances of the service answer: {needed} are needed, and those of {} \
                 last gave no answer or a different one; run `quorate status` for each of them",
                names(&divergent)
            ))
        })
    }

    /// Names a peer whose policy or settings differ from this replica's, and the difference.
    fn settings_mismatch(&self) -> Option<String> {
        let mut states = self.links.states();
        states.find_map(|state| Some(format!("no link with {}: {}", state.peer, state.mismatch?)))
    }

    /// Appends the cause of an outage to its refusal, if the cause is known.
    pub(super) fn with_cause(&self, mut outage: Refusal) -> Refusal {
        if let Some(mismatch) = self.settings_mismatch() {
            outage.detail += &format!("; {mismatch}");
        }
        outage
    }

    /// Describes what the first start waits for.
    fn first_start_reason(&self, missing: &[ReplicaId]) -> String {
        if let Some(mismatch) = self.settings_mismatch() {
            return mismatch;
        }
        let members = self.config.members();
        // A peer may have greeted this replica, although this one cannot reach it.
        let down = self.links.states().filter(|link| !link.up).map(|link| link.peer);
        let missing = BTreeSet::from_iter(missing.iter().copied().chain(down));
        let names = missing.iter().filter_map(|replica| members.get(replica.position()));
        let names: Vec<String> =
            names.map(|it| format!("{} ({} at {})", it.id, it.name, it.address)).collect();
        let all = members.len();
        match names.is_empty() {
            true => format!("all {all} replicas are connected, and check that they may begin"),
            false => format!(
                "the first start needs all {all} replicas at once; missing: {}",
                names.join(", ")
            ),
        }
    }

    /// Logs the members that are missing at the first start, until all are connected.
    pub(crate) async fn log_first_start(self) {
        let mut logged = String::new();
        loop {
            sleep(FIRST_START_PERIOD).await;
            let Some(replica) = self.status.latest().replica else { continue };
            let Some(missing) = replica.first_start else { return };
            let reason = self.first_start_reason(&missing);
            if reason != logged {
                warn!(code = "first-start", "{reason}");
                logged = reason;
            }
        }
    }

    /// Refuses all waiting requests whenever an outage begins. Never returns. The requests stay
    /// queued, so a quorum that comes back may still order them.
    pub(crate) async fn refuse_without_quorum(self) {
        loop {
            self.status.reachability.outage_begins().await;
            let mut refusal = self.status.reachability.refusal();
            warn!(reason = refusal.detail, code = refusal.code, "requests are refused");
            refusal.detail.push_str(MAY_TAKE_EFFECT);
            for ticket in self.replies.refuse_all(&refusal) {
                self.inbox.notify(Notice::Abandon(ticket));
            }
            self.status.reachability.outage_ends().await;
            info!("a quorum is reachable again");
        }
    }

    async fn earlier_response(&self, index: Index) -> Result<Proven, Refusal> {
        let response = self.read_log(move |log| log.earlier_response(index)).await?;
        response.map_err(|refusal| match refusal.status {
            // A client would mistake a 404 for the service's response.
            404 => Refusal::new(503, "not-ready", "the earlier response is not ready; try again")
                .retry_after(1),
            410 => codes::ANSWER_PRUNED.refusal(refusal.detail),
            _ => refusal,
        })
    }

    /// Reads from the log, outside the threads that serve connections.
    pub(crate) async fn read_log<T: Send + 'static>(
        &self,
        read: impl FnOnce(&PublishedLog) -> T + Send + 'static,
    ) -> Result<T, Refusal> {
        let node = self.clone();
        blocking(move || read(&node.published)).await
    }

    /// Submits a request that the replica itself builds from a fresh salt. Returns `None` if it is
    /// not certified in time.
    pub(crate) async fn submit_own(
        &self,
        build: impl FnOnce(Salt) -> Request,
    ) -> Result<Option<TimedResponse>, Refusal> {
        let mut salt = [0; 16];
        getrandom::fill(&mut salt)
            .map_err(|error| Refusal::new(503, "key-randomness", error.to_string()))?;
        let limit = self.config.file().limits.certify_timeout().max(OWN_REQUEST_TIMEOUT);
        wait_for_response(limit, || self.busy_until(), self.submit(build(Salt(salt))))
            .await
            .transpose()
    }

    pub(super) fn status_for(&self, audience: Audience) -> Status {
        let config = &self.config;
        let latest = self.status.latest();
        let reason = self.not_ready_reason(&latest, audience);
        let (view, primary, height, lag) = match &latest.replica {
            None => (0, 0, 0, 0),
            Some(replica) => {
                let primary = replica.primary.unwrap_or(config.committee().primary(replica.view));
                let lag = replica.highest.0.saturating_sub(replica.executed.0);
                (replica.view.0, primary.0, replica.executed.0, lag)
            }
        };
        let last_head = latest.certificate.as_ref().map(|certificate| LastHead {
            size: certificate.head.size,
            root: STANDARD.encode(certificate.head.root.0),
            time: certificate.record.time.0,
        });
        let development = config.file().development;
        let (divergent, acknowledged) = self.status.divergent();
        let instance = self.instance(audience);
        let operations_url = format!("http://{}", config.file().listen.operations);
        Status {
            replica: config.me().0,
            name: config.members().get(config.me().position()).map(|member| member.name.clone()),
            replicas: u16::try_from(config.committee().n()).unwrap_or(u16::MAX),
            origin: config.policy().origin_text().to_owned(),
            epoch: config.policies().epoch().0,
            proposals: locked(&self.proposals)
                .proposals
                .iter()
                .map(|it| it.proposal.clone())
                .collect(),
            engine: config.file().engine.clone(),
            service: config.file().service.clone(),
            fault_model: config.policy().model_name().to_owned(),
            development: config.policy().is_development(),
            ready: reason.is_none(),
            reason_code: reason.as_ref().map(|reason| reason.code.to_owned()),
            reason: reason.map(|reason| reason.detail),
            view,
            primary,
            height,
            lag,
            peers: self.peers(),
            last_head,
            divergent,
            acknowledged,
            agreed_time_ahead_ms: ahead_ms(&latest),
            problems: self.problems(instance.as_ref(), audience),
            instance,
            deployment: deployments::status(&self.deployments(), config.committee()),
            activity: self.activity(),
            answers: self.answers(),
            log: self.log(),
            lanes: latest.lanes.iter().map(lane).collect(),
            sites: self.sites(&latest),
            group: config.policy().group().map(|it| it.to_string()),
            groups: self.groups(),
            outbox: self.deliveries.as_ref().map(|it| it.status()),
            mail: self.mail.status(audience),
            group_since: config.policies().split_index().map(|it| it.0),
            layer2: self.sequencers.as_ref().map(|it| it.status()),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            operations: development.then_some(operations_url),
            is_public: false,
        }
        .shown_to(audience)
    }

    /// Returns the program's plan, unless reading its files could hang the page that says why.
    pub(super) fn readable_program(&self) -> Option<&ProgramPlan> {
        if self.status.is_disk_stalled() { None } else { self.config.program() }
    }

    fn system_changes(&self) -> Option<SystemChanges> {
        let store = self.readable_program()?.store().versions();
        Some(SystemChanges::at_last_start(&store, self.status.instance()?.version()))
    }

    pub(super) fn instance(&self, audience: Audience) -> Option<InstanceStatus> {
        let names_paths = audience != Audience::Public;
        let instance = self.status.instance()?;
        let state = instance.state();
        let next = match state {
            InstanceState::InStep { next } | InstanceState::Restoring { next } => Some(next.0),
            InstanceState::Stopped | InstanceState::Fenced => None,
        };
        let url = instance.address().unwrap_or_else(|| self.config.file().service.clone());
        let (code, mut reason) =
            instance.problem().map(|it| (it.code.to_owned(), it.reason)).unzip();
        reason = instance.fetch_report().or(reason);
        let known = instance.version().filter(|version| *version != UNKNOWN_FIRST);
        let version = known.map(|version| version.to_string());
        let state = state.name().to_owned();
        let difference = instance.difference();
        let sandbox = self.config.sandbox(known).ok().flatten();
        let changes = self.system_changes().and_then(|changes| changes.warning(names_paths));
        if let (Some(reason), Some(changes), Some(_)) = (&mut reason, &changes, &difference) {
            *reason += &format!("\nThe likely cause: {}", changes.reason);
        }
        let mut rules = self.readable_program().map(|plan| {
            let store = plan.store().versions();
            let version = instance.version();
            let mut rules = report::status(&store, version, audience);
            rules.checkpoint_entries =
                version.and_then(|version| store.interval_of(&version, plan.checkpoint_entries));
            rules.last_checkpoint =
                instance.checkpoints.compared().newest.map(|state| state.next.0);
            rules.shares_versions = self.config.file().instance.share_versions.is_some();
            rules.warnings.extend(instance.replay_warning());
            rules.warnings.extend(instance.outvoted.warning());
            rules.warnings.extend(instance.timers.warning(rules.checkpoint_entries));
            let has_mail = version.and_then(|it| store.rules_of(&it)?.mail).is_some();
            rules.warnings.extend(self.mail.warnings(has_mail && self.config.relay().is_none()));
            rules.warnings.extend(changes);
            rules.warnings.extend(instance.stranded_warning(audience));
            rules.warnings.extend(instance.disk.warning());
            rules.warnings.extend(instance.checkpoints.warning());
            rules.warnings.extend(instance.votes.warnings(audience, &instance.disk));
            rules
        });
        if let Some((rules, reason)) = rules.as_mut().zip(instance.read_routes_problem()) {
            rules
                .warnings
                .push(ProgramWarning { code: READ_ROUTE_WRITES.into(), reason: reason.into() });
        }
        Some(InstanceStatus {
            url,
            state,
            next,
            switching: instance.switch.is_recent(),
            seconds_left: instance.replay_time_left().map(|it| it.as_secs()),
            reason,
            code,
            version,
            difference,
            sandbox,
            rules,
        })
    }

    fn log(&self) -> Option<LogStatus> {
        let kept_from = self.published.pruned();
        let obstacle = self.pruning.reason();
        if kept_from == 0 && !self.config.file().log.has_limit() {
            return None;
        }
        let (code, reason) = obstacle.map(|it| (it.code.to_owned(), it.reason)).unzip();
        let erase_after_days = self.config.file().log.erase_after_days;
        Some(LogStatus { kept_from, erase_after_days, reason, code })
    }

    fn answers(&self) -> Option<AnswerStatus> {
        let rules = &self.config.instance()?.answers;
        (*rules != AnswerRules::default()).then(|| rules.status())
    }

    fn peers(&self) -> Vec<PeerStatus> {
        let round_trips = self.status.latest().replica.map(|it| it.round_trips).unwrap_or_default();
        let peer = |link: LinkState| {
            let round_trip = round_trips.get(&link.peer);
            let round_trip_ms = round_trip.and_then(|time| u64::try_from(time.as_millis()).ok());
            let member = self.config.members().get(link.peer.position());
            let operations = member.and_then(|member| member.operations.clone());
            let name = member.map(|member| member.name.clone());
            PeerStatus { id: link.peer.0, name, connected: link.up, operations, round_trip_ms }
        };
        self.links.states().map(peer).collect()
    }
}

fn lane(lane: &LaneStatus) -> LaneSummary {
    let LaneStatus { owner, view, leader, position, probation } = *lane;
    let leader = leader.map(|leader| leader.0);
    LaneSummary { owner: owner.0, view: view.0, leader, batches: position.0, probation }
}

/// Returns how far the newest certified time is ahead of this machine's clock.
fn ahead_ms(latest: &LatestStatus) -> Option<u64> {
    let agreed = latest.certificate.as_ref()?.record.time;
    agreed.0.checked_sub(wall_clock().0).filter(|ahead| *ahead > 0)
}

/// Cancels a ticket when the gateway stops waiting for its response.
struct TicketGuard<'a> {
    node: &'a Node,
    ticket: Ticket,
}

impl Drop for TicketGuard<'_> {
    fn drop(&mut self) {
        if self.node.replies.cancel(self.ticket) {
            self.node.inbox.notify(Notice::Abandon(self.ticket));
        }
    }
}

impl Node {
    pub(super) fn busy_until(&self) -> Option<std::time::Instant> {
        self.switch_end().max(self.status.work.last_moment())
    }

    pub(super) fn switch_end(&self) -> Option<std::time::Instant> {
        self.status.instance()?.switch.end()
    }

    pub(super) async fn read(&self, request: &Request, kind: ReadKind) -> Option<Proven> {
        let proven = self.try_read(request, kind).await;
        let metrics = &self.status.metrics;
        if proven.is_some() { &metrics.reads_proven } else { &metrics.reads_ordered }.inc();
        proven.map(|it| self.faults.serve(it))
    }

    pub(super) async fn submit(&self, request: Request) -> Result<TimedResponse, Refusal> {
        self.order(Arc::new(request), None).await
    }

    /// Orders a request. An earlier epoch may have answered it in an entry from `since` on.
    pub(super) async fn order(
        &self,
        request: Arc<Request>,
        since: Option<Index>,
    ) -> Result<TimedResponse, Refusal> {
        self.status.metrics.requests.inc_by(since.is_none().into());
        self.refusal_of_outsider().map_or(Ok(()), Err)?;

        let started = Instant::now();
        let limit = self.config.file().limits.certify_timeout_for(request.body.len());
        let round_trip = || self.status.round_trip();
        let _permit = tokio::select! {
            biased;
            permit = self.carrier.prepare(&request.body, limit, round_trip) => permit?,
            () = self.status.reachability.outage_begins() => None,
        };
        let (ticket, receiver) = self.replies.register();
        let _guard = TicketGuard { node: self, ticket };
        // This check follows the registration, so an outage that begins later finds the ticket.
        let outage = self.status.reachability.outage().or_else(|| self.order_outage());
        let refusal = self.refusal_after_split(&request, since, outage)?;
        let is_queued = refusal.is_none();
        let submit = Submit { ticket, request, refusal, since };
        if self.inbox.submit(submit).is_err() {
            self.replies.cancel(ticket);
            self.status.metrics.refused.inc();
            let detail = "too many requests wait to be ordered";
            return Err(Refusal::new(503, "overloaded", detail).retry_after(1));
        }
        let stopping = |_| Refusal::new(503, "not-ready", "the replica is stopping").retry_after(1);
        let TimedReply { reply, at } = tokio::select! {
            biased;
            reply = receiver => reply.map_err(stopping)?,
            Some(refusal) = self.order_outage_begins(), if is_queued => return Err(refusal),
        };
        let (proven, timing) = match reply {
            Reply::Certified(certified) => {
                if let Some(sum) = certified.sum() {
                    self.aggregates.note(certified.certificate().head, sum);
                }
                let index = certified.facts().index;
                let timing = self.status.timing(index, started, at);
                (self.published.proven(&certified), timing)
            }
            Reply::Earlier(index) => (self.earlier_response(index).await?, Timing::default()),
            Reply::Read(_) | Reply::NotRead => {
                return Err(codes::NOT_READY.refusal("the request was not ordered"));
            }
            Reply::Refused(refusal) => {
                self.status
                    .metrics
                    .refused
                    .inc_by((refusal.code != codes::EPOCH_CHANGE.name).into());
                return Err(refusal);
            }
        };
        let instance = self.status.instance();
        if let Some(refusal) = instance.and_then(|it| it.explain_unanswered(&proven.response)) {
            return Err(refusal);
        }
        Ok(TimedResponse { proven: self.faults.serve(proven), timing })
    }

    pub(super) async fn fetch(&self, resource: Resource) -> Result<ResourceBody, Refusal> {
        if resource == Resource::Proposals {
            let body = serde_json::to_vec(&*locked(&self.proposals)).unwrap_or_default().into();
            return Ok(ResourceBody { content_type: "application/json", body });
        }
        if matches!(resource, Resource::Proof(_) | Resource::Checkpoint)
            && self.config.joining().is_some()
        {
            self.refusal_of_outsider().map_or(Ok(()), Err)?;
        }
        if let Resource::Proof(index) = resource {
            self.await_certificate(index).await;
        }
        let node = self.clone();
        self.read_log(move |log| node.policy_page(resource).map_or_else(|| log.fetch(resource), Ok))
            .await?
    }

    /// Returns the refusal for a request that must not be ordered, if the replica has to look for
    /// an earlier answer first. It can prove none for a request that a split has taken away.
    fn refusal_after_split(
        &self,
        request: &Request,
        since: Option<Index>,
        outage: Option<Refusal>,
    ) -> Result<Option<Refusal>, Refusal> {
        let is_foreign = |router: &Router| router.route(request) != Ok(None);
        if since.is_none() && outage.is_none() || !self.router.as_ref().is_some_and(is_foreign) {
            return Ok(outage);
        }
        let wrong = codes::GROUP_WRONG.refusal("the group has split");
        match since {
            None => Err(outage.unwrap_or(wrong)),
            Some(_)
                if request.field(idempotency::HEADER).is_some() && self.route(request).is_ok() =>
            {
                Err(wrong)
            }
            Some(_) => Ok(Some(wrong)),
        }
    }

    pub(super) fn route(&self, request: &Request) -> Result<Option<GroupId>, Refusal> {
        if let Some(rounds) = &self.rounds {
            let state = locked(&self.status.epoch.rounds).clone();
            locked(rounds).admit(&state, request)?;
        }
        self.router.as_ref().map_or(Ok(None), |it| it.route(request))
    }

    pub(super) async fn forward(
        &self,
        group: GroupId,
        request: Request,
        hops: u8,
        read: Option<ReadKind>,
    ) -> Result<Proven, Refusal> {
        let router = self
            .router
            .as_ref()
            .ok_or_else(|| codes::GROUP_WRONG.refusal("there are no groups"))?;
        self.status.metrics.forwarded.inc();
        let proven = router.forward(group, request, hops, read).await;
        proven
            .map(|it| self.faults.serve(it))
            .inspect_err(|_error| self.status.metrics.forwards_failed.inc())
    }
}

/// Runs a disk read outside the threads that serve connections.
pub(crate) async fn blocking<T: Send + 'static>(
    read: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Refusal> {
    let failed = |_| Refusal::new(503, "log-unreadable", "the read was cancelled");
    spawn_blocking(read).await.map_err(failed)
}

impl Node {
    pub(super) fn metrics_text(&self) -> String {
        let latest = self.status.latest();
        let committee = self.config.committee();
        let is_ready = self.not_ready_reason(&latest, Audience::Operators).is_none();
        let mut metrics = self.status.exposition(&self.links, is_ready);
        metrics.gauge("replicas", "Replicas in the cluster", committee.n());
        let help = "Replicas needed to order a request; with sites, the smallest global quorum";
        metrics.gauge("quorum", help, committee.quorum_min());
        metrics.gauge(
            "epoch",
            "How often the members have changed",
            self.config.policies().epoch().0,
        );
        let open = locked(&self.proposals).proposals.len();
        metrics.gauge("proposals_open", "Open proposals to change members", open);
        let disk = self.disk_use.bytes();
        metrics.gauge("data_bytes", "Bytes that the data folder takes", disk.used);
        metrics.gauge("disk_free_bytes", "Free bytes on the data folder's disk", disk.free);
        let pruned = self.published.pruned();
        metrics.gauge("log_pruned", "Entries whose exchanges were pruned", pruned);
        let stuck = u8::from(self.pruning.obstacle().is_some());
        metrics.gauge("log_pruning_stuck", "1 while less is pruned than configured", stuck);
        let without_owner =
            latest.lanes.iter().filter(|lane| lane.leader != Some(lane.owner)).count();
        metrics.gauge("lanes_without_owner", "Lanes that their owners do not lead", without_owner);
        let cometbft = self.cometbft.as_ref().map(|cometbft| cometbft.get());
        let down = u8::from(cometbft.as_ref().is_some_and(|cometbft| !cometbft.works));
        let help = "1 while the CometBFT of this replica does not work";
        metrics.gauge("cometbft_down", help, down);
        let exits = cometbft.map_or(0, |cometbft| cometbft.exits);
        metrics.counter("cometbft_ends_total", "Exits and replacements of CometBFT", exits);
        let ahead = Duration::from_millis(ahead_ms(&latest).unwrap_or(0)).as_secs_f64();
        let help = "How far the agreed time is ahead of this clock";
        metrics.gauge("agreed_time_ahead_seconds", help, ahead);
        self.write_site_metrics(&latest, &mut metrics);
        self.write_outbox_metrics(&mut metrics);
        self.mail.write_metrics(&mut metrics);
        self.write_problem_metrics(&mut metrics);
        quorate_host::write_metrics(self.status.instance(), &mut metrics);
        let help = "The program's system files that had changed since its last checkpoint when it \
                    last started; 0 with a root, or without `trace`";
        metrics.gauge(
            "system_files_changed",
            help,
            self.system_changes().unwrap_or_default().0.len(),
        );
        sequencers::write_metrics(self.sequencers.as_ref(), &mut metrics);
        let mut text = metrics.into_text();
        if let Some(counters) = self.counters.get() {
            counters.write_metrics(&mut text);
        }
        text
    }

    /// A deployment runs any command, so even a development chain trusts only its own user.
    pub(crate) fn needs_signature(&self, sender: Audience) -> bool {
        !self.config.file().development || sender != Audience::Operators
    }

    pub(super) async fn set_fault(&self, fault: Option<Fault>) -> Result<(), Refusal> {
        if !self.config.file().development {
            let detail = "faults can be injected in development clusters only";
            return Err(Refusal::new(403, "faults-refused", detail));
        }
        if self.cometbft.is_some() && fault == Some(Fault::Equivocate) {
            let detail = "with CometBFT, replicas send no proposals or votes of their own";
            return Err(Refusal::new(403, "faults-refused", detail));
        }
        if matches!(fault, Some(Fault::Cut | Fault::DropWan))
            && !self.config.committee().has_sites()
        {
            let detail = "this fault needs sites, which only the engine steward has";
            return Err(Refusal::new(403, "faults-refused", detail));
        }
        warn!(?fault, "fault injection");
        let replays = fault == Some(Fault::Replay);
        let old = self.read_log(move |log| replays.then(|| log.newest_response())?).await?;
        self.faults.set(fault, old);
        Ok(())
    }
}
