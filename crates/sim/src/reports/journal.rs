//! A readable trace of a run: messages and their arrival times, each replica's state, injected
//! faults, and the clients' requests and answers.
//!
//! Only [`run_recorded`] records a trace. Recording does not change a run, so a failed seed can be
//! run again to get its trace.

use crate::{
    checks::violation::{Check, Failure},
    faults::plan::Plan,
    reports::{
        describe::{self, Description, describe, request_line},
        outcome::{Counts, Outcome},
    },
    search::swarm::catch_panic,
    world::{
        Event, InFlight, World,
        machine::{Input, Machine},
        machine_id::MachineId,
        process::PeerMessage,
    },
};
use quorate_types::{ReplicaId, Slot, Time, View};
use std::{collections::BTreeMap, fmt, sync::Arc};

/// A recorded run.
#[derive(Clone, Debug, Default)]
pub struct Journal {
    /// The names of the machines.
    pub names: Vec<String>,
    /// What happened, in order.
    pub notes: Vec<Note>,
    /// The current event, which is the cause of the state changes that follow.
    cause: String,
    /// The index of the current event's first note.
    event_start: usize,
    states: Vec<Option<ReplicaState>>,
    counts: [Counts; 3],
}

/// One line of the trace.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Note {
    /// When it happened.
    pub at: Time,
    /// What happened.
    pub kind: NoteKind,
}

/// The kinds of notes.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum NoteKind {
    /// A replica sent a message.
    Sent {
        /// The sender.
        from: MachineId,
        /// The message.
        message: Description,
        /// Whether a Byzantine replica invented or altered the message.
        tampered: bool,
        /// The receivers, each with zero or more arrival times. Clogs and queues may delay the
        /// message further.
        to: Vec<Arrivals>,
    },
    /// A Byzantine replica withheld a message.
    Withheld {
        /// The Byzantine replica.
        from: MachineId,
        /// The message that it should have sent.
        message: Description,
        /// The machines that did not get it.
        to: Vec<MachineId>,
    },
    /// A replica's state changed. The state is `None` while the replica is down.
    StateChanged {
        /// The replica's machine.
        at: MachineId,
        /// The old state.
        before: Option<ReplicaState>,
        /// The new state.
        after: Option<ReplicaState>,
        /// The event that caused the change.
        cause: String,
    },
    /// A client sent a request to a gateway.
    Requested {
        /// The client.
        client: usize,
        /// The gateway.
        at: MachineId,
        /// The request line.
        request: String,
        /// Whether the gateway accepted the request.
        accepted: bool,
    },
    /// A gateway answered.
    Answered {
        /// The client.
        client: usize,
        /// The gateway.
        at: MachineId,
        /// A summary of the answer.
        answer: String,
        /// Whether the client accepted the answer.
        accepted: bool,
    },
    /// The simulator injected or ended a fault.
    Fault(String),
    /// A count of injected faults, checks or accusations increased.
    Counted {
        /// The count's name.
        name: &'static str,
        /// The increase.
        count: u64,
    },
    /// A check failed.
    Failed(Failure),
}

/// A receiver, and the times at which a message arrives there.
pub type Arrivals = (MachineId, Vec<Time>);

/// The part of a replica's state that the trace shows.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ReplicaState {
    /// The view that it is in, or is changing to.
    pub view: View,
    /// The view's primary, or `None` during a view change.
    pub primary: Option<ReplicaId>,
    /// The last slot it committed.
    pub committed: Slot,
    /// The last slot it executed.
    pub executed: Slot,
    /// The newest stable slot.
    pub stable: Slot,
    /// Whether it may vote.
    pub votes: bool,
    /// Whether a state transfer is running.
    pub syncing: bool,
    /// Whether it is ready to serve clients.
    pub ready: bool,
}

impl ReplicaState {
    fn of(machine: &Machine) -> Option<Self> {
        let replica = machine.process.as_ref()?.replica();
        let status = replica.status();
        Some(Self {
            view: status.view,
            primary: status.primary,
            committed: replica.engine().committed(),
            executed: status.executed,
            stable: status.stable,
            votes: status.votes,
            syncing: status.syncing,
            ready: machine.ready,
        })
    }

    /// Describes the whole state.
    fn summary(&self) -> Vec<String> {
        let Self { view, committed, executed, stable, .. } = self;
        let mut parts = vec![match self.primary {
            Some(primary) => format!("in view {view} of {primary}"),
            None => format!("changing to view {view}"),
        }];
        parts.push(format!("committed s{committed}, executed s{executed}, stable s{stable}"));
        parts.extend((!self.votes).then(|| "may not vote".to_owned()));
        parts.extend(self.syncing.then(|| "fetches state".to_owned()));
        parts.extend(self.ready.then(|| "is ready".to_owned()));
        parts
    }

    /// Describes the differences from an earlier state.
    fn changes(&self, before: &Self) -> Vec<String> {
        let mut changes = Vec::new();
        if (self.view, self.primary) != (before.view, before.primary) {
            changes.push(match self.primary {
                Some(primary) => format!("enters view {} of {primary}", self.view),
                None => format!("leaves for view {}", self.view),
            });
        }
        for (name, before, after) in [
            ("committed", before.committed, self.committed),
            ("executed", before.executed, self.executed),
            ("stable", before.stable, self.stable),
        ] {
            if before != after {
                changes.push(format!("{name} s{before} -> s{after}"));
            }
        }
        for (before, after, yes, no) in [
            (before.votes, self.votes, "may vote", "may not vote"),
            (before.syncing, self.syncing, "fetches state", "has fetched state"),
            (before.ready, self.ready, "is ready", "is not ready"),
        ] {
            if before != after {
                changes.push((if after { yes } else { no }).to_owned());
            }
        }
        changes
    }
}

/// Runs a plan and records its trace. A panic counts as a failure, and ends the trace.
#[must_use]
pub fn run_recorded(plan: Plan) -> (Outcome, Journal) {
    let mut world = match World::from_plan(plan) {
        Ok(world) => world,
        Err(failure) => {
            let notes = vec![Note { at: failure.at, kind: NoteKind::Failed(failure.clone()) }];
            let outcome = Outcome { failures: vec![failure], ..Outcome::default() };
            return (outcome, Journal { notes, ..Journal::default() });
        }
    };
    let names = world.layout.all().map(|at| world.name(at)).collect::<Vec<_>>();
    let states = vec![None; names.len()];
    world.journal = Some(Box::new(Journal { names, states, ..Journal::default() }));
    if let Err(panic) = catch_panic(|| world.run_to_end()) {
        world.fail(Check::Panic.broken(panic));
    }
    let mut journal = world.journal.take().map(|journal| *journal).unwrap_or_default();
    for failure in &world.outcome.failures {
        journal.notes.push(Note { at: failure.at, kind: NoteKind::Failed(failure.clone()) });
    }
    (world.outcome, journal)
}

/// Recording. These methods do nothing if the run has no journal.
impl World {
    /// Notes the event that is about to be handled.
    pub(crate) fn note_event(&mut self, event: &Event) {
        if self.journal.is_none() {
            return;
        }
        let cause = match event {
            Event::Transit(InFlight { from, message, .. }, _) => {
                format!("{} from {}", describe(message), self.name(*from))
            }
            Event::Verified { input: Input::Deliver { from, message }, .. } => {
                format!("{} from {from}", describe(message))
            }
            Event::Verified { .. } | Event::Done { .. } => "a queued input".to_owned(),
            Event::Timer { timer, .. } => describe::timer(timer).to_owned(),
            Event::Fault(fault) => {
                let text = describe::fault(fault, |at| self.name(at));
                self.note(NoteKind::Fault(text.clone()));
                text
            }
            Event::Heal => {
                self.note(NoteKind::Fault("everything is healed".to_owned()));
                "everything is healed".to_owned()
            }
            Event::RestoreLinks { links } => {
                let links = describe::links(links, |at| self.name(at));
                self.note(NoteKind::Fault(format!("links restored: {links}")));
                "restored links".to_owned()
            }
            Event::Start { .. } => "its start".to_owned(),
            Event::Link { peer, up, .. } => {
                format!("the link to {peer} {}", if *up { "came up" } else { "went down" })
            }
            Event::Call { client } | Event::Retry { client, .. } => {
                format!("a request of c{client}")
            }
            Event::Input { input: Input::Answered { slot, .. }, .. } => {
                format!("its instance's answers for s{slot}")
            }
            Event::Input { input: Input::Returned(back), .. } => {
                format!("its instance's return for s{}", back.slot)
            }
            Event::Input { input: Input::Record(_), .. } | Event::Order { .. } => {
                "the ordering group".to_owned()
            }
            Event::Calls => "its sender of calls".to_owned(),
            Event::Abandon { .. } => "a client that gave up".to_owned(),
            _ => "its disk".to_owned(),
        };
        if let Some(journal) = &mut self.journal {
            journal.cause = cause;
            journal.event_start = journal.notes.len();
        }
    }

    /// Notes the state changes and counts that the event caused.
    pub(crate) fn note_effects(&mut self) {
        let Some(mut journal) = self.journal.take() else { return };
        // A state change comes before the messages that it causes.
        let mut changes = Vec::new();
        for (machine, at) in self.machines.iter().zip(self.layout.all()) {
            let Some(before) = journal.states.get(at.position()).copied() else { continue };
            let after = ReplicaState::of(machine);
            if before != after {
                journal.states[at.position()] = after;
                let cause = journal.cause.clone();
                let kind = NoteKind::StateChanged { at, before, after, cause };
                changes.push(Note { at: self.now, kind });
            }
        }
        journal.notes.splice(journal.event_start..journal.event_start, changes);
        let outcome = &self.outcome;
        for (known, counts) in journal.counts.iter_mut().zip([
            &outcome.injected,
            &outcome.checked,
            &outcome.accusations,
        ]) {
            for (&name, &sum) in counts {
                let count = sum - known.insert(name, sum).unwrap_or(0);
                if count > 0 {
                    add_count(&mut journal.notes, self.now, name, count);
                }
            }
        }
        self.journal = Some(journal);
    }

    /// Notes which versions of a message reach which machines, and when.
    pub(crate) fn note_sent(
        &mut self,
        from: MachineId,
        intent: &Option<Intent>,
        deliveries: Vec<Delivery>,
    ) {
        let Some(intent) = intent else { return };
        let mut groups: Vec<(Description, Vec<Arrivals>)> = Vec::new();
        let mut known: BTreeMap<*const PeerMessage, Description> = BTreeMap::new();
        for (to, message, arrivals) in deliveries {
            let description =
                known.entry(Arc::as_ptr(&message)).or_insert_with(|| describe(&message));
            match groups.iter_mut().find(|(message, _)| message == description) {
                Some((_, deliveries)) => deliveries.push((to, arrivals)),
                None => groups.push((description.clone(), vec![(to, arrivals)])),
            }
        }
        let received = |at: &MachineId| {
            groups.iter().any(|(message, deliveries)| {
                *message == intent.message && deliveries.iter().any(|(to, _)| to == at)
            })
        };
        let missed = intent.to.iter().flat_map(|&to| self.layout.machines_of(to));
        let missed: Vec<MachineId> = missed.filter(|at| !received(at)).collect();
        if !missed.is_empty() {
            self.note(NoteKind::Withheld { from, message: intent.message.clone(), to: missed });
        }
        for (message, to) in groups {
            let tampered = message != intent.message;
            self.note(NoteKind::Sent { from, message, tampered, to });
        }
    }

    /// Describes a message before an adversary can alter it.
    pub(crate) fn intent(&self, message: &PeerMessage, to: &[ReplicaId]) -> Option<Intent> {
        self.journal.as_ref().map(|_| {
            let message = describe(message);
            Intent { message, to: to.to_vec() }
        })
    }

    /// Notes that a client sent an operation of the history to a gateway.
    pub(crate) fn note_request(&mut self, operation: usize, at: MachineId, accepted: bool) {
        if self.journal.is_some()
            && let Some(entry) = self.history.get(operation)
        {
            let (client, request) = (entry.client, request_line(&entry.request));
            self.note(NoteKind::Requested { client, at, request, accepted });
        }
    }

    /// Notes a gateway's answer to an operation.
    pub(crate) fn note_answered(
        &mut self,
        operation: usize,
        at: MachineId,
        answer: impl FnOnce() -> String,
        accepted: bool,
    ) {
        if self.journal.is_some()
            && let Some(entry) = self.history.get(operation)
        {
            let client = entry.client;
            self.note(NoteKind::Answered { client, at, answer: answer(), accepted });
        }
    }

    fn note(&mut self, kind: NoteKind) {
        if let Some(journal) = &mut self.journal {
            journal.notes.push(Note { at: self.now, kind });
        }
    }
}

/// A message that a replica wants to send, and its receivers.
pub(crate) struct Intent {
    message: Description,
    to: Vec<ReplicaId>,
}

/// A receiver, the version of a message that it gets, and the arrival times.
pub(crate) type Delivery = (MachineId, Arc<PeerMessage>, Vec<Time>);

impl Journal {
    /// Returns the name of a machine.
    #[must_use]
    pub fn name(&self, at: MachineId) -> &str {
        self.names.get(at.position()).map_or("?", String::as_str)
    }

    /// Formats a note as one line, without its time.
    #[must_use]
    pub fn line(&self, note: &Note) -> String {
        match &note.kind {
            NoteKind::Sent { from, message, tampered, to } => {
                let deliveries: Vec<_> =
                    to.iter().map(|(to, at)| self.format_delivery(note.at, *to, at)).collect();
                let tampered = if *tampered { "  (tampered)" } else { "" };
                format!("{} -> {}: {message}{tampered}", self.name(*from), deliveries.join(", "))
            }
            NoteKind::Withheld { from, message, to } => {
                let to: Vec<_> = to.iter().map(|to| self.name(*to)).collect();
                format!("{} withholds from {}: {message}", self.name(*from), to.join(" "))
            }
            NoteKind::StateChanged { at, before, after, cause } => {
                let name = self.name(*at);
                match (before, after) {
                    (Some(before), Some(after)) => {
                        format!("{name} {}  <- {cause}", after.changes(before).join(", "))
                    }
                    (_, Some(after)) => format!("{name} runs: {}", after.summary().join(", ")),
                    (_, None) => format!("{name} is down  <- {cause}"),
                }
            }
            NoteKind::Requested { client, at, request, accepted } => {
                let accepted = if *accepted { "" } else { " (not accepted)" };
                format!("c{client} asks {}{accepted}: {request}", self.name(*at))
            }
            NoteKind::Answered { client, at, answer, accepted } => {
                let accepted = if *accepted { "" } else { " (rejected)" };
                format!("{} answers c{client}{accepted}: {answer}", self.name(*at))
            }
            NoteKind::Fault(fault) => format!("*** {fault}"),
            NoteKind::Counted { name, count: 1 } => format!("  + {name}"),
            NoteKind::Counted { name, count } => format!("  + {name}, {count} times"),
            NoteKind::Failed(failure) => format!("!!! {}", failure.violation),
        }
    }

    /// Formats a receiver and the delays until a message reaches it.
    fn format_delivery(&self, sent: Time, to: MachineId, arrivals: &[Time]) -> String {
        let name = self.name(to);
        if arrivals.is_empty() {
            return format!("{name} lost");
        }
        let after = arrivals.iter().map(|at| format!("+{}", milliseconds(at.since(sent))));
        format!("{name} {}", after.collect::<Vec<_>>().join(" "))
    }
}

/// Adds a count to the last note if that has the same name, or else as a new note.
fn add_count(notes: &mut Vec<Note>, at: Time, name: &'static str, count: u64) {
    if let Some(Note { kind: NoteKind::Counted { name: last, count: sum }, .. }) = notes.last_mut()
        && *last == name
    {
        *sum += count;
        return;
    }
    notes.push(Note { at, kind: NoteKind::Counted { name, count } });
}

/// Formats a duration in milliseconds, with three decimals.
fn milliseconds(duration: std::time::Duration) -> String {
    let micros = duration.as_micros();
    format!("{}.{:03}", micros / 1_000, micros % 1_000)
}

/// Writes one line per note: the time in milliseconds, and what happened.
impl fmt::Display for Journal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.notes.iter().try_for_each(|note| {
            let at = milliseconds(note.at.since(Time::default()));
            writeln!(f, "{at:>12}  {}", self.line(note))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{faults::scenario::Scenario, world::run};

    #[test]
    fn recording_does_not_change_a_run() {
        for (name, seed) in [("swarm", 3), ("swarm", 11), ("lost-disk", 1), ("twins", 2)] {
            let plan = Scenario::named(name).unwrap().plan(seed, None);
            let (outcome, journal) = run_recorded(plan.clone());
            assert_eq!(outcome, run(plan), "{name}");
            assert!(journal.notes.len() > 100, "{name}");
        }
    }

    /// `QUORATE_REWRITE=1 cargo test -p quorate-sim calm_run` rewrites the stored trace.
    #[test]
    fn the_trace_of_a_calm_run_matches_the_stored_one() {
        let mut plan = Scenario::named("calm").unwrap().plan(0, Some(4));
        (plan.clients, plan.requests) = (1, 1);
        plan.healed = Time(50_000_000);
        let text = run_recorded(plan).1.to_string();
        let file = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/calm.txt");
        if std::env::var_os("QUORATE_REWRITE").is_some_and(|it| it == "1") {
            std::fs::write(file, &text).unwrap();
        }
        let known = std::fs::read_to_string(file).unwrap_or_default();
        let differs = text.lines().zip(known.lines()).find(|(after, before)| after != before);
        let hint = "If the change is intended, rewrite the file with QUORATE_REWRITE=1.";
        assert!(text == known, "the trace differs, first at {differs:?}. {hint}");
    }

    #[test]
    fn a_panic_is_the_last_line_of_the_trace() {
        let mut plan = Scenario::named("calm").unwrap().plan(0, Some(4));
        plan.faults = vec![(
            Time(200_000_000),
            crate::faults::plan::Fault::Counter {
                at: MachineId(99),
                kind: crate::faults::counters::CounterFault::Restart,
                duration: std::time::Duration::ZERO,
            },
        )];
        let (outcome, journal) = run_recorded(plan);
        assert_eq!(outcome.failures[0].violation.check, Check::Panic);
        let text = journal.to_string();
        assert!(text.lines().last().unwrap().contains("!!! panic: "), "{text}");
        assert!(text.contains("asks"), "{text}");
    }
}
