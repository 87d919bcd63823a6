//! The order of layer 2 as the replicas executed it, and the checks that need nothing else.
//!
//! It executes the reference log once more, to see each request that reaches the service.

use super::{
    replica_instance::{LoggedEntry, ReplicaInstance},
    service::HashChains,
};
use crate::checks::violation::{Check, Violation};
use quorate_proof::{ChainRules, Entry, Policy, receipt::layer_members};
use quorate_replica::{deploy, replay::StatedBounds};
use quorate_rollup::{
    Layered,
    derive::{derive, is_disputed, queued_request},
    layer::{FORCED_MS, LayerState, SLOT_MS_MAX, Step},
    message::{BaseAnswer, PREFIX, SignedStep},
    record::{Record, RecordRequest, RequestId, chain_digest},
    units::LayerTime,
};
use quorate_service::{Context, Service, State};
use quorate_types::{Call, Digest, Exchange, Index, LogItem, Request, Response, Wire as _};
use std::{
    collections::BTreeMap,
    sync::{Arc, mpsc},
};

/// How many slots after its due time a forced request must be executed.
const FORCED_SLOTS_MAX: u64 = 4;

/// Something that the base layer did.
#[derive(Clone, Copy, Debug)]
pub(super) enum Change {
    /// It is counted under this name.
    Counted(&'static str),
    Banned(u8),
}

/// Reports each request that reaches the service.
struct Observed(mpsc::Sender<(Call, Response)>);

impl Service for Observed {
    fn handle(&mut self, cx: &mut Context<'_>, request: &Request) -> Response {
        let (response, request) = (HashChains.handle(cx, request), request.clone().into());
        let call = Call { index: cx.index(), time: cx.now(), seed: Digest::ZERO, request };
        let _ = self.0.send((call, response.clone()));
        response
    }
}

enum Executor {
    Rust(Box<Layered>, State, mpsc::Receiver<(Call, Response)>),
    Program(Box<ReplicaInstance>),
}

pub(super) struct Order {
    executor: Executor,
    pub(super) log: Vec<LoggedEntry>,
    /// The state after the last entry, as far as answers show it.
    pub(super) layer: LayerState,
    /// The digest over the records before each position, including the next one.
    pub(super) chain: Vec<Digest>,
    /// The requests that reached the service, by position.
    pub(super) executed: BTreeMap<u64, (Call, Response)>,
    /// The position at which each key was last executed.
    keys: BTreeMap<[u8; 16], u64>,
    key_window: u64,
    /// The forced requests that no record has named, each with the time by which one must.
    pub(super) forced: BTreeMap<Index, LayerTime>,
    pub(super) deployments: u64,
}

impl Order {
    pub(super) fn new(policy: &Arc<Policy>, is_program: bool) -> Self {
        let executor = if is_program {
            let mut instance = Box::new(ReplicaInstance::new(policy));
            instance.executed = Some(Vec::new());
            Executor::Program(instance)
        } else {
            let (sender, calls) = mpsc::channel();
            let sequencers = layer_members(policy.text()).expect("the policy names its sequencers");
            let layered = Layered::new(Box::new(Observed(sender)), sequencers, policy.clone());
            Executor::Rust(Box::new(layered), State::new(), calls)
        };
        Self {
            executor,
            log: Vec::new(),
            layer: LayerState::default(),
            chain: vec![Digest::ZERO],
            executed: BTreeMap::new(),
            keys: BTreeMap::new(),
            key_window: StatedBounds::parse(policy.text()).map_or(u64::MAX, |it| it.window),
            forced: BTreeMap::new(),
            deployments: 0,
        }
    }

    /// Returns the digest over the records before a position, if they are all final.
    pub(super) fn chain_before(&self, position: u64) -> Option<Digest> {
        self.chain.get(usize::try_from(position).ok()?).copied()
    }

    /// The first position that is not final.
    pub(super) fn next(&self) -> u64 {
        self.chain.len() as u64 - 1
    }

    /// Executes the next item of the log.
    pub(super) fn push(&mut self, item: &LogItem) -> Result<Vec<Change>, Violation> {
        let entry = Entry::parse(&item.entry).expect("the replicas write valid entries");
        self.log.push(LoggedEntry { time: entry.time, exchange: item.exchange.clone() });
        let response = (entry.index.0 > 0).then(|| self.execute(entry.index)).flatten();
        let Some(logged) = &item.exchange else { return Ok(Vec::new()) };
        self.deployments += u64::from(deploy::decided(ChainRules::NEWEST, logged).is_some());
        let mut changes = Vec::new();
        if let Some(response) = response {
            if response.body != logged.response.body && !is_disputed(logged) {
                let reason = format!("entry {} has {logged:?}, but not {response:?}", entry.index);
                return Err(Check::Execution.broken(reason));
            }
            if !logged.request.path.starts_with(&format!("{PREFIX}entry/")) {
                self.layer.advance(entry.time);
            }
            let exchange = Exchange { request: logged.request.clone(), response };
            self.extend_chain(entry.index, &exchange, &mut changes);
            self.read_answer(&exchange, &mut changes)?;
            self.check_keys()?;
        }
        self.check_forced(entry.index, logged)?;
        Ok(changes)
    }

    fn execute(&mut self, index: Index) -> Option<Response> {
        match &mut self.executor {
            Executor::Program(instance) => instance.read_entry(&self.log),
            Executor::Rust(layered, state, _) => {
                let call = self.log.last()?.call(index)?;
                let mut cx = Context::new(call.time, index, call.seed, "", state);
                Some(layered.handle(&mut cx, &call.request))
            }
        }
    }

    fn extend_chain(&mut self, entry: Index, exchange: &Exchange, changes: &mut Vec<Change>) {
        let is_batch = exchange.request.path.ends_with("/batch");
        for derived in derive(entry, exchange, |_| None, None) {
            for (bytes, _) in derived.records {
                let before = self.chain.last().copied().unwrap_or(Digest::ZERO);
                self.chain.push(chain_digest(&before, &bytes));
                if let Some((Record { request: RecordRequest::Forced(source), .. }, _)) =
                    Record::decode_claimed(&bytes)
                    && self.forced.remove(&source).is_some()
                {
                    changes.push(Change::Counted("forced_requests"));
                    changes.extend((!is_batch).then_some(Change::Counted("overdue_requests")));
                }
            }
        }
    }

    fn read_answer(
        &mut self,
        Exchange { request, response }: &Exchange,
        changes: &mut Vec<Change>,
    ) -> Result<(), Violation> {
        let answer = std::str::from_utf8(&response.body).ok().and_then(BaseAnswer::parse);
        let Some(answer) = answer else { return Ok(()) };
        let before = std::mem::replace(&mut self.layer, answer.layer);
        if (self.layer.next, Some(&self.layer.chain)) != (self.next(), self.chain.last()) {
            let reason = format!(
                "the log yields other records than the {} that were executed",
                self.layer.next
            );
            return Err(Check::State.broken(reason));
        }
        let step = SignedStep::from_wire(&request.body, usize::MAX).ok().map(|it| it.step);
        let is_takeover = before.leader.is_some() && before.leader != self.layer.leader;
        changes.extend(match (request.path.strip_prefix(PREFIX), answer.skipped, step) {
            (Some("batch"), Some(_), _) => Some(Change::Counted("skipped_batches")),
            // Both kinds of evidence begin with the accused sequencer.
            (Some("convict"), None, _) => request.body.first().copied().map(Change::Banned),
            (Some("step"), None, Some(Step::Lead)) if is_takeover => {
                Some(Change::Counted("takeovers"))
            }
            (Some("step"), None, Some(Step::Yield(_))) => Some(Change::Counted("yields")),
            (Some("step"), None, Some(Step::Drop)) => Some(Change::Counted("drops")),
            (Some("step"), None, Some(Step::Pair(_))) => Some(Change::Counted("pairs")),
            _ => None,
        });
        Ok(())
    }

    /// Checks that a key is executed again only if it is unsigned and has left the key window.
    fn check_keys(&mut self) -> Result<(), Violation> {
        let executed: Vec<_> = match &mut self.executor {
            Executor::Rust(.., calls) => calls.try_iter().collect(),
            Executor::Program(it) => it.executed.replace(Vec::new()).unwrap_or_default(),
        };
        for (call, response) in executed {
            let (id, position) = (RequestId::of(&call.request), call.index.0);
            if let Some(first) = self.keys.insert(id.0, position) {
                let is_signed = self.executed[&first].0.request.signature.is_some();
                if is_signed || position - first <= self.key_window {
                    let reason = format!("request {id} is executed at {first} and at {position}");
                    return Err(Check::AtMostOnce.broken(reason));
                }
            }
            self.executed.insert(position, (call, response));
        }
        Ok(())
    }

    fn check_forced(&mut self, entry: Index, logged: &Exchange) -> Result<(), Violation> {
        let clock = self.layer.clock;
        if queued_request(logged).is_some() {
            // A program executes one overdue request per entry, and none in the slot of a switch.
            let is_program = matches!(self.executor, Executor::Program(_));
            let queued = if is_program { self.forced.len() as u64 } else { 0 };
            let slots = FORCED_SLOTS_MAX + 2 * queued;
            self.forced.insert(entry, clock + FORCED_MS + slots * SLOT_MS_MAX);
        }
        match self.forced.iter().find(|(_, bound)| **bound < clock) {
            Some((entry, bound)) => Err(Check::Forced.broken(format!(
                "the request of entry {entry} still waits at {clock}, after its bound {bound}"
            ))),
            None => Ok(()),
        }
    }
}
