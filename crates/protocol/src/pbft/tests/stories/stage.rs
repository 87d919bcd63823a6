//! Four replicas, each in a `Rig`, and the messages between them. The story decides where and when
//! each message arrives. Nothing is random, and verdicts and writes take no time.
//!
//! | command | what it does |
//! |---|---|
//! | `propose r0 a b` | r0 is given commands to order, each a letter |
//! | `deliver Prepare s1 from r1 to r2 r3` | messages in transit arrive; each part is optional |
//! | `drop ...` | such messages are lost |
//! | `contradict ...` | their sender signs and sends a conflicting message instead |
//! | `settle` | delivers messages until none is left; prints those that change something |
//! | `tick 200ms` | time passes and timers fire, nothing arrives |
//! | `run 5s` | time passes and everything arrives at once; prints only milestones |
//! | `suspect r1 r2` | these replicas suspect the primary |
//! | `leave r1 1` | r1 leaves for view 1, on its own |
//! | `judge r1 untimely` | r1's verdict from now on: `accepted`, `refused`, `untimely` |
//! | `certify 2 r0 r1` | these, or all that are up, learn that the state after s2 is certified |
//! | `crash r0` | r0 loses power, its state and its unsynced records |
//! | `restart r0` | r0 starts from its records |
//! | `resume r0 8` | the same, and the state after s8 was on its disk |
//! | `lose-disk r0` | r0's records are gone |
//! | `cut r3`, `heal r3` | disconnects r3; reconnects it |
//! | `show` | prints the state of every replica |
//! | `quietly ...` | runs a command without printing anything |

use super::{super::rig::*, super::*, text};
use crate::{Stable, Verdict};
use std::time::Duration;

/// How much output a command produces.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Verbosity {
    All,
    Changes,
    Milestones,
}

struct Envelope {
    from: ReplicaId,
    to: ReplicaId,
    message: Message<TestCommand>,
}

struct Actor {
    rig: Rig,
    is_up: bool,
    is_cut: bool,
    verdict: Verdict,
    timers: BTreeMap<Timer, Time>,
    /// The number of unsynced records at the end.
    noted: usize,
    suspected: bool,
    /// The highest slot whose state it asked for.
    asked: Slot,
    log: Vec<String>,
}

/// The cluster that runs a story.
pub(super) struct Stage {
    cluster: MacCluster,
    actors: Vec<Actor>,
    in_transit: Vec<Envelope>,
    began: Time,
    now: Time,
    decided: BTreeMap<Slot, String>,
    verbosity: Verbosity,
    output: Vec<String>,
    inputs: usize,
}

/// Selects the messages that a command applies to.
#[derive(Default)]
struct Filter<'a> {
    kinds: Vec<&'a str>,
    slots: Vec<Slot>,
    from: Vec<ReplicaId>,
    to: Vec<ReplicaId>,
}

const KINDS: [&str; 10] = [
    "PrePrepare",
    "Prepare",
    "Commit",
    "Decided",
    "ViewChange",
    "NewView",
    "Status",
    "Fetch",
    "Payload",
    "Stable",
];

/// The bound on delivery rounds, for a story whose messages never end.
const ROUNDS_MAX: usize = 1000;

type Played = Result<(), String>;

impl Stage {
    /// Four replicas, just started on empty disks.
    pub(super) fn new() -> Self {
        let cluster = MacCluster::new(4);
        let actor = |replica: ReplicaId| Actor {
            rig: Rig::on(cluster.clone(), replica.0),
            is_up: false,
            is_cut: false,
            verdict: Verdict::Accepted,
            timers: BTreeMap::new(),
            noted: 0,
            suspected: false,
            asked: Slot(0),
            log: Vec::new(),
        };
        let actors: Vec<Actor> = cluster.committee.replicas().map(actor).collect();
        let began = actors[0].rig.now;
        let mut stage = Self {
            cluster,
            actors,
            in_transit: Vec::new(),
            began,
            now: began,
            decided: BTreeMap::new(),
            verbosity: Verbosity::All,
            output: Vec::new(),
            inputs: 0,
        };
        for replica in stage.cluster.committee.replicas() {
            stage.start(replica, Stable::genesis()).unwrap();
        }
        // Each replica's first Status only announces that it is up.
        stage.in_transit.clear();
        stage.output.clear();
        stage.inputs = 0;
        stage
    }

    /// How many inputs the engines have had since they started.
    pub(super) fn inputs(&self) -> usize {
        self.inputs
    }

    /// The output since the last call.
    pub(super) fn take_output(&mut self) -> String {
        let output = std::mem::take(&mut self.output);
        if output.is_empty() {
            return "no output\n".to_owned();
        }
        output.into_iter().map(|line| line + "\n").collect()
    }

    /// Carries out one line of a story.
    pub(super) fn command(&mut self, line: &str) -> Played {
        let (line, quietly) = match line.strip_prefix("quietly ") {
            Some(line) => (line, true),
            None => (line, false),
        };
        let output = self.output.len();
        let words: Vec<&str> = line.split(' ').collect();
        let (verb, rest) = words.split_first().ok_or("an empty command")?;
        self.verbosity = match *verb {
            "settle" | "tick" | "certify" => Verbosity::Changes,
            "run" => Verbosity::Milestones,
            _ => Verbosity::All,
        };
        self.verb(verb, rest)?;
        if quietly {
            self.output.truncate(output);
        }
        Ok(())
    }

    fn verb(&mut self, verb: &str, rest: &[&str]) -> Played {
        match (verb, rest) {
            ("propose", [replica, letters @ ..]) if !letters.is_empty() => {
                letters.iter().try_for_each(|letter| {
                    let input = Input::Propose(text::command(letter)?);
                    self.print_action(replica, &format!("is given {letter}"), input)
                })
            }
            ("propose", _) => Err("propose needs a replica and a command".to_owned()),
            ("suspect", [_, ..]) => rest
                .iter()
                .try_for_each(|replica| self.print_action(replica, "times out", Input::Suspect)),
            ("leave", [replica, view]) => {
                let to = View(number(view)?);
                self.print_action(replica, "is asked to leave", Input::Change { to })
            }
            ("certify", [slot, who @ ..]) => {
                let up = self.names(|actor| actor.is_up);
                let up: Vec<&str> = up.iter().map(String::as_str).collect();
                let who = if who.is_empty() { &up } else { who };
                let stable = stable(number(slot)?);
                who.iter().try_for_each(|replica| {
                    self.print_action(replica, "learns of it", Input::Stable(stable.clone()))
                })
            }
            ("deliver" | "drop" | "contradict", filter) => self.matching(verb, filter),
            ("settle", []) => self.settle(),
            ("tick" | "run", [time]) => self.pass(duration(time)?),
            ("judge", [replica, verdict]) => self.judge(replica, verdict),
            ("crash" | "restart" | "lose-disk" | "cut" | "heal", [_, ..]) => {
                rest.iter().try_for_each(|replica| self.change(verb, self.replica(replica)?))
            }
            ("resume", [replica, slot]) => self.resume(self.replica(replica)?, Slot(number(slot)?)),
            ("show", []) => {
                self.show();
                Ok(())
            }
            _ => Err(format!("there is no command {}", text::list([verb].iter().chain(rest), ""))),
        }
    }

    fn names(&self, of: impl Fn(&Actor) -> bool) -> Vec<String> {
        let all = self.cluster.committee.replicas().zip(&self.actors);
        all.filter(|(_, actor)| of(actor)).map(|(replica, _)| replica.to_string()).collect()
    }

    fn replica(&self, name: &str) -> Result<ReplicaId, String> {
        let known = self.cluster.committee.replicas().find(|replica| replica.to_string() == name);
        known.ok_or_else(|| format!("there is no replica {name}"))
    }

    fn actor(&mut self, replica: ReplicaId) -> &mut Actor {
        &mut self.actors[replica.position()]
    }

    fn require_state(&mut self, replica: ReplicaId, up: bool) -> Played {
        match self.actor(replica).is_up {
            is_up if is_up == up => Ok(()),
            true => Err(format!("{replica} is up")),
            false => Err(format!("{replica} is down")),
        }
    }

    fn print(&mut self, line: impl Into<String>) {
        self.output.push(line.into());
    }

    fn print_action(
        &mut self,
        replica: &str,
        what: &str,
        input: Input<Pbft<TestCommand>>,
    ) -> Played {
        let replica = self.replica(replica)?;
        self.require_state(replica, true)?;
        self.handle(replica, &format!("{replica} {what}"), input)
    }

    /// Gives an engine an input, and carries out its effects.
    fn handle(
        &mut self,
        replica: ReplicaId,
        heading: &str,
        input: Input<Pbft<TestCommand>>,
    ) -> Played {
        self.inputs += 1;
        let now = self.now;
        let rig = &mut self.actor(replica).rig;
        rig.now = now;
        let effects = rig.handle(input);
        self.carry_out(replica, heading, effects)
    }

    fn carry_out(&mut self, replica: ReplicaId, heading: &str, mut effects: Effects) -> Played {
        let mut lines = Vec::new();
        while !effects.is_empty() {
            for effect in &effects {
                let (matters, line) = self.carry_out_one(replica, effect)?;
                if !line.is_empty() && (matters || self.verbosity != Verbosity::Milestones) {
                    lines.push(line);
                }
            }
            let actor = self.actor(replica);
            effects = actor.rig.give(&effects, actor.verdict);
        }
        if self.verbosity == Verbosity::Milestones {
            let at = self.now.since(self.began).as_secs_f64();
            let lines = lines.into_iter().map(|line| format!("at {at:.1} s, {replica} {line}"));
            self.output.extend(lines);
        } else if !lines.is_empty() || self.verbosity == Verbosity::All {
            self.print(heading);
            self.output.extend(lines.into_iter().map(|line| format!("    {line}")));
        }
        Ok(())
    }

    /// Whether the effect is a milestone, and its description.
    fn carry_out_one(
        &mut self,
        replica: ReplicaId,
        effect: &Effect<Pbft<TestCommand>>,
    ) -> Result<(bool, String), String> {
        let now = self.now;
        let actor = self.actor(replica);
        Ok(match effect {
            Effect::Persist { record, .. } => {
                actor.noted = 0;
                (false, format!("writes {}", text::record(record)))
            }
            Effect::Note { record, .. } => {
                actor.noted += 1;
                (false, format!("notes {}", text::record(record)))
            }
            Effect::Send { to, message } => {
                let suspects = matches!(&message.body, Body::Status(it) if it.suspects);
                let first = suspects && !std::mem::replace(&mut actor.suspected, suspects);
                self.post(replica, to, message);
                let what = text::message(&message.body);
                let receivers = text::receivers(to);
                (first, format!("sends {what} to {receivers}"))
            }
            Effect::Attest(_) | Effect::Vet { .. } => (false, String::new()),
            Effect::Timer { timer, after } => {
                match after {
                    Some(after) => actor.timers.insert(*timer, now.plus(*after)),
                    None => actor.timers.remove(timer),
                };
                (false, String::new())
            }
            Effect::Judge { slot, proposal, fresh, .. } => {
                let what = text::command_name(proposal.as_deref());
                let restarted = if *fresh { "" } else { " again" };
                let verdict = text::verdict(actor.verdict);
                let matters = actor.verdict != Verdict::Accepted;
                (matters, format!("judges s{slot} {what}{restarted}: {verdict}"))
            }
            Effect::Commit { slot, command, .. } => {
                (true, self.commit(replica, *slot, command.as_deref())?)
            }
            Effect::Enter { view, primary, .. } => {
                actor.suspected = false;
                (true, format!("enters v{view}, led by {primary}"))
            }
            Effect::Leave { to, .. } => (true, format!("leaves for v{to}")),
            Effect::Returned(word) => (true, format!("returns {}", text::command_name(Some(word)))),
            Effect::Behind { stable } => {
                let first = std::mem::replace(&mut actor.asked, stable.slot) < stable.slot;
                (first, format!("asks for the state after s{}", stable.slot))
            }
            Effect::Accuse(it) => {
                let cluster = &self.cluster;
                let holds = is_valid_evidence(it, &cluster.domain, |claims| cluster.holds(claims));
                let proof = if holds { "two votes that convict it" } else { "no evidence" };
                (true, format!("accuses {} of {}, with {proof}", it.replica, it.charge))
            }
            Effect::Forget { below } => (false, format!("forgets what is below s{below}")),
            Effect::Room(_)
            | Effect::ToOrderer(_)
            | Effect::Halt(_)
            | Effect::Representatives(_) => (false, String::new()),
        })
    }

    /// Checks that slots come in order, and that all replicas commit the same command.
    fn commit(
        &mut self,
        by: ReplicaId,
        slot: Slot,
        it: Option<&TestCommand>,
    ) -> Result<String, String> {
        let what = text::command_name(it);
        let log = &mut self.actor(by).log;
        log.push(what.clone());
        if u64::try_from(log.len()) != Ok(slot.0) {
            return Err(format!("{by} commits s{slot} out of order"));
        }
        let known = self.decided.entry(slot).or_insert_with(|| what.clone());
        if *known != what {
            return Err(format!("{by} commits {what} in s{slot}, where {known} was committed"));
        }
        Ok(format!("commits s{slot} {what}"))
    }

    fn post(&mut self, from: ReplicaId, to: &To, message: &Message<TestCommand>) {
        let receivers: Vec<ReplicaId> = match to {
            To::All => self.cluster.committee.replicas().collect(),
            To::Group(group) => group.to_vec(),
            To::One(replica) => vec![*replica],
        };
        let reaches = |it: &ReplicaId| {
            let sender = &self.actors[from.position()];
            let receiver = &self.actors[it.position()];
            *it != from && receiver.is_up && !receiver.is_cut && !sender.is_cut
        };
        let receivers: Vec<ReplicaId> = receivers.into_iter().filter(reaches).collect();
        let letters =
            receivers.into_iter().map(|to| Envelope { from, to, message: message.clone() });
        self.in_transit.extend(letters);
    }

    /// Removes the messages that match a command from the network, sorted by receiver.
    fn select(&mut self, filter: &[&str]) -> Result<Vec<Envelope>, String> {
        let mut wanted = Filter::default();
        let mut of = "";
        for word in filter {
            match (of, *word) {
                (_, "from" | "to") => of = word,
                ("from", name) => wanted.from.push(self.replica(name)?),
                ("to", name) => wanted.to.push(self.replica(name)?),
                (_, slot) if slot.starts_with('s') => wanted.slots.push(Slot(number(&slot[1..])?)),
                (_, kind) if KINDS.contains(&kind) => wanted.kinds.push(kind),
                (_, kind) => return Err(format!("there is no message {kind}")),
            }
        }
        let part = |word, of: &[ReplicaId]| filter.contains(&word) && of.is_empty();
        if part("from", &wanted.from) || part("to", &wanted.to) {
            return Err("from and to need a replica".to_owned());
        }
        let matches = |letter: &Envelope| {
            let kind = self.cluster.kind_name(&letter.message);
            (wanted.kinds.is_empty() || wanted.kinds.contains(&kind))
                && (wanted.slots.is_empty()
                    || text::slot(&letter.message.body)
                        .is_some_and(|it| wanted.slots.contains(&it)))
                && (wanted.from.is_empty() || wanted.from.contains(&letter.from))
                && (wanted.to.is_empty() || wanted.to.contains(&letter.to))
        };
        let all = std::mem::take(&mut self.in_transit);
        let (mut chosen, others): (Vec<_>, Vec<_>) = all.into_iter().partition(matches);
        self.in_transit = others;
        if chosen.is_empty() {
            return Err("no such message is in transit".to_owned());
        }
        chosen.sort_by_key(|letter| letter.to);
        Ok(chosen)
    }

    fn matching(&mut self, verb: &str, filter: &[&str]) -> Played {
        let letters = self.select(filter)?;
        match verb {
            "deliver" => letters.into_iter().try_for_each(|letter| self.deliver(letter)),
            "drop" => {
                let what = self.count(&letters);
                self.print(format!("lost: {what}"));
                Ok(())
            }
            _ => letters.into_iter().try_for_each(|letter| self.contradict(letter)),
        }
    }

    /// Counts the messages of each kind.
    fn count(&self, letters: &[Envelope]) -> String {
        let mut kinds: BTreeMap<&str, usize> = BTreeMap::new();
        for letter in letters {
            *kinds.entry(self.cluster.kind_name(&letter.message)).or_default() += 1;
        }
        text::list(kinds.into_iter().map(|(kind, count)| format!("{count} {kind}")), "nothing")
    }

    fn contradict(&mut self, Envelope { from, to, message }: Envelope) -> Played {
        let what = format!("{from} -> {to}: {}", text::message(&message.body));
        let other = self.actor(from).rig.engine.contradiction(&message);
        let message = other.ok_or_else(|| format!("nothing contradicts {what}"))?;
        self.print(format!("{what}, becomes {}", text::message(&message.body)));
        self.in_transit.push(Envelope { from, to, message });
        Ok(())
    }

    fn deliver(&mut self, Envelope { from, to, message }: Envelope) -> Played {
        let heading = format!("{from} -> {to}: {}", text::message(&message.body));
        if !self.actor(to).rig.engine.wants(from, &message) {
            if self.verbosity == Verbosity::All {
                self.print(format!("{heading}, not needed"));
            }
            return Ok(());
        }
        let Some(delivery) = self.cluster.verified(from, message) else {
            return Err(format!("{heading}, forged"));
        };
        let Delivery { signer, via, message } = delivery;
        self.handle(to, &heading, Input::Message { signer, via, message })
    }

    fn settle(&mut self) -> Played {
        for _ in 0..ROUNDS_MAX {
            let mut next = std::mem::take(&mut self.in_transit);
            if next.is_empty() {
                return Ok(());
            }
            next.sort_by_key(|letter| letter.to);
            next.into_iter().try_for_each(|letter| self.deliver(letter))?;
        }
        Err("the messages never end".to_owned())
    }

    /// Lets time pass: timers fire when they are due, in the order of replicas.
    fn pass(&mut self, time: Duration) -> Played {
        let runs = self.verbosity == Verbosity::Milestones;
        let end = self.now.plus(time);
        loop {
            if runs {
                self.settle()?;
            }
            let armed = self.cluster.committee.replicas().zip(&self.actors);
            let armed = armed.flat_map(|(replica, actor)| {
                actor.timers.iter().map(move |(timer, at)| (*at, replica, *timer))
            });
            let Some((at, replica, timer)) = armed.min().filter(|(at, ..)| *at <= end) else {
                self.now = end;
                return Ok(());
            };
            self.now = at;
            self.actor(replica).timers.remove(&timer);
            let at = at.since(self.began).as_secs_f64();
            let heading = format!("{replica}, {timer:?} timer at {at:.1} s");
            self.handle(replica, &heading, Input::Timer(timer))?;
        }
    }

    fn judge(&mut self, replica: &str, verdict: &str) -> Played {
        let all = [Verdict::Accepted, Verdict::Refused, Verdict::Untimely];
        let verdict = all.into_iter().find(|it| text::verdict(*it) == verdict);
        let verdict = verdict.ok_or("a verdict is accepted, refused or untimely")?;
        let replica = self.replica(replica)?;
        self.actor(replica).verdict = verdict;
        self.print(format!("{replica} finds proposals {} from now on", text::verdict(verdict)));
        Ok(())
    }

    fn change(&mut self, verb: &str, replica: ReplicaId) -> Played {
        match verb {
            "crash" => {
                self.require_state(replica, true)?;
                self.in_transit.retain(|letter| letter.to != replica);
                let actor = self.actor(replica);
                let kept = actor.rig.records.len() - std::mem::take(&mut actor.noted);
                let lost = actor.rig.records.split_off(kept);
                actor.is_up = false;
                actor.suspected = false;
                actor.asked = Slot(0);
                actor.timers.clear();
                actor.log.clear();
                let lost = text::list(lost.iter().map(text::record), "no record");
                self.print(format!("{replica} is down, and loses {lost}"));
            }
            "restart" => {
                self.require_state(replica, false)?;
                self.start(replica, Stable::genesis())?;
            }
            "lose-disk" => {
                self.require_state(replica, false)?;
                self.actor(replica).rig.records.clear();
                self.print(format!("{replica} has no records any more"));
            }
            "cut" => {
                self.actor(replica).is_cut = true;
                self.in_transit.retain(|it| it.to != replica && it.from != replica);
                self.print(format!("{replica} is cut off"));
            }
            _ => {
                self.actor(replica).is_cut = false;
                self.print(format!("{replica} is back"));
            }
        }
        Ok(())
    }

    fn resume(&mut self, replica: ReplicaId, slot: Slot) -> Played {
        self.require_state(replica, false)?;
        let held = self.decided.range(..=slot).map(|(_, what)| what.clone()).collect();
        self.actor(replica).log = held;
        self.start(replica, stable(slot.0))
    }

    fn start(&mut self, replica: ReplicaId, stable: Stable) -> Played {
        self.inputs += 1;
        let now = self.now;
        let actor = self.actor(replica);
        actor.is_up = true;
        actor.rig.now = now;
        let effects = actor.rig.restart_at(stable);
        self.carry_out(replica, &format!("{replica} starts"), effects)
    }

    fn show(&mut self) {
        for (replica, actor) in self.cluster.committee.replicas().zip(&self.actors) {
            let engine = &actor.rig.engine;
            let view = engine.view();
            let window = engine.state().window();
            let role = match (actor.is_up, engine.state().is_started(), engine.state().is_active())
            {
                (false, ..) => {
                    self.output.push(format!("{replica}: down"));
                    continue;
                }
                (_, false, _) => "stopped".to_owned(),
                (_, _, false) => format!("waits for v{view}"),
                _ if engine.state().leads() => format!("leads v{view}"),
                _ => format!("in v{view}"),
            };
            let suspects = engine.state().progress.suspects(self.now);
            let suspects = if suspects { ", suspects its primary" } else { "" };
            let log = text::list(&actor.log, "nothing");
            let stable = window.stable().slot;
            let known = window.known().slot;
            let known = match known == stable {
                true => String::new(),
                false => format!(", s{known} is certified"),
            };
            let open = engine.state().slots.range(window.committed().next()..);
            let open: String =
                open.filter_map(|(slot, state)| text::open_slot(*slot, state)).collect();
            let role = format!("{replica}: {role}{suspects}; committed {log}");
            self.output.push(format!("{role}; stable s{stable}{known}{open}"));
        }
        self.output.push(format!("in transit: {}", self.count(&self.in_transit)));
    }
}

fn number(word: &str) -> Result<u64, String> {
    word.parse().map_err(|_| format!("{word} is no number"))
}

fn duration(word: &str) -> Result<Duration, String> {
    let wrong = || format!("a time looks like 200ms or 3s, not {word}");
    let (count, unit) = match word.strip_suffix("ms") {
        Some(count) => (count, 1),
        None => (word.strip_suffix('s').ok_or_else(wrong)?, 1000),
    };
    Ok(Duration::from_millis(count.parse::<u64>().map_err(|_| wrong())?.saturating_mul(unit)))
}
