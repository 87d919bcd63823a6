//! Follows the log, and decides what a replica submits to the outbox and sends to destinations.
//!
//! # Rule `fetch-before-call`
//!
//! Before each attempt, the replica orders its own fetch of the call from the outbox. It sends only
//! that certified response, and only if it is a 200. So replays, audits, read instances,
//! rolled-back executions and lagging replicas send nothing.

use super::{
    call::{ATTEMPT_TIME, Circumstances, ListedCall, RECEIVER_TIME, RETRY_AFTER_MAX, TURN},
    contact::Contact,
    listing::{LISTED_MAX, Listing},
    options::CallOptions,
    polls::Polls,
    request::{OutboxRequest, Vouched},
    rules::OutboxRules,
};
use crate::entries::lacks_exchange;
use bytes::Bytes;
use quorate_crypto::Cosigner;
use quorate_proof::{
    Entry, ReceivedResponse, SentRequest,
    call::{CALL_PROOF, CallName, call_proof, outgoing_call},
    idempotency,
};
use quorate_types::{
    Exchange, Index, LogItem, Moment, Proven, ReplicaId, Response, Tally, Time, UnixMillis,
    bug::{Bug, seeded},
};
use std::{collections::BTreeMap, mem, sync::Arc, time::Duration};

/// A call to send now.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// The call's name, with its destination.
    pub name: CallName,
    /// The request, without the operator's credentials.
    pub request: SentRequest,
    /// How long the receiver may take.
    pub timeout: Duration,
    /// What to pass to [`CallSender::on_reply`].
    pub options: CallOptions,
}

/// A receiver's response.
#[derive(Clone, Debug, Default)]
pub struct ReceiverReply {
    /// Its status.
    pub status: u16,
    /// Its body, unless that was too long to read.
    pub body: Option<Bytes>,
    /// Its `Retry-After`.
    pub retry_after: Option<Duration>,
}

/// Why calls are not delivered.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct CallProblem {
    /// The stable code.
    pub code: &'static str,
    /// A sentence that anybody may read. It names no ID, which is the call's idempotency key.
    pub reason: String,
}

impl CallProblem {
    /// The service lists a call that may not be sent.
    pub fn invalid(reason: impl ToString) -> Self {
        Self {
            code: "outbox-call-invalid",
            reason: format!("a call stays unsent: {}", reason.to_string()),
        }
    }

    /// An attempt has failed.
    pub fn failed(reason: impl ToString) -> Self {
        Self { code: "outbox-call-failed", reason: reason.to_string() }
    }

    fn of_service(reason: String) -> Self {
        Self { code: "outbox-service-failed", reason }
    }
}

/// The calls that wait for one destination.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Backlog {
    /// How many are listed, up to 128.
    pub listed: usize,
    /// For how long this replica has known the oldest.
    pub oldest: Duration,
    /// The last problem of one of them, or else this replica's last failure since its last success.
    pub problem: Option<CallProblem>,
}

/// One replica's part in delivering calls. It lives for one epoch, beside the replica.
///
/// The driver submits what [`Self::step`] returns. It passes each reply to a fetch to
/// [`Self::on_fetched`], sends that call, and reports the response.
#[derive(Debug)]
pub struct CallSender {
    rules: Arc<OutboxRules>,
    me: ReplicaId,
    cosigner: Cosigner,
    /// The index after the last entry that it has seen.
    next: Index,
    /// An earlier process or epoch may have sent the calls of the first listing, so they wait until
    /// its attempts have ended.
    inherited_until: Option<Time>,
    contact: Contact,
    polls: Polls,
    calls: BTreeMap<CallName, ListedCall>,
    problems: BTreeMap<CallName, (Time, CallProblem)>,
    /// By destination. Other replicas may settle every call, and so hide an expired token.
    failures: BTreeMap<String, CallProblem>,
    /// Until when each destination has asked this replica to wait.
    paused_until: BTreeMap<String, Time>,
    listing_problem: Option<CallProblem>,
    /// The calls whose observation or result need not wait for a turn.
    to_report: Vec<CallName>,
}

impl CallSender {
    /// Creates the sender of the member `me`. It begins with a poll.
    #[must_use]
    pub fn new(now: Time, rules: Arc<OutboxRules>, me: ReplicaId, cosigner: Cosigner) -> Self {
        let mut polls = Polls::default();
        polls.want(now);
        Self {
            rules,
            me,
            cosigner,
            next: Index(0),
            inherited_until: Some(now.plus(TURN)),
            contact: Contact::default(),
            polls,
            calls: BTreeMap::new(),
            problems: BTreeMap::new(),
            failures: BTreeMap::new(),
            paused_until: BTreeMap::new(),
            listing_problem: None,
            to_report: Vec::new(),
        }
    }

    /// Takes entries that the replica has appended. The driver may skip some.
    pub fn on_entries(&mut self, now: Time, from: Index, items: &[LogItem]) {
        if from == Index(0) {
            self.inherited_until = None;
        }
        if mem::replace(&mut self.next, Index(from.0 + items.len() as u64)) != from {
            self.polls.want(now);
        }
        for item in items {
            match &item.exchange {
                Some(exchange) => self.on_exchange(now, &item.entry, exchange),
                None if lacks_exchange(item) => self.polls.want(now),
                // The service never sees other entries, and one may follow each poll.
                None => {}
            }
        }
    }

    /// Returns the requests to submit now. `connected` holds the peers whose links are up.
    ///
    /// # Panics
    /// If the sender has outgrown its bounds, which no input can cause.
    pub fn step(&mut self, now: Time, clock: UnixMillis, connected: &Tally) -> Vec<OutboxRequest> {
        assert!(self.calls.len() <= LISTED_MAX * self.rules.destinations.len());
        assert!(self.problems.len() <= self.calls.len(), "only listed calls have problems");
        let mut requests = Vec::new();
        let to_report = mem::take(&mut self.to_report);
        self.paused_until.retain(|_, until| now < *until);
        let at = Moment { now, clock };
        self.contact.on_step(at, self.me, connected);
        let known = Circumstances { at, me: self.me, connected, contact: &self.contact };
        for (name, call) in &mut self.calls {
            let paused_until = self.paused_until.get(name.destination()).map_or(now, |end| *end);
            if call.take_turn(&known, paused_until) || to_report.contains(name) {
                let fetch = || {
                    Some(OutboxRequest::Fetch(
                        name.clone(),
                        self.rules.destination(name)?.url.clone(),
                    ))
                };
                requests.extend(call.report(name, self.me).or_else(fetch));
            }
        }
        let ahead = connected.members().map(|it| u32::from(it < self.me)).sum();
        requests
            .extend(self.polls.take_due(now, clock, ahead).then_some(OutboxRequest::Poll(None)));
        requests
    }

    /// Takes the certified reply to this replica's fetch, which took `elapsed`. Only this returns
    /// a call to send (rule `fetch-before-call`).
    pub fn on_fetched(
        &self,
        name: &CallName,
        proven: Proven,
        elapsed: Duration,
    ) -> Option<Delivery> {
        let destination = self.rules.destination(name)?;
        let is_open = self.calls.get(name).is_some_and(|it| it.report(name, self.me).is_none());
        if (elapsed >= ATTEMPT_TIME || !is_open) && !seeded(Bug::OldFetchSent) {
            return None;
        }
        let mut request = outgoing_call(&destination.url, &proven.response).ok()?;
        let options = CallOptions::of(&proven.response).ok()?;
        request.fields.push((idempotency::HEADER.to_owned(), options.key(name.id())));
        if destination.has_proof {
            let fetch = OutboxRequest::Fetch(name.clone(), destination.url.clone());
            let fetch = SentRequest::from(&fetch.into_request(proven.facts.salt));
            let response = ReceivedResponse::of_proven(&fetch.method, proven);
            let proof = call_proof(&fetch, &response, self.rules.service_name());
            request.fields.push((CALL_PROOF.to_owned(), proof));
        }
        Some(Delivery { name: name.clone(), request, timeout: RECEIVER_TIME, options })
    }

    /// Takes a receiver's response, which becomes an observation if it is final.
    pub fn on_reply(
        &mut self,
        now: Time,
        name: &CallName,
        options: &CallOptions,
        reply: &ReceiverReply,
    ) {
        let status = reply.status;
        let is_final = options.is_final(reply);
        let is_ordinary =
            self.rules.destination(name).is_some_and(|to| to.vouched != Vouched::Proven);
        let is_refusal = is_ordinary && matches!(status, 401 | 403 | 407);
        if status >= 400
            && let Some(pause) = reply.retry_after
        {
            let end = now.plus(pause.min(RETRY_AFTER_MAX));
            if matches!(status, 429 | 503) {
                let until = self.paused_until.entry(name.destination().to_owned()).or_default();
                *until = end.max(*until);
            } else if let Some(call) = self.calls.get_mut(name) {
                call.defer(end);
            }
        }
        if is_refusal || !is_final {
            self.on_failure(
                now,
                name,
                CallProblem::failed(format!("the receiver answered {status}")),
            );
        } else {
            self.failures.remove(name.destination());
        }
        let Some(call) = self.calls.get_mut(name) else { return };
        if !is_final || is_refusal && !call.on_refusal(status) {
            return;
        }
        call.add(
            name,
            self.rules.observe(name, (self.me, &self.cosigner), status, reply.body.as_deref()),
            &self.rules,
        );
        self.problems.remove(name);
        self.to_report.push(name.clone());
    }

    /// Notes that this replica could not deliver a call that it has fetched.
    pub fn on_failure(&mut self, now: Time, name: &CallName, problem: CallProblem) {
        self.failures.insert(name.destination().to_owned(), problem.clone());
        self.on_problem(now, name, problem);
    }

    /// Notes why a call waits for its next turn.
    pub fn on_problem(&mut self, now: Time, name: &CallName, problem: CallProblem) {
        if self.calls.contains_key(name) {
            self.problems.insert(name.clone(), (now, problem));
        }
    }

    /// Whether no call is listed and no poll is due. A timer may still be set.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.calls.is_empty() && !self.polls.is_wanted()
    }

    /// What was wrong with the last poll's response.
    #[must_use]
    pub fn listing_problem(&self) -> Option<&CallProblem> {
        self.listing_problem.as_ref()
    }

    /// The calls of the last listing.
    pub fn listed(&self) -> impl Iterator<Item = &CallName> {
        self.calls.keys()
    }

    /// Each destination's name and backlog.
    pub fn backlogs(&self, now: Time) -> impl Iterator<Item = (&str, Backlog)> {
        self.rules.destinations.keys().map(move |name| {
            let calls = self.calls.iter().filter(|it| it.0.destination() == name);
            let problems = calls.clone().filter_map(|(name, _)| self.problems.get(name));
            let backlog = Backlog {
                listed: calls.clone().count(),
                oldest: calls.map(|(_, call)| now.since(call.since())).max().unwrap_or_default(),
                problem: problems
                    .max_by_key(|(at, _)| at)
                    .map(|(_, problem)| problem)
                    .or(self.failures.get(name))
                    .cloned(),
            };
            (name.as_str(), backlog)
        })
    }

    /// A lagging replica also sees exchanges of earlier epochs, whose signatures no longer count.
    fn on_exchange(&mut self, now: Time, entry: &str, Exchange { request, response }: &Exchange) {
        match self.rules.check(request) {
            None => self.polls.want(now),
            Some(OutboxRequest::Poll(observed)) => {
                let clock = Entry::parse(entry).map(|entry| entry.time).unwrap_or_default();
                self.on_listing(Moment { now, clock }, response);
                if let Some((name, observation)) = observed
                    && let Some(call) = self.calls.get_mut(&name)
                    && call.add(&name, observation, &self.rules)
                    && call.observation_of(self.me).is_some()
                {
                    self.to_report.push(name);
                }
            }
            Some(OutboxRequest::Fetch(name, to)) => {
                self.calls.get_mut(&name).into_iter().for_each(|it| it.on_logged_fetch(now));
                let may_be_deleted = response.status == 404 && self.polls.is_wanted();
                if !may_be_deleted && let Err(error) = outgoing_call(&to, response) {
                    let cause =
                        if response.status == 404 { "; its deadline may be over" } else { "" };
                    self.on_problem(now, &name, CallProblem::invalid(format!("{error}{cause}")));
                } else if let Err(reason) = CallOptions::of(response) {
                    self.on_problem(now, &name, CallProblem::invalid(reason));
                }
            }
            Some(OutboxRequest::Result(name, result)) => {
                if !matches!(response.status, 200..300)
                    && (response.status != 404 || !self.polls.is_wanted())
                {
                    let reason = format!("the service answered a result with {}", response.status);
                    self.on_problem(now, &name, CallProblem::of_service(reason));
                }
                self.polls.want(now);
                if let Some(call) = self.calls.get_mut(&name) {
                    call.on_result(result);
                }
            }
        }
    }

    /// `listed` has the local time at which the listing arrived, and its agreed time.
    fn on_listing(&mut self, listed: Moment, response: &Response) {
        let now = listed.now;
        let listing = match Listing::parse(response) {
            Ok(listing) => listing,
            Err(reason) => {
                self.listing_problem = Some(CallProblem::of_service(reason));
                return self.polls.want(now);
            }
        };
        self.polls.on_listed(now, listing.wake, listing.again);
        let inherited_until = self.inherited_until.take();
        let mut known = mem::take(&mut self.calls);
        let mut problem = None;
        for (destination, id) in listing.calls() {
            if !self.rules.destinations.contains_key(destination) {
                let name: String = destination.chars().take(32).collect();
                problem = Some(format!("there is no destination {name:?}"));
            } else if let Some(name) = CallName::new(destination, id) {
                let call = known.remove(&name).unwrap_or_else(|| {
                    ListedCall::new(listed, inherited_until, &name, self.rules.committee)
                });
                self.calls.entry(name).or_insert(call);
            } else {
                problem = Some(format!(
                    "an ID for {destination} needs 22 to 64 characters of A-Za-z0-9_-"
                ));
            }
        }
        self.listing_problem =
            listing.problem().map(CallProblem::of_service).or(problem.map(CallProblem::invalid));
        self.problems.retain(|name, _| self.calls.contains_key(name));
    }
}
