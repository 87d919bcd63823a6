//! Chooses the probes: the requests that ask whether a program still shows its data.

use super::{
    credentials::identity,
    marks::{Mark, MarkSearch, Marks, has_succeeded, is_write},
    routes::{DiscardedRoutes, parent_of, route_of},
    words::Word,
};
use quorate_replica::ticks::is_tick;
use quorate_types::{Exchange, Index, Request};
use serde::{Deserialize, Serialize};
use std::{
    collections::{HashMap, HashSet},
    hash::{DefaultHasher, Hash, Hasher as _},
    ops::Range,
    sync::Arc,
};

const PROBES_MAX: usize = 64;

/// How many of the newest entries are read. Only clients' calls count, or a quiet weekend's ticks
/// would leave a rehearsal nothing to ask.
pub(super) const ENTRIES_MAX: u64 = 10_000;

/// How many other entries are skipped, which is about a month of ticks.
const TICKS_MAX: u64 = 250_000;

/// The longest body of a `POST` that may be a read.
const QUERY_BYTES_MAX: usize = 64 << 10;

/// The headers with which a program would answer with less than its data.
const CONDITIONS: [&str; 5] = ["if-", "range", "content-", "idempotency-key", "depth"];

/// The calls that the instances have executed.
pub(super) trait LoggedCalls {
    /// Returns `None` for any other entry, and for one that was pruned.
    fn call(&self, entry: Index) -> Option<Exchange>;

    /// Returns those of these entries that are read.
    fn newest(&self, entries: Range<u64>) -> Range<u64> {
        let mut first = entries.start.max(entries.end.saturating_sub(ENTRIES_MAX));
        let earliest = entries.start.max(first.saturating_sub(TICKS_MAX));
        let mut entry = entries.end;
        while entry > first && first > earliest {
            entry -= 1;
            first -= u64::from(self.call(Index(entry)).is_none_or(|call| is_tick(&call.request)));
        }
        first..entries.end
    }

    /// Returns the calls in these entries from the newest on, except for ticks.
    fn calls_from_newest(&self, entries: Range<u64>) -> impl Iterator<Item = (Index, Exchange)> {
        let calls = entries.rev().map(Index).filter_map(|entry| Some((entry, self.call(entry)?)));
        calls.filter(|(_entry, call)| !is_tick(&call.request))
    }
}

/// How a probe follows from a logged exchange.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Derivation {
    /// It is the logged request, even with its conditions.
    Exact,
    /// It is the logged request. A read loses its conditions.
    Same,
    /// It reads the path of a write, because unordered reads are not logged.
    Path,
    /// It reads where the response to a write points.
    Location,
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(super) struct ProbeSource {
    pub(super) entry: u64,
    pub(super) derivation: Derivation,
}

#[derive(Clone, Debug)]
pub(super) struct Probe {
    pub(super) source: ProbeSource,
    pub(super) request: Arc<Request>,
    /// The request in a session that began just before the switch, if its own had ended.
    pub(super) renewed: Option<Arc<Request>>,
}

impl Probe {
    /// Returns its method and its path, for operators.
    pub(super) fn name(&self) -> String {
        format!("{} {}", self.request.method, self.request.path.escape_debug())
    }

    /// Returns what is sent first.
    pub(super) fn sent(&self) -> &Arc<Request> {
        self.renewed.as_ref().unwrap_or(&self.request)
    }

    pub(super) fn derive(
        source: ProbeSource,
        Exchange { request, response }: &Exchange,
    ) -> Option<Self> {
        let request = match source.derivation {
            Derivation::Exact => Request::clone(request),
            Derivation::Same if is_write(request) => Request::clone(request),
            Derivation::Same => as_read(request),
            Derivation::Path => Request { query: "?".to_owned(), ..as_read(request) },
            Derivation::Location => follow(request, response.field("location")?)?,
        };
        Some(Self { source, request: request.into(), renewed: None })
    }
}

/// Returns a `GET` with the target and the credentials of a request.
fn as_read(request: &Request) -> Request {
    let mut read =
        Request { method: "GET".to_owned(), body: [].as_slice().into(), ..request.clone() };
    read.fields.retain(|(name, _value)| !CONDITIONS.iter().any(|start| name.starts_with(start)));
    read
}

/// Returns a `GET` of the place to which a response points. Whichever host that names, only the
/// program gets the request.
pub(super) fn follow(request: &Request, location: &str) -> Option<Request> {
    let location = location.split('#').next()?;
    let (path, query) = location.split_once('?').unwrap_or((location, ""));
    let path = if let Some((_scheme, rest)) = path.split_once("//") {
        rest.find('/').map_or("/", |start| &rest[start..]).to_owned()
    } else if path.starts_with('/') {
        path.to_owned()
    } else if path.is_empty() {
        request.path.clone()
    } else {
        format!("{}/{}", request.path.rsplit_once('/')?.0, path.trim_start_matches("./"))
    };
    Some(Request { path, query: format!("?{query}"), ..as_read(request) })
}

/// The marks and the requests with which a loss was found, or can be.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(super) struct Evidence {
    pub(super) marks: Vec<(Word, Mark)>,
    pub(super) probes: Vec<ProbeSource>,
    /// The requests that are sent with and without the restart.
    #[serde(default)]
    pub(super) repeats: Vec<ProbeSource>,
    /// The entries of writes that have changed no file.
    #[serde(default)]
    pub(super) writes: Vec<u64>,
}

/// What a rehearsal looks for, and with which requests.
#[derive(Debug, Default)]
pub(super) struct Sample {
    pub(super) marks: Marks,
    pub(super) probes: Vec<Probe>,
}

impl Sample {
    /// Reads the newest of these entries. The sample has all of `earlier` and `wanted`, however old
    /// those are. The probes of `wanted` displace no others.
    pub(super) fn take(
        log: &impl LoggedCalls,
        entries: Range<u64>,
        discarded: &DiscardedRoutes,
        [earlier, wanted]: [&Evidence; 2],
    ) -> Self {
        // What a discarded route has written may go, wherever it is shown.
        let kept_call =
            |entry| log.call(Index(entry)).filter(|call| !discarded.covers(&call.request.path));
        let mut search = MarkSearch::new();
        let mut candidates = Candidates::default();
        for entry in log.newest(entries) {
            let Some(exchange) = kept_call(entry) else { continue };
            let shows_marks = !search.add(Index(entry), &exchange).shown.is_empty();
            for (derivation, cost) in derivations(&exchange, shows_marks) {
                let probe = Probe::derive(ProbeSource { entry, derivation }, &exchange);
                if let Some(probe) = probe
                    && is_allowed(&probe.request.path, discarded)
                {
                    candidates.add(&probe, cost);
                }
            }
        }
        let is_discarded = |entry| log.call(Index(entry)).is_some() && kept_call(entry).is_none();
        let earlier_marks = earlier.marks.iter().filter(|(_word, mark)| !is_discarded(mark.entry));
        search.marks.0.extend(wanted.marks.iter().chain(earlier_marks).copied());
        let chosen = candidates.choose(PROBES_MAX.saturating_sub(earlier.probes.len()));
        let sources = earlier.probes.iter().chain(&chosen).chain(&wanted.probes);
        let derive = |source: &ProbeSource| Probe::derive(*source, &log.call(Index(source.entry))?);
        let mut known = HashSet::new();
        let is_needed = |probe: &Probe| {
            is_allowed(&probe.request.path, discarded) && known.insert(key_of(&probe.request))
        };
        let probes = sources.filter_map(derive).filter(is_needed).collect();
        Self { marks: search.marks, probes }
    }
}

/// Whether a probe may have this path. One that logs out would blind the others.
pub(super) fn is_allowed(path: &str, discarded: &DiscardedRoutes) -> bool {
    let letters = path.to_ascii_lowercase().replace(['-', '_'], "");
    !discarded.covers(path) && !["logout", "signout"].iter().any(|word| letters.contains(word))
}

/// Returns the probes that an exchange offers, each with a cost. The likeliest to show data cost 0.
pub(super) fn derivations(exchange: &Exchange, shows_marks: bool) -> Vec<(Derivation, usize)> {
    let Exchange { request, response } = exchange;
    let kind = response.field("content-type").unwrap_or_default();
    let is_asset = ["css", "javascript", "font"].iter().any(|part| kind.contains(part));
    if !has_succeeded(response) || is_asset && !is_write(request) {
        Vec::new()
    } else if request.method == "GET" {
        vec![(Derivation::Same, if shows_marks { 0 } else { 6 })]
    } else if is_write(request) {
        let mut derivations = vec![(Derivation::Location, 2), (Derivation::Path, 4)];
        if request.method == "POST" && shows_marks && request.body.len() <= QUERY_BYTES_MAX {
            derivations.push((Derivation::Same, 1));
        }
        derivations
    } else {
        Vec::new()
    }
}

/// A possible probe. It holds only hashes, so a log of large requests needs little memory.
struct Candidate {
    source: ProbeSource,
    cost: usize,
    /// Its route, the route's parent, and its credentials.
    groups: [u64; 3],
}

/// What each chosen probe adds to the cost of the others in each of its groups.
const GROUP_COSTS: [usize; 3] = [4, 1, 1];

/// The candidates, by the hashes of their requests.
#[derive(Default)]
struct Candidates(HashMap<u64, Candidate>);

impl Candidates {
    fn add(&mut self, Probe { source, request, .. }: &Probe, cost: usize) {
        let route = route_of(&request.path);
        let sender = hash(&identity(request));
        let groups = [hash(&(&request.method, &route)), hash(&parent_of(&route)), sender];
        let key = key_of(request);
        let cost = self.0.get(&key).map_or(cost, |earlier| earlier.cost.min(cost));
        self.0.insert(key, Candidate { source: *source, cost, groups });
    }

    /// Spreads the probes over routes and credentials, and prefers new ones.
    fn choose(self, count: usize) -> Vec<ProbeSource> {
        let mut left = Vec::from_iter(self.0.into_values());
        left.sort_by_key(|candidate| (u64::MAX - candidate.source.entry, candidate.cost));
        let mut chosen = Vec::new();
        while chosen.len() < count
            && let Some(best) = (0..left.len()).min_by_key(|position| left[*position].cost)
        {
            let best = left.remove(best);
            for other in &mut left {
                for (group, cost) in GROUP_COSTS.into_iter().enumerate() {
                    if other.groups[group] == best.groups[group] {
                        other.cost += cost;
                    }
                }
            }
            chosen.push(best.source);
        }
        chosen
    }
}

/// Equal probes have equal keys.
fn key_of(request: &Request) -> u64 {
    let Request { method, path, query, body, .. } = request;
    hash(&(method, path, query, body, identity(request)))
}

fn hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rehearsal::tests::{exchange, request};
    use quorate_replica::ticks::{PASSED, tick};
    use quorate_types::{Response, Salt};

    fn probes(log: &Vec<Exchange>, discard: &str, earlier: &Evidence) -> Vec<String> {
        let discarded = DiscardedRoutes::among(&[discard.to_owned()]);
        let sample =
            Sample::take(log, 0..log.len() as u64, &discarded, [earlier, &Evidence::default()]);
        let line = |probe: &Probe| format!("{} {}", probe.request.method, probe.request.path);
        sample.probes.iter().map(line).collect()
    }

    #[test]
    fn reads_and_the_targets_of_writes_are_probes_and_those_with_marks_come_first() {
        let mut created = exchange("POST /teas", "oolong", 201, "");
        created.response = created.response.with_field("location", "https://shop.example/teas/1");
        let log = vec![
            created,
            exchange("GET /about", "", 200, ""),
            exchange("GET /menu", "", 200, "oolong"),
            exchange("GET /missing", "", 404, ""),
            exchange("GET /log-out", "", 302, ""),
            exchange("POST /rpc", "list", 200, "oolong"),
        ];
        let all = ["GET /menu", "POST /rpc", "GET /teas/1", "GET /rpc", "GET /teas", "GET /about"];
        assert_eq!(probes(&log, "", &Evidence::default()), all);
        assert_eq!(probes(&log, "/teas", &Evidence::default()).len(), 3);
    }

    #[test]
    fn a_busy_route_crowds_out_neither_a_rare_one_nor_the_evidence_of_a_hold() {
        let mut log = vec![exchange("GET /cart", "", 200, ""), exchange("GET /rare", "", 200, "")];
        let busy = |number| exchange(&format!("GET /teas/{number}"), "", 200, "");
        log.extend((1..ENTRIES_MAX).map(busy));
        let source = ProbeSource { entry: 0, derivation: Derivation::Same };
        let held = Evidence { probes: vec![source], ..Evidence::default() };
        for (earlier, has_cart) in [(Evidence::default(), false), (held, true)] {
            let probes = probes(&log, "", &earlier);
            assert_eq!(probes.len(), PROBES_MAX);
            assert!(probes.contains(&"GET /rare".to_owned()));
            assert_eq!(probes.contains(&"GET /cart".to_owned()), has_cart);
        }
    }

    #[test]
    fn ticks_crowd_out_no_request() {
        let tick =
            Exchange { request: tick(Salt([0; 16])).into(), response: Response::new(PASSED) };
        let mut log = vec![exchange("GET /cart", "", 200, "")];
        log.resize(2 * ENTRIES_MAX as usize, tick);
        assert_eq!(probes(&log, "", &Evidence::default()), ["GET /cart"]);
    }

    #[test]
    fn a_location_is_read_as_a_browser_would_and_without_conditions() {
        let write = request("PUT /a/b?c", &[("if-match", "1"), ("cookie", "s=1")], "body");
        for (location, target) in
            [("/x?y#z", "/x?y"), ("x", "/a/x?"), ("?y", "/a/b?y"), ("http://h", "/?")]
        {
            let read = follow(&write, location).unwrap();
            assert_eq!(format!("{}{}", read.path, read.query), target);
            assert!(read.fields.len() == 1 && read.body.is_empty());
        }
    }
}
