//! The numbered states of replicas, and the transitions between them.

use super::{
    super::*,
    Setting, byzantine,
    local::{Event, ReplicaState},
    messages::{MessageId, MessageTable},
};

/// A state of one replica.
pub(super) type StateId = u32;

/// A hash of what other replicas can observe of a replica.
pub(super) type Observation = u64;

/// Deliveries to one replica, of which the last is observable.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct Burst {
    pub(super) replica: usize,
    pub(super) events: Arc<[Event]>,
    pub(super) to: StateId,
}

/// The set of deliverable messages, and whether a restart and a refusal are still allowed.
type Offer = (MessageId, bool, bool);

pub(super) struct Space {
    pub(super) setting: Setting,
    pub(super) table: MessageTable,
    locals: Vec<Arc<ReplicaState>>,
    by_text: BTreeMap<[u8; 32], StateId>,
    observations: Vec<Observation>,
    /// All combinations of observations, if the setting asks for them.
    pub(super) observed: BTreeSet<[Observation; 3]>,
    /// For each state and event: 0 if unknown, 1 if impossible or without effect, else the next
    /// state plus 2.
    steps: Vec<Vec<u32>>,
    /// Numbers each set of sent messages; the number indexes `deliverable`.
    unions: BTreeMap<Vec<MessageId>, MessageId>,
    deliverable: Vec<Arc<[MessageId]>>,
    bursts: BTreeMap<(StateId, Offer), Arc<[Burst]>>,
}

impl Space {
    pub(super) fn new(setting: Setting) -> Self {
        Self {
            setting,
            table: MessageTable::default(),
            locals: Vec::new(),
            by_text: BTreeMap::new(),
            observations: Vec::new(),
            observed: BTreeSet::new(),
            steps: Vec::new(),
            unions: BTreeMap::new(),
            deliverable: Vec::new(),
            bursts: BTreeMap::new(),
        }
    }

    pub(super) fn local(&self, id: StateId) -> &ReplicaState {
        &self.locals[id as usize]
    }

    /// The number of replica states and messages.
    pub(super) fn size(&self) -> String {
        let locals = self.locals.len();
        let messages = self.table.len();
        format!("{locals} states of a replica, {messages} messages")
    }

    /// Describes a burst.
    pub(super) fn describe(&self, burst: &Burst) -> String {
        let events: Vec<String> = burst.events.iter().map(|it| it.describe(&self.table)).collect();
        format!("{}: {}", self.local(burst.to).me, events.join(" | "))
    }

    pub(super) fn begin(&mut self, me: ReplicaId) -> StateId {
        let local = ReplicaState::new(&self.setting, me, &mut self.table);
        self.id(local)
    }

    fn id(&mut self, local: ReplicaState) -> StateId {
        let text = hash(local.text(&self.setting).as_bytes());
        if let Some(id) = self.by_text.get(&text) {
            return *id;
        }
        let id = StateId::try_from(self.locals.len()).unwrap();
        let observation = hash(local.observation(&self.table).as_bytes());
        self.observations.push(
            observation
                .iter()
                .take(8)
                .fold(0, |observation, byte| observation << 8 | Observation::from(*byte)),
        );
        self.locals.push(Arc::new(local));
        self.steps.push(Vec::new());
        self.by_text.insert(text, id);
        id
    }

    fn observation(&self, id: StateId) -> Observation {
        self.observations[id as usize]
    }

    /// The state after an event, if the event has an effect.
    fn step(&mut self, from: StateId, event: Event) -> Option<StateId> {
        let steps = &mut self.steps[from as usize];
        let at = event.id();
        if steps.len() <= at {
            steps.resize(at + 1, 0);
        }
        if steps[at] == 0 {
            let local = Arc::clone(&self.locals[from as usize]);
            let next = local.after(event, &self.setting, &mut self.table);
            let to = next.map(|next| self.id(next)).filter(|to| *to != from);
            self.steps[from as usize][at] = to.map_or(1, |to| to + 2);
        }
        self.steps[from as usize][at].checked_sub(2)
    }

    /// The number of the set of messages that these replicas have sent.
    fn union(&mut self, ids: &[StateId]) -> MessageId {
        let sent: BTreeSet<MessageId> =
            ids.iter().flat_map(|id| self.local(*id).sent.iter().copied()).collect();
        let sent: Vec<MessageId> = sent.into_iter().collect();
        if let Some(number) = self.unions.get(&sent) {
            return *number;
        }
        let deliverable = byzantine::deliverable(&self.setting, &mut self.table, &sent);
        let number = MessageId::try_from(self.deliverable.len()).unwrap();
        self.deliverable.push(deliverable.into());
        self.unions.insert(sent, number);
        number
    }

    /// All bursts that are possible in these states.
    pub(super) fn next(&mut self, ids: &[StateId; 3]) -> Vec<Burst> {
        if self.setting.records_observations {
            self.observed.insert(ids.map(|id| self.observation(id)));
        }
        let union = self.union(ids);
        let spent =
            |of: fn(&ReplicaState) -> u8| ids.iter().map(|it| of(self.local(*it))).sum::<u8>();
        let restarts = spent(|local| local.spent.restarts) < self.setting.restarts;
        let refusals = spent(|local| local.spent.refusals) < self.setting.refusals;
        let mut all = Vec::new();
        for (replica, id) in ids.iter().enumerate() {
            let offer = (union, restarts, refusals);
            let bursts = match self.bursts.get(&(*id, offer)) {
                Some(bursts) => Arc::clone(bursts),
                None => {
                    let bursts: Arc<[Burst]> = self.bursts_from(replica, *id, offer).into();
                    self.bursts.insert((*id, offer), Arc::clone(&bursts));
                    bursts
                }
            };
            all.extend(bursts.iter().cloned());
        }
        all
    }

    fn events(&self, offer: Offer) -> Vec<Event> {
        let (union, restarts, refusals) = offer;
        let mut events = vec![Event::Propose, Event::Change];
        if restarts {
            events.extend([false, true].map(|notes| Event::Restart { notes }));
        }
        for number in self.deliverable[union as usize].iter().copied() {
            events.push(Event::Deliver(number));
            if refusals {
                events.push(Event::Refuse(number));
            }
            if restarts {
                events.extend([1, 2].map(|records| Event::Crash(number, records)));
            }
        }
        events
    }

    fn bursts_from(&mut self, replica: usize, from: StateId, offer: Offer) -> Vec<Burst> {
        let events = self.events(offer);
        let mut bursts = Vec::new();
        let mut seen: BTreeSet<StateId> = BTreeSet::from([from]);
        let mut level: Vec<(StateId, Vec<Event>)> = vec![(from, Vec::new())];
        for length in 0..=self.setting.quiet {
            let mut quiet = Vec::new();
            for (at, path) in level {
                for event in &events {
                    let Some(to) = self.step(at, *event) else { continue };
                    if seen.contains(&to) {
                        continue;
                    }
                    let longer: Vec<Event> = path.iter().chain([event]).copied().collect();
                    if self.observation(to) == self.observation(from) {
                        if length < self.setting.quiet {
                            seen.insert(to);
                            quiet.push((to, longer));
                        }
                    } else if !self.is_reducible(from, &path, *event, to) {
                        seen.insert(to);
                        bursts.push(Burst { replica, events: longer.into(), to });
                    }
                }
            }
            level = quiet;
        }
        self.without_quiet_ends(bursts, &events)
    }

    /// Omits bursts whose result another burst also reaches through quiet deliveries.
    fn without_quiet_ends(&mut self, bursts: Vec<Burst>, events: &[Event]) -> Vec<Burst> {
        let mut later: BTreeSet<StateId> = BTreeSet::new();
        for burst in &bursts {
            let mut level = vec![burst.to];
            for _ in 0..self.setting.quiet {
                let mut next = Vec::new();
                for at in level {
                    for event in events {
                        let Some(to) = self.step(at, *event) else { continue };
                        let quiet = self.observation(to) == self.observation(at);
                        if quiet && later.insert(to) {
                            next.push(to);
                        }
                    }
                }
                level = next;
            }
        }
        bursts.into_iter().filter(|burst| !later.contains(&burst.to)).collect()
    }

    /// Whether the same state results if one quiet delivery is omitted, or comes after the
    /// observable one.
    fn is_reducible(&mut self, from: StateId, quiet: &[Event], last: Event, to: StateId) -> bool {
        (0..quiet.len()).any(|without| {
            let mut at = from;
            for (number, event) in quiet.iter().enumerate() {
                if number != without {
                    at = self.step(at, *event).unwrap_or(at);
                }
            }
            let Some(end) = self.step(at, last) else { return false };
            let observed = self.observation(end) != self.observation(at);
            observed && (end == to || self.step(end, quiet[without]) == Some(to))
        })
    }
}
