//! Gets a replay past requests that the program has once turned away under load.
//!
//! Such an answer often depends on real time, so a replay would serve the request. No client was
//! told that it succeeded. So a replay leaves it out. If a later answer shows that it had an effect
//! after all, the replay executes it, and ignores its answer. Every other answer must match.
//!
//! Such an answer is a 408, a 429 or a 5xx. The replay leaves out all later entries with that
//! status too, and for a 500 only those with its method and route. So it still stops if some of
//! those requests had a visible effect and others had none.

use super::{answers::is_reserved, difference::Difference};
use quorate_types::{Exchange, Index};
use std::collections::BTreeMap;

/// This status may also be the program's steady answer to some request that has an effect.
pub const INTERNAL_ERROR: u16 = 500;

fn is_status_of_load(status: u16) -> bool {
    matches!(status, 408 | 429 | 500..=599)
}

/// Whether the program itself has answered with a status that a busy one gives.
#[must_use]
pub fn is_refusal_under_load(Exchange { request, response }: &Exchange) -> bool {
    is_status_of_load(response.status) && !is_reserved(request, response)
}

/// Whether a replay has not repeated such a refusal. Another one may only mean that the program is
/// still starting.
#[must_use]
pub fn is_shed(difference: &Difference, logged: &Exchange) -> bool {
    is_refusal_under_load(logged) && !difference.status.is_some_and(is_status_of_load)
}

/// Returns what refusals must have in common to be treated alike: the status, and for a 500 also
/// the method and the path without its ids.
fn class_of(Exchange { request, response }: &Exchange) -> (u16, String) {
    if response.status != INTERNAL_ERROR {
        return (response.status, String::new());
    }
    let names = request.path.split('/').filter(|it| !it.contains(|c: char| c.is_ascii_digit()));
    (response.status, format!("{} {}", request.method, Vec::from_iter(names).join("/")))
}

/// What a replay does with an entry.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Treatment {
    /// It executes the request, and compares the answer.
    Compared,
    /// It does not execute the request.
    LeftOut,
    /// It executes the request, and ignores the answer.
    Tolerated,
}

/// How far the search for the right treatment has come, since the last attempt that counted.
#[derive(Clone, Copy, Debug, Default)]
enum Trial {
    #[default]
    NotBegun,
    /// The other treatment has led to a difference at this entry.
    Running(Index),
    /// It got no further, and is taken back.
    Failed,
}

/// What the replays from one state have learned about the refusals in the log.
#[derive(Clone, Debug, Default)]
pub struct ShedRequests {
    /// For each class, the first entry that a replay has not refused.
    first_entries: BTreeMap<(u16, String), Index>,
    /// Whether such entries are executed.
    has_effect: bool,
    trial: Trial,
}

impl ShedRequests {
    /// Returns what the current attempt does with an entry.
    #[must_use]
    pub fn treatment(&self, entry: Index, logged: &Exchange) -> Treatment {
        let is_known = || self.first_entries.get(&class_of(logged)).is_some_and(|it| *it <= entry);
        match is_refusal_under_load(logged) && is_known() {
            false => Treatment::Compared,
            true if self.has_effect => Treatment::Tolerated,
            true => Treatment::LeftOut,
        }
    }

    /// Notes a refusal that a replay has not repeated. Returns whether that is new.
    pub fn learn(&mut self, difference: &Difference, logged: &Exchange) -> bool {
        let is_new = is_shed(difference, logged)
            && self.treatment(difference.entry, logged) == Treatment::Compared;
        if is_new {
            self.first_entries.insert(class_of(logged), difference.entry);
        }
        is_new
    }

    /// Takes the first difference of an attempt. Returns whether the next one treats the refusals
    /// in another way, and so should begin at once. Otherwise this attempt has used the way that
    /// gets further, and counts as failed.
    pub fn on_difference(&mut self, difference: &Difference, logged: &Exchange) -> bool {
        if self.learn(difference, logged) {
            return true;
        }
        let entry = difference.entry;
        let follows_refusal = self.first_entries.values().any(|first| *first < entry);
        self.trial = match std::mem::take(&mut self.trial) {
            Trial::NotBegun if follows_refusal => Trial::Running(entry),
            Trial::Running(reached) if entry <= reached => Trial::Failed,
            _ => return false,
        };
        self.has_effect = !self.has_effect;
        true
    }

    /// Notes that an attempt has matched the log up to its end.
    pub fn on_match(&mut self) {
        self.trial = Trial::NotBegun;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::put;
    use quorate_types::{Request, Response};

    /// A write that counts, and the status with which the log has it.
    #[derive(Clone, Copy)]
    enum Logged {
        Write {
            status: u16,
            had_effect: bool,
        },
        /// A read of the count, which a replay gets wrong if it is `false`.
        Read(bool),
    }
    use Logged::{Read, Write};

    const SERVED: Logged = Write { status: 200, had_effect: true };
    const SHED: Logged = Write { status: 503, had_effect: false };
    const LATE: Logged = Write { status: 503, had_effect: true };

    /// Replays until no attempt is left. Returns their number, and the entry that differs at last.
    fn replay(shed: &mut ShedRequests, log: &[Logged]) -> (u32, Option<u64>) {
        let attempt = |shed: &ShedRequests| {
            let mut surplus = 0;
            (1..).map(Index).zip(log).find_map(|(entry, logged)| {
                let status = if let Write { status, .. } = logged { *status } else { 200 };
                let request = put(1, "a", "b").into();
                let exchange = Exchange { request, response: Response::new(status) };
                let treatment = shed.treatment(entry, &exchange);
                let answer = match *logged {
                    Write { had_effect, .. } => {
                        surplus +=
                            i32::from(treatment != Treatment::LeftOut) - i32::from(had_effect);
                        (treatment == Treatment::Compared && status != 200)
                            .then(|| Response::new(200))
                    }
                    Read(is_repeatable) => (surplus != 0 || !is_repeatable)
                        .then(|| Response::new(200).with_body("text/plain", "other")),
                };
                Some((Difference::between(entry, &exchange, &answer?), exchange))
            })
        };
        for attempts in 1..20 {
            let Some((difference, logged)) = attempt(shed) else {
                shed.on_match();
                return (attempts, None);
            };
            if !shed.on_difference(&difference, &logged) {
                return (attempts, Some(difference.entry.0));
            }
        }
        panic!("the attempts never end");
    }

    #[test]
    fn a_replay_takes_the_way_that_later_answers_confirm() {
        let throttled = Write { status: 429, had_effect: false };
        let denied = Write { status: 403, had_effect: false };
        for (log, expected) in [
            (&[SERVED, SHED, Read(true), SHED, SHED, Read(true)][..], (2, None)),
            (&[SHED, throttled, SHED, Read(true)], (3, None)),
            (&[LATE, SERVED, LATE, Read(true)], (3, None)),
            // No other difference is passed, and the way that gets furthest names it.
            (&[denied, Read(true)], (1, Some(1))),
            (&[Read(false), SHED], (1, Some(1))),
            (&[SHED, Read(true), Read(false)], (4, Some(3))),
            (&[LATE, Read(true), Read(false)], (3, Some(3))),
            (&[SHED, Read(true), LATE, Read(true)], (4, Some(4))),
        ] {
            let mut shed = ShedRequests::default();
            assert_eq!(replay(&mut shed, log), expected);
            assert_eq!(replay(&mut shed, log).1, expected.1);
        }
    }

    #[test]
    fn an_effect_that_shows_only_later_changes_the_next_replay() {
        let mut shed = ShedRequests::default();
        assert_eq!(replay(&mut shed, &[LATE, SERVED]), (2, None));
        assert_eq!(replay(&mut shed, &[LATE, SERVED, Read(true)]), (2, None));
    }

    #[test]
    fn a_passing_difference_does_not_fix_the_wrong_way() {
        let mut shed = ShedRequests::default();
        assert_eq!(replay(&mut shed, &[SHED, Read(false)]).1, Some(2));
        shed.has_effect = true;
        assert_eq!(replay(&mut shed, &[SHED, SERVED, Read(true)]), (2, None));
    }

    #[test]
    fn a_500_speaks_only_for_its_route_and_another_refusal_teaches_nothing() {
        let logged = |path: &str| {
            let request = Request { path: path.to_owned(), ..put(1, "a", "b") };
            Exchange { request: request.into(), response: Response::new(500) }
        };
        let first = logged("/teas/17");
        let mut shed = ShedRequests::default();
        for (status, is_new) in [(503, false), (200, true)] {
            let difference = Difference::between(Index(1), &first, &Response::new(status));
            assert_eq!(shed.on_difference(&difference, &first), is_new);
        }
        assert_eq!(shed.treatment(Index(2), &logged("/teas/18")), Treatment::LeftOut);
        assert_eq!(shed.treatment(Index(2), &logged("/orders/18")), Treatment::Compared);
    }

    #[test]
    fn an_error_of_the_replicas_is_no_refusal() {
        let request = std::sync::Arc::new(put(1, "a", "b"));
        let rules = (&crate::tests::config()).into();
        let too_long = Response::new(200).with_body("text/plain", "x".repeat(1 << 24));
        let response = crate::answers::admit(&rules, &request, too_long);
        assert_eq!(response.status, 502);
        assert!(!is_refusal_under_load(&Exchange { request, response }));
    }
}
