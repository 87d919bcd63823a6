//! Keeps each replica's last status, and builds a snapshot of the cluster from them.

use crate::{
    Failure, sites,
    status::{evidence_text, is_silent},
};
use quorate_client::Endpoint;
use quorate_gateway::{LaneSummary, LastHead, Layer2Status, Problem, SiteStatus, Status};
use quorate_types::Committee;
use serde::Serialize;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::{Duration, Instant},
};

/// The period over which a request rate is averaged.
const RATE_WINDOW: Duration = Duration::from_secs(5);

/// The maximum number of polled listeners. No committee has more members.
const LISTENERS_MAX: usize = 1024;

/// The result of one status request.
pub(super) struct Poll {
    /// The index of the polled listener.
    pub(super) index: usize,
    /// The time at which the request completed.
    pub(super) at: Instant,
    pub(super) result: Result<Box<Status>, Failure>,
}

/// The polled listeners and their last results.
pub(super) struct Board {
    /// The age after which a status no longer counts.
    status_ttl: Duration,
    listeners: Vec<Listener>,
    /// The cluster's origin, taken from the first status that arrives.
    origin: Option<String>,
}

/// One polled listener: a gateway or an operations listener.
struct Listener {
    endpoint: Endpoint,
    /// The replica's id, as reported by itself or by a peer.
    id: Option<u16>,
    last_status: Option<(Instant, Box<Status>)>,
    /// The reason why the last poll failed, if it did.
    failure: Option<Failure>,
    /// Recent samples of the size of its certified log.
    sizes: VecDeque<(Instant, u64)>,
}

impl Listener {
    fn new(endpoint: Endpoint, id: Option<u16>) -> Self {
        Self { endpoint, id, last_status: None, failure: None, sizes: VecDeque::new() }
    }

    /// Returns the number of entries that were certified per second.
    fn rate(&self) -> Option<f64> {
        let (first, last) = (self.sizes.front()?, self.sizes.back()?);
        let seconds = last.0.saturating_duration_since(first.0).as_secs_f64();
        // The log shrinks if the replica loses its disk.
        let grown = last.1.saturating_sub(first.1);
        (seconds > 0.0).then(|| (grown as f64 / seconds * 10.0).round() / 10.0)
    }
}

/// The state of the cluster at one moment, as the replicas report it.
#[derive(Clone, Debug, Serialize)]
pub(super) struct ClusterSnapshot {
    /// The time of the snapshot, in Unix milliseconds by this machine's clock.
    pub(super) time: u64,
    pub(super) origin: String,
    pub(super) engine: String,
    pub(super) epoch: u64,
    /// The IDs of the open changes of members.
    pub(super) proposals: Vec<String>,
    pub(super) service: String,
    pub(super) fault_model: String,
    pub(super) development: bool,
    /// The number of replicas that answer polls.
    pub(super) answering: usize,
    /// The number of replicas that would order a request.
    pub(super) ready: usize,
    /// The number of ready replicas that the cluster needs.
    pub(super) quorum: usize,
    #[serde(skip)]
    pub(super) committee: Option<Committee>,
    /// The sites, as reported by a ready replica with the highest view.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) sites: Vec<SiteStatus>,
    /// All groups of the chain. The other members describe one of them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) groups: Vec<crate::groups::GroupSummary>,
    /// The number of replicas in the cluster.
    pub(super) members: usize,
    /// The number of replicas that have no known URL, but have a link to a replica that answers.
    pub(super) linked: usize,
    /// The highest reported view, and its primary.
    pub(super) view: u64,
    pub(super) primary: u16,
    pub(super) height: u64,
    /// The growth of the certified log in entries per second, as the median over the replicas.
    pub(super) requests_per_second: Option<f64>,
    pub(super) replicas: Vec<Row>,
    pub(super) divergent: Vec<Accused>,
    /// The log sizes at which replicas report different certified roots. A fork means that more
    /// than f replicas are Byzantine.
    pub(super) forks: Vec<Fork>,
    /// The lanes, as reported by the replica with the highest view.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) lanes: Vec<LaneSummary>,
    /// The most advanced state of layer 2 that any replica reports.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) layer2: Option<Layer2Status>,
}

/// One row of the table of replicas.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Row {
    /// The replica's id, if it is known.
    pub(super) id: Option<u16>,
    /// The URL at which it is polled, if one is known.
    pub(super) url: Option<String>,
    pub(super) answers: bool,
    /// The reason why it does not answer.
    pub(super) error: Option<String>,
    /// The age of its last status.
    pub(super) age_ms: Option<u64>,
    /// The number of other answering replicas that have a link to it.
    pub(super) linked_by: usize,
    /// The number of other replicas that answer.
    pub(super) others: usize,
    /// Its status, if it answers.
    #[serde(flatten)]
    pub(super) details: Option<ReplicaDetails>,
}

/// The part of a replica's status that its row shows.
#[derive(Clone, Debug, Serialize)]
pub(super) struct ReplicaDetails {
    pub(super) ready: bool,
    pub(super) reason: Option<String>,
    pub(super) problems: Vec<Problem>,
    pub(super) view: u64,
    pub(super) primary: u16,
    pub(super) height: u64,
    pub(super) lag: u64,
    pub(super) requests_per_second: Option<f64>,
    pub(super) peers_up: usize,
    pub(super) peers: usize,
    pub(super) last_head: Option<LastHead>,
    pub(super) version: String,
}

/// A replica that others report as divergent.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Accused {
    pub(super) id: u16,
    pub(super) charge: String,
    /// Whether the only charge is that its service instance did not answer.
    #[serde(skip)]
    pub(super) is_silent: bool,
    /// The replicas that report it.
    pub(super) by: Vec<u16>,
}

/// Replicas that report different roots for the same log size.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Fork {
    pub(super) size: u64,
    pub(super) replicas: Vec<u16>,
}

impl Board {
    /// Creates a board for listeners that are polled once per `interval`.
    pub(super) fn new(endpoints: Vec<Endpoint>, interval: Duration) -> Self {
        let mut board = Self {
            status_ttl: (interval * 2).max(Duration::from_secs(2)),
            listeners: Vec::new(),
            origin: None,
        };
        for endpoint in endpoints {
            board.watch(endpoint, None);
        }
        board
    }

    /// Returns the endpoints to poll, in the order of their indices.
    pub(super) fn endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        self.listeners.iter().map(|listener| &listener.endpoint)
    }

    /// Whether each listener has answered or failed at least once.
    pub(super) fn is_complete(&self) -> bool {
        self.listeners.iter().all(|it| it.last_status.is_some() || it.failure.is_some())
    }

    /// Returns the groups that a status lists.
    pub(super) fn groups(&self) -> Vec<quorate_gateway::GroupGateways> {
        let any = self.listeners.iter().find_map(|it| it.last_status.as_ref());
        any.map_or_else(Vec::new, |(_, status)| status.groups.clone())
    }

    /// Whether any listener has answered.
    pub(super) fn has_status(&self) -> bool {
        self.origin.is_some()
    }

    /// Returns the first listener's failure, if the last poll of every listener failed.
    pub(super) fn failure_if_all_failed(&self) -> Option<Failure> {
        let all = self.listeners.iter().all(|it| it.failure.is_some());
        self.listeners.iter().filter(|_| all).find_map(|it| it.failure.clone())
    }

    /// Records a poll. Returns the index and endpoint of each newly discovered listener.
    pub(super) fn record(&mut self, poll: Poll) -> Vec<(usize, Endpoint)> {
        let Poll { index, at, result } = poll;
        let Some(listener) = self.listeners.get_mut(index) else { return Vec::new() };
        let status = match result {
            Ok(status) => status,
            Err(failure) => {
                listener.failure = Some(failure);
                return Vec::new();
            }
        };
        let origin = self.origin.get_or_insert_with(|| status.origin.clone());
        if *origin != status.origin {
            let chain = |it: &str| it.rsplit_once('/').map(|it| it.0.to_owned());
            let is_sibling = status.group.is_some() && chain(origin) == chain(&status.origin);
            let kind = if is_sibling { "group" } else { "cluster" };
            let message = format!("it belongs to another {kind}, {}", status.origin);
            listener.failure = Some(Failure::failed("cluster-other", message));
            listener.last_status = None;
            return Vec::new();
        }
        listener.id = Some(status.replica);
        listener.failure = None;
        if let Some(head) = &status.last_head {
            listener.sizes.push_back((at, head.size));
            let is_old = |(taken, _): &(Instant, u64)| at.duration_since(*taken) > RATE_WINDOW;
            while listener.sizes.len() > 2 && listener.sizes.front().is_some_and(is_old) {
                listener.sizes.pop_front();
            }
        }
        let peers: Vec<(u16, Option<Endpoint>)> = status
            .peers
            .iter()
            .map(|peer| (peer.id, peer.operations.as_deref().and_then(endpoint)))
            .collect();
        listener.last_status = Some((at, status));
        peers.into_iter().filter_map(|(id, url)| self.watch_peer(id, url?)).collect()
    }

    /// Adds a replica that a peer named, unless it is already known.
    fn watch_peer(&mut self, id: u16, endpoint: Endpoint) -> Option<(usize, Endpoint)> {
        let known = |it: &Listener| it.id == Some(id);
        if self.listeners.iter().any(known) {
            return None;
        }
        self.watch(endpoint, Some(id))
    }

    fn watch(&mut self, endpoint: Endpoint, id: Option<u16>) -> Option<(usize, Endpoint)> {
        let known = self.listeners.iter().any(|it| it.endpoint == endpoint);
        if known || self.listeners.len() >= LISTENERS_MAX {
            return None;
        }
        self.listeners.push(Listener::new(endpoint.clone(), id));
        Some((self.listeners.len() - 1, endpoint))
    }

    /// Builds a snapshot from the current statuses.
    pub(super) fn snapshot(&self, now: Instant, time: u64) -> ClusterSnapshot {
        let is_fresh = |it: &&Listener| self.answers(it, now);
        let statuses: BTreeMap<u16, &Status> = self
            .listeners
            .iter()
            .filter(is_fresh)
            .filter_map(|it| it.last_status.as_ref())
            .map(|(_, status)| (status.replica, &**status))
            .collect();
        let any =
            self.listeners.iter().find_map(|it| it.last_status.as_ref()).map(|(_, status)| status);
        let n = any.map_or(0, |status| status.replicas);
        let newest = statuses.values().max_by_key(|status| (status.view, status.ready));
        let committee = any.and_then(|status| sites::committee(status));
        let mut rates: Vec<f64> =
            self.listeners.iter().filter(is_fresh).filter_map(Listener::rate).collect();
        rates.sort_by(f64::total_cmp);
        let rows = self.rows(now, n, &statuses);
        let linked = |row: &&Row| !row.answers && row.url.is_none() && row.linked_by > 0;
        let text = |get: fn(&Status) -> &String| any.map_or_else(String::new, |s| get(s).clone());
        ClusterSnapshot {
            time,
            origin: text(|status| &status.origin),
            engine: text(|status| &status.engine),
            epoch: any.map_or(0, |it| it.epoch),
            proposals: any.map(|it| it.proposals.clone()).unwrap_or_default(),
            service: text(|status| &status.service),
            fault_model: text(|status| &status.fault_model),
            development: any.is_some_and(|status| status.development),
            answering: statuses.len(),
            ready: statuses.values().filter(|status| status.ready).count(),
            quorum: committee.map_or(0, |it| it.quorum_min()),
            committee,
            groups: Vec::new(),
            sites: newest.map_or_else(Vec::new, |status| status.sites.clone()),
            members: n.into(),
            linked: rows.iter().filter(linked).count(),
            view: newest.map_or(0, |status| status.view),
            primary: newest.map_or(0, |status| status.primary),
            height: statuses.values().map(|status| status.height).max().unwrap_or(0),
            requests_per_second: rates.get(rates.len() / 2).copied(),
            replicas: rows,
            divergent: accused(&statuses),
            forks: forks(&statuses),
            lanes: newest.map_or_else(Vec::new, |status| status.lanes.clone()),
            layer2: statuses
                .values()
                .filter_map(|status| status.layer2.as_ref())
                .max_by_key(|it| (it.term, it.soft, it.settled))
                .cloned(),
        }
    }

    fn answers(&self, listener: &Listener, now: Instant) -> bool {
        let age = listener.last_status.as_ref().map(|(at, _)| now.saturating_duration_since(*at));
        listener.failure.is_none() && age.is_some_and(|age| age <= self.status_ttl)
    }

    /// Returns a row for each replica, and one for each listener whose replica is unknown.
    fn rows(&self, now: Instant, n: u16, statuses: &BTreeMap<u16, &Status>) -> Vec<Row> {
        let mut unidentified: Vec<_> = self.listeners.iter().filter(|it| it.id.is_none()).collect();
        let silent: Vec<u16> = (0..n).filter(|id| !statuses.contains_key(id)).collect();
        // If exactly one replica is silent and one listener is unidentified, they belong together.
        let only = match (&unidentified[..], &silent[..]) {
            ([listener], [id]) => Some((*id, *listener)),
            _ => None,
        };
        if only.is_some() {
            unidentified.clear();
        }
        let known = (0..n).map(|id| {
            let named = self.listeners.iter().filter(|it| it.id == Some(id));
            let best = named.max_by_key(|it| self.answers(it, now));
            let own = only.filter(|(silent, _)| *silent == id).map(|(_, listener)| listener);
            self.row(Some(id), best.or(own), now, statuses)
        });
        let others = unidentified.into_iter().map(|it| self.row(None, Some(it), now, statuses));
        known.chain(others).collect()
    }

    fn row(
        &self,
        id: Option<u16>,
        listener: Option<&Listener>,
        now: Instant,
        statuses: &BTreeMap<u16, &Status>,
    ) -> Row {
        let others = statuses.iter().filter(|(other, _)| Some(**other) != id);
        let links = others.clone().filter(|(_, status)| {
            status.peers.iter().any(|peer| Some(peer.id) == id && peer.connected)
        });
        let answers = listener.is_some_and(|it| self.answers(it, now));
        let status = listener.filter(|_| answers).and_then(|it| it.last_status.as_ref());
        Row {
            id,
            url: listener.map(|it| it.endpoint.to_string()),
            answers,
            error: match (answers, listener) {
                (true, _) => None,
                (false, None) => Some("URL unknown (pass it as an argument)".to_owned()),
                (false, Some(it)) => Some(failure_text(it)),
            },
            age_ms: listener.and_then(|it| it.last_status.as_ref()).map(|(at, _)| {
                u64::try_from(now.saturating_duration_since(*at).as_millis()).unwrap_or(u64::MAX)
            }),
            linked_by: links.count(),
            others: others.count(),
            details: status.map(|(_, status)| details(status, listener.and_then(Listener::rate))),
        }
    }
}

/// Returns the endpoint of a URL, if the URL is valid.
fn endpoint(url: &str) -> Option<Endpoint> {
    quorate_client::Url::parse(url).ok().map(|url| url.endpoint)
}

/// Returns why a listener does not answer. Omits its URL, which the row already shows.
fn failure_text(listener: &Listener) -> String {
    let Some(failure) = &listener.failure else { return "no answer in time".to_owned() };
    let name = format!("{}: ", listener.endpoint);
    failure.message.strip_prefix(&name).unwrap_or(&failure.message).to_owned()
}

fn details(status: &Status, rate: Option<f64>) -> ReplicaDetails {
    ReplicaDetails {
        problems: status.problems.clone(),
        ready: status.ready,
        reason: status.reason.clone(),
        view: status.view,
        primary: status.primary,
        height: status.height,
        lag: status.lag,
        requests_per_second: rate,
        peers_up: status.peers.iter().filter(|peer| peer.connected).count(),
        peers: status.peers.len(),
        last_head: status.last_head.clone(),
        version: status.version.clone(),
    }
}

fn accused(statuses: &BTreeMap<u16, &Status>) -> Vec<Accused> {
    let mut all: BTreeMap<u16, Accused> = BTreeMap::new();
    for (by, status) in statuses {
        for it in &status.divergent {
            let (charge, is_silent) = (evidence_text(&it.evidence), is_silent(&it.evidence));
            let new = Accused { id: it.id, charge, is_silent, by: Vec::new() };
            let accused = all.entry(it.id).or_insert_with(|| new.clone());
            // One replica's report of silence must not hide another one's evidence.
            if accused.is_silent && !is_silent {
                *accused = new;
            }
            if !accused.by.contains(by) {
                accused.by.push(*by);
            }
        }
    }
    all.into_values().collect()
}

fn forks(statuses: &BTreeMap<u16, &Status>) -> Vec<Fork> {
    let mut by_size: BTreeMap<u64, (BTreeSet<&str>, Vec<u16>)> = BTreeMap::new();
    for (id, status) in statuses {
        if let Some(head) = &status.last_head {
            let (roots, replicas) = by_size.entry(head.size).or_default();
            roots.insert(&head.root);
            replicas.push(*id);
        }
    }
    let forked = by_size.into_iter().filter(|(_, (roots, _))| roots.len() > 1);
    forked.map(|(size, (_, replicas))| Fork { size, replicas }).collect()
}

#[cfg(test)]
mod tests;
