//! Compares what the probes showed before a switch with what they show after it.
//!
//! It asks whether data is still shown, and never whether bytes are equal: a mere restart changes
//! many answers.

use super::{
    marks::{Marks, is_write},
    probes::{Derivation, Probe, ProbeSource},
    routes::{is_login_path, is_status_path},
    words::Word,
};
use quorate_proof::sha256;
use quorate_types::{Digest, Request, Response};
use std::collections::{BTreeMap, BTreeSet};

/// A new version may show less on a page. So a field must have lost this many marks, and all.
const FIELD_MARKS_MIN: usize = 3;

pub(super) const TOO_MANY_REQUESTS: u16 = 429;
pub(super) const UNAVAILABLE: u16 = 503;

/// The statuses of a program that may still be starting. nginx gives 502 until its application
/// runs.
pub(super) const STARTING: [u16; 2] = [502, UNAVAILABLE];

/// The statuses with which programs report a lock or a quota.
pub(super) const LOCKS: [u16; 2] = [423, TOO_MANY_REQUESTS];

/// What a probe got, after one redirect.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct Answer {
    pub(super) status: u16,
    pub(super) is_denied: bool,
    body: Digest,
    pub(super) marks: BTreeSet<Word>,
}

impl Answer {
    /// `last` is the response at the target of `first`, if that is a redirect.
    pub(super) fn of(marks: &Marks, request: &Request, [first, last]: [&Response; 2]) -> Self {
        Self {
            status: last.status,
            is_denied: is_denial(first) || is_denial(last),
            body: sha256(&last.body),
            marks: marks.shown(request, &last.body),
        }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.status >= 500
    }
}

/// Whether a response asks its client to log in.
#[must_use]
pub fn is_denial(response: &Response) -> bool {
    match response.status {
        401 | 403 => true,
        300..=399 => response.field("location").is_some_and(is_login_path),
        _ => false,
    }
}

/// Whether the second pass lacks a mark of the first. A probe may have deleted it.
pub(super) fn has_shrunk(first: &[Answer], second: &[Answer]) -> bool {
    let marks = |pass: &[Answer]| {
        BTreeSet::from_iter(pass.iter().flat_map(|answer| answer.marks.iter().copied()))
    };
    !marks(first).is_subset(&marks(second))
}

/// What a probe showed before the switch.
#[derive(Clone, Debug)]
pub(super) struct Expectation {
    pub(super) probe: Probe,
    /// That of the second pass, with only the marks that the first had too.
    pub(super) answer: Answer,
    /// Whether both passes were equal, and say something about data.
    pub(super) is_stable: bool,
}

impl Expectation {
    pub(super) fn has_changed(&self, answer: &Answer) -> bool {
        self.is_stable && self.answer != *answer
    }

    /// Whether it is a status page about data that other probes still show, such as a list of
    /// finished uploads.
    pub(super) fn only_reports(&self, after: &Observation) -> bool {
        let marks = &self.answer.marks;
        is_status_path(&self.probe.request.path)
            && !marks.is_empty()
            && marks.is_subset(&after.marks)
    }

    /// Whether an answer shows more of the expected one than a client without credentials gets.
    pub(super) fn is_granted(&self, answer: &Answer, anonymous: &Answer) -> bool {
        let marks = &answer.marks & &self.answer.marks;
        !answer.is_denied
            && (anonymous.is_denied
                || !marks.is_subset(&anonymous.marks)
                || *answer == self.answer && *anonymous != self.answer)
    }

    /// Whether a client without credentials gets the expected data too.
    pub(super) fn is_public(&self, anonymous: &Answer) -> bool {
        if self.answer.marks.is_empty() {
            return *anonymous == self.answer;
        }
        self.answer.marks.is_subset(&anonymous.marks)
    }

    /// Returns `None` for a probe that shows nothing.
    fn of(probe: &Probe, first: &Answer, second: &Answer) -> Option<Self> {
        // A missing resource may be a deleted one.
        let is_about_data = matches!(second.status, ..400 | 404 | 410) || second.is_denied;
        let is_stable = first == second;
        if !is_about_data {
            return None;
        }
        let answer = Answer { marks: &first.marks & &second.marks, ..second.clone() };
        Some(Self { probe: probe.clone(), answer, is_stable })
    }
}

/// What an instance shows after a start. Its positions are those of the expectations.
#[derive(Debug, Default)]
pub(super) struct Observation {
    /// Those of the second pass, because a cold cache would look like a loss.
    pub(super) answers: Vec<Answer>,
    /// The marks in any of its answers.
    pub(super) marks: BTreeSet<Word>,
    /// The probes whose answer came in a new session, which may show other tokens.
    pub(super) renewed: BTreeSet<usize>,
    /// For each login after which nothing shows that its user is known, the probes that used it.
    pub(super) failed_logins: Vec<Vec<usize>>,
    /// The probes that were denied, and have no login in the log.
    pub(super) without_login: BTreeSet<usize>,
    /// The probes that got a server error, even after the time for a start and a new login.
    pub(super) unavailable: BTreeSet<usize>,
}

/// The probes by which a switch is judged.
#[derive(Debug, Default)]
pub(super) struct Expectations {
    pub(super) all: Vec<Expectation>,
    /// The positions of those that lack access, and so say nothing about marks.
    pub(super) dropped: BTreeSet<usize>,
    /// A probe that was left out because it got no answer, or was told to come back later.
    pub(super) unanswered: Option<Probe>,
    /// The logged reads that are refused by now, as a link is that works only once.
    pub(super) refused: Vec<ProbeSource>,
}

impl Expectations {
    pub(super) fn of_passes(probes: &[Probe], [first, second]: [Vec<Answer>; 2]) -> Self {
        let passes = probes.iter().zip(first.iter().zip(&second));
        let all = Vec::from_iter(passes.filter_map(|(probe, (a, b))| Expectation::of(probe, a, b)));
        let dropped = (0..all.len()).filter(|position| all[*position].answer.is_denied).collect();
        let is_put_off =
            |answer: &Answer| [TOO_MANY_REQUESTS, UNAVAILABLE].contains(&answer.status);
        let unanswered = second.iter().position(is_put_off).map(|at| probes[at].clone());
        let is_refused = |(probe, answer): &(&Probe, &Answer)| {
            let is_logged = probe.source.derivation == Derivation::Same;
            let has_4xx = answer.status / 100 == 4 && answer.status != TOO_MANY_REQUESTS;
            is_logged && !is_write(&probe.request) && (has_4xx || answer.is_denied)
        };
        let refused = probes.iter().zip(&second).filter(is_refused).map(|it| it.0.source).collect();
        Self { all, dropped, unanswered, refused }
    }

    /// Returns them without the probes that may write, if there are any.
    pub(super) fn without_writes(&self) -> Option<Self> {
        let all =
            Vec::from_iter(self.all.iter().filter(|it| !is_write(&it.probe.request)).cloned());
        let dropped = (0..all.len()).filter(|position| all[*position].answer.is_denied).collect();
        (all.len() < self.all.len()).then(|| Self { all, dropped, ..Self::default() })
    }

    /// Returns those that count, with their positions.
    pub(super) fn counted(&self) -> impl Iterator<Item = (usize, &Expectation)> {
        self.all.iter().enumerate().filter(|(position, _)| !self.dropped.contains(position))
    }

    pub(super) fn marks(&self) -> BTreeSet<Word> {
        self.counted().flat_map(|(_position, expected)| &expected.answer.marks).copied().collect()
    }

    /// Returns the marks that are in no answer any more.
    pub(super) fn missing(&self, after: &Observation) -> BTreeSet<Word> {
        &self.marks() - &after.marks
    }

    /// Returns those of the missing marks whose whole field is missing.
    pub(super) fn of_lost_fields(&self, marks: &Marks, missing: &BTreeSet<Word>) -> BTreeSet<Word> {
        let mut fields = BTreeMap::<Word, BTreeSet<Word>>::new();
        for word in self.marks() {
            if let Some(mark) = marks.0.get(&word) {
                fields.entry(mark.field).or_default().insert(word);
            }
        }
        fields.retain(|_field, words| words.len() >= FIELD_MARKS_MIN && words.is_subset(missing));
        fields.into_values().flatten().collect()
    }

    /// Returns the positions of the stable answers that have changed.
    pub(super) fn changed(&self, after: &Observation) -> Vec<usize> {
        let has_changed = |(position, expected): &(usize, &Expectation)| {
            expected.has_changed(&after.answers[*position])
        };
        self.counted().filter(has_changed).map(|(position, _expected)| position).collect()
    }

    /// Returns the positions of the probes that showed one of these marks.
    pub(super) fn showing(&self, marks: &BTreeSet<Word>) -> Vec<usize> {
        let showing =
            self.counted().filter(|(_, expected)| !expected.answer.marks.is_disjoint(marks));
        showing.map(|(position, _expected)| position).collect()
    }
}
