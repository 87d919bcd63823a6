//! Reads all calls since the last switch, without executing them. It finds the kinds that are not
//! covered, and the requests with which a rehearsal can cover them.

use super::{
    comparison::TOO_MANY_REQUESTS,
    kinds::{Covered, KINDS_MAX, Kind, Sort},
    marks::{FoundMarks, Mark, MarkSearch, is_write},
    probes::{ENTRIES_MAX, Evidence, LoggedCalls, ProbeSource, derivations, is_allowed},
    repeats::{RepeatChoice, is_refusal, repeat_of},
    routes::{DiscardedRoutes, is_login_path},
    values::values,
    words::Word,
};
use quorate_types::{Exchange, Index, Request, Response};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    ops::Range,
};

/// Only replicas send requests to the paths below this one.
const OWN_PATHS: &str = "/.well-known/quorate/";

const LOCKED: u16 = 423;

/// How many probes, and how many repeats, one rehearsal adds for new kinds.
const REQUESTS_MAX: usize = 64;

/// How many marks of a field outlast their stretch of the log, and how many an example has.
const FIELD_MARKS_MAX: usize = 16;

/// How many fields of one write have kinds without having marks.
const FIELDS_MAX: usize = 256;

/// Each number of attempts up to this one is a kind. Larger ones count as a power of two.
const EXACT_ATTEMPTS_MAX: u32 = 16;

/// Parts of the names of fields that say whose login is tried.
const ACCOUNT_FIELDS: [&str; 5] = ["account", "login", "mail", "name", "user"];

/// A repeat comes this many seconds after the last entry, so that short throttles hold nothing.
pub(super) const REPEAT_DELAY_S: u64 = 60;

/// The newest call of a kind.
#[derive(Debug, Default)]
struct Example {
    /// The entry of the oldest one.
    first: u64,
    entry: u64,
    probes: Vec<ProbeSource>,
    marks: Vec<(Word, Mark)>,
}

/// What a passed rehearsal has seen.
#[derive(Debug, Default)]
pub(super) struct Findings {
    /// The fields whose marks the probes showed before the restart, and after it.
    pub(super) fields_before: BTreeSet<Word>,
    pub(super) fields_after: BTreeSet<Word>,
    /// The entries whose repeats got their logged status after the restart.
    pub(super) refused_again: BTreeSet<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Survey {
    new_kinds: BTreeMap<Kind, Example>,
    pub(super) repeats: RepeatChoice,
}

struct Reader<'a> {
    covered: &'a Covered,
    search: MarkSearch,
    /// The kind for each [`Mark::field`].
    fields: HashMap<Word, Kind>,
    /// For each route and account, how many writes were refused, and the entry of the last.
    attempts: BTreeMap<(Kind, Word), (u32, u64)>,
    survey: Survey,
}

impl Survey {
    pub(super) fn read(
        log: &impl LoggedCalls,
        entries: Range<u64>,
        discarded: &DiscardedRoutes,
        covered: &Covered,
    ) -> Self {
        let mut reader = Reader {
            covered,
            search: MarkSearch::new(),
            fields: HashMap::new(),
            attempts: BTreeMap::new(),
            survey: Self::default(),
        };
        let is_clients = |(_entry, Exchange { request, .. }): &(u64, Exchange)| {
            !request.path.starts_with(OWN_PATHS) && is_allowed(&request.path, discarded)
        };
        let calls = entries.filter_map(|entry| Some((entry, log.call(Index(entry))?)));
        for (count, (entry, exchange)) in (1..).zip(calls.filter(is_clients)) {
            if count % ENTRIES_MAX == 0 {
                reader.forget_most_marks();
            }
            reader.add(entry, &exchange);
        }
        reader.note_attempts();
        reader.survey
    }

    /// Returns the new kind that matters most.
    pub(super) fn first_new_kind(&self) -> Option<&Kind> {
        self.new_kinds.keys().next()
    }

    /// Returns a new kind of write or refusal that no entry before this one has.
    pub(super) fn new_kind_from(&self, entry: u64) -> Option<&Kind> {
        let changes_data = |kind: &Kind| !matches!(kind.sort, Sort::Read | Sort::Shown);
        let mut later = self.new_kinds.iter().filter(|(_kind, example)| example.first >= entry);
        later.find(|(kind, _example)| changes_data(kind)).map(|(kind, _example)| kind)
    }

    /// Returns a new kind that no entry before this one has, and whose data a restart may have
    /// dropped: a write without a mark among those that are `shown`, or a lock.
    pub(super) fn unshown_kind_from(&self, entry: u64, shown: &[Mark]) -> Option<&Kind> {
        let is_unshown = |(kind, example): &(&Kind, &Example)| match kind.sort {
            _ if example.first < entry => false,
            Sort::Write(_) | Sort::Field => shown.iter().all(|mark| mark.entry != example.entry),
            Sort::Written | Sort::Shown => {
                !example.marks.iter().any(|(_word, mark)| shown.contains(mark))
            }
            Sort::Attempts(_) | Sort::Refusal(_, LOCKED | TOO_MANY_REQUESTS) => true,
            Sort::Refusal(..) | Sort::Read | Sort::File | Sort::Deletion => false,
        };
        self.new_kinds.iter().find(is_unshown).map(|(kind, _example)| kind)
    }

    /// Keeps the new kinds that fit into one rehearsal. Returns what its sample needs for them.
    pub(super) fn choose(&mut self) -> Evidence {
        let mut wanted = Evidence::default();
        self.new_kinds.retain(|kind, example| {
            let is_repeated =
                matches!(kind.sort, Sort::Refusal(..) | Sort::Attempts(_) | Sort::Write(_));
            example.probes.retain(|probe| !wanted.probes.contains(probe));
            let fits = wanted.probes.len() + example.probes.len() <= REQUESTS_MAX
                && wanted.repeats.len() + usize::from(is_repeated) <= REQUESTS_MAX;
            if fits {
                wanted.probes.extend(&example.probes);
                wanted.repeats.extend(is_repeated.then(|| repeat_of(example.entry)));
                wanted.marks.extend(&example.marks);
            }
            fits
        });
        wanted
    }

    /// Returns those of the chosen kinds that a pass has covered.
    pub(super) fn covered_by(self, findings: &Findings) -> Vec<Kind> {
        let is_covered = |(kind, example): &(Kind, Example)| {
            let is_in = |fields: &BTreeSet<Word>| {
                example.marks.iter().any(|(_word, mark)| fields.contains(&mark.field))
            };
            match kind.sort {
                Sort::Refusal(..) | Sort::Attempts(_) => {
                    findings.refused_again.contains(&example.entry)
                }
                Sort::Shown => is_in(&findings.fields_after),
                Sort::Written => is_in(&findings.fields_after) || !is_in(&findings.fields_before),
                _ => true,
            }
        };
        let mut covered = Vec::new();
        for (kind, example) in self.new_kinds.into_iter().filter(is_covered) {
            let is_seen =
                |(_word, mark): &(Word, Mark)| findings.fields_after.contains(&mark.field);
            covered.extend(example.marks.iter().any(is_seen).then(|| kind.shown()));
            covered.push(kind);
        }
        covered
    }
}

impl Reader<'_> {
    fn add(&mut self, entry: u64, exchange: &Exchange) {
        let Exchange { request, response } = exchange;
        let FoundMarks { shown, written } = self.search.add(Index(entry), exchange);
        self.survey.repeats.add(entry, exchange);
        if is_refusal(exchange) && !is_short_throttle(response) {
            let kind = self.kind_of_refusal(exchange);
            let is_attempt = matches!(response.status, 401 | 403) || is_login_path(&request.path);
            if is_write(request) && is_attempt && self.attempts.len() < KINDS_MAX {
                let attempts =
                    self.attempts.entry((kind.clone(), account_of(request))).or_default();
                *attempts = (attempts.0 + 1, entry);
            }
            self.note(kind, entry, &[], None);
        }
        let offered = derivations(exchange, !shown.is_empty());
        let source = |(derivation, _cost): &_| ProbeSource { entry, derivation: *derivation };
        let probes = Vec::from_iter(offered.iter().map(source));
        if probes.is_empty() {
            return;
        }
        let sort = if is_write(request) { Sort::Write(request.method.clone()) } else { Sort::Read };
        self.note(Kind::new(sort, &request.path), entry, &probes, None);
        if is_write(request) {
            let names = BTreeSet::from_iter(values(request).into_iter().map(|value| value.name));
            for name in names.iter().take(FIELDS_MAX) {
                self.note(Kind::of_field(Sort::Field, &request.path, name), entry, &probes, None);
            }
        }
        for (word, name) in written {
            let kind = Kind::of_field(Sort::Written, &request.path, &name);
            let mark = self.search.marks.0[&word];
            self.fields.entry(mark.field).or_insert_with(|| kind.shown());
            self.note(kind, entry, &probes, Some((word, mark)));
        }
        for word in shown {
            let mark = self.search.marks.0[&word];
            if let Some(kind) = self.fields.get(&mark.field).cloned() {
                self.note(kind, entry, &probes, Some((word, mark)));
            }
        }
    }

    /// The attempt that sets a lock gets the same status as those before it.
    fn note_attempts(&mut self) {
        for ((mut kind, _account), (count, entry)) in std::mem::take(&mut self.attempts) {
            if count > 1 {
                let rounded = if count > EXACT_ATTEMPTS_MAX { 1 << count.ilog2() } else { count };
                kind.sort = Sort::Attempts(rounded);
                self.note(kind, entry, &[], None);
            }
        }
    }

    /// Scanners must add no kinds, so a route counts only if the program is known to have it.
    fn kind_of_refusal(&self, Exchange { request, response }: &Exchange) -> Kind {
        let is_known = |method: &&str| {
            let write = Kind::new(Sort::Write((*method).to_owned()), &request.path);
            self.survey.new_kinds.contains_key(&write) || self.covered.contains(&write)
        };
        let has_route = ["POST", "PUT", "PATCH", "DELETE"].iter().any(is_known)
            || is_write(request)
                && is_login_path(&request.path)
                && !matches!(response.status, 404 | 405);
        let path = if has_route { &request.path } else { "any route" };
        Kind::new(Sort::Refusal(request.method.clone(), response.status), path)
    }

    fn note(&mut self, kind: Kind, entry: u64, probes: &[ProbeSource], mark: Option<(Word, Mark)>) {
        let kinds = &mut self.survey.new_kinds;
        if self.covered.contains(&kind) || kinds.len() >= KINDS_MAX && !kinds.contains_key(&kind) {
            return;
        }
        let example = kinds.entry(kind).or_insert(Example { first: entry, ..Example::default() });
        if example.entry != entry {
            example.marks.clear();
        }
        example.entry = entry;
        probes.clone_into(&mut example.probes);
        example.marks.extend(mark.filter(|_mark| example.marks.len() < FIELD_MARKS_MAX));
    }

    /// Begins a new stretch of the log, so that memory stays bounded, and the filter keeps working.
    fn forget_most_marks(&mut self) {
        let old = std::mem::replace(&mut self.search, MarkSearch::new());
        let mut marks = Vec::from_iter(old.marks.0);
        marks.sort_unstable_by_key(|(_word, mark)| u64::MAX - mark.entry);
        let mut counts = HashMap::<Word, usize>::new();
        marks.retain(|(_word, mark)| {
            let count = counts.entry(mark.field).or_default();
            *count += 1;
            *count <= FIELD_MARKS_MAX
        });
        marks.truncate(KINDS_MAX);
        let kept = BTreeSet::from_iter(marks.iter().map(|(_word, mark)| mark.field));
        self.fields.retain(|field, _kind| kept.contains(field));
        self.search.marks.0.extend(marks);
    }
}

fn account_of(request: &Request) -> Word {
    let mut values = values(request);
    values.retain(|value| {
        let name = value.name.to_ascii_lowercase();
        ACCOUNT_FIELDS.iter().any(|part| name.contains(part)) && !name.contains("pass")
    });
    Word::of(&String::from_iter(values.into_iter().map(|value| value.text)))
}

fn is_short_throttle(response: &Response) -> bool {
    let seconds = response.field("retry-after").and_then(|text| text.parse::<u64>().ok());
    response.status == TOO_MANY_REQUESTS && seconds.is_some_and(|it| it <= REPEAT_DELAY_S)
}
