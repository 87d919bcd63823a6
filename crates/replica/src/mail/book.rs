//! What a member remembers about mail that has gone. A replay writes that mail again.

use super::{LIFETIME, MailId, Note, Progress, later};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_types::{Index, ReplicaId, UnixMillis};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// For so long after its note, nobody begins a slow mail.
const SLOW_PAUSE: Duration = Duration::from_secs(600);

/// The most sent mails of one member. Beyond that, its oldest ones are forgotten.
const SENT_MAX: usize = 1_000_000;

/// The most slow mails of one member that nobody has sent.
const SLOW_MAX: usize = 10_000;

/// One change of a book. Its driver stores each before it performs the next action.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub enum MailRecord {
    /// All notes before this entry were read.
    Read(Index),
    /// Notes on earlier mail may have been missed.
    Horizon(UnixMillis),
    /// A member has noted it as sent.
    Sent(MailId, ReplicaId),
    /// A member has noted it as slow, so nobody begins it until this time.
    Slow(MailId, ReplicaId, UnixMillis),
    /// This member has sent it, and the log does not say so yet.
    Unnoted(MailId),
    /// This member's relay may have delivered it, so this member never tries again.
    Abandoned(MailId),
    /// This member's relay has refused it for good.
    Undeliverable(MailId),
}

/// The sum of a member's records.
#[derive(Clone, Debug, Default)]
pub struct MailBook {
    next: Index,
    horizon: UnixMillis,
    sent: BTreeMap<ReplicaId, BTreeSet<MailId>>,
    slow: BTreeMap<ReplicaId, BTreeMap<MailId, UnixMillis>>,
    unnoted: BTreeSet<MailId>,
    abandoned: BTreeSet<MailId>,
    undeliverable: BTreeSet<MailId>,
    unstored: Vec<MailRecord>,
}

impl FromIterator<MailRecord> for MailBook {
    fn from_iter<T: IntoIterator<Item = MailRecord>>(stored: T) -> Self {
        let mut book = Self::default();
        stored.into_iter().for_each(|record| book.apply(record));
        book
    }
}

impl MailBook {
    /// Adds a record, which has to be stored.
    pub fn add(&mut self, record: MailRecord) {
        self.apply(record);
        self.unstored.push(record);
    }

    fn apply(&mut self, record: MailRecord) {
        match record {
            MailRecord::Read(next) => self.next = self.next.max(next),
            MailRecord::Horizon(time) => self.horizon = self.horizon.max(time),
            MailRecord::Sent(id, member) => {
                self.own_sets().into_iter().for_each(|set| _ = set.remove(&id));
                self.slow.values_mut().for_each(|all| _ = all.remove(&id));
                let sent = self.sent.entry(member).or_default();
                sent.insert(id);
                if sent.len() > SENT_MAX {
                    sent.pop_first();
                }
            }
            MailRecord::Slow(id, member, until) => {
                self.slow.entry(member).or_default().insert(id, until);
            }
            // No further note would count, so this member would write one for ever.
            MailRecord::Unnoted(id) | MailRecord::Abandoned(id) | MailRecord::Undeliverable(id)
                if self.is_noted(&id) => {}
            MailRecord::Unnoted(id) => _ = self.unnoted.insert(id),
            MailRecord::Abandoned(id) => _ = self.abandoned.insert(id),
            MailRecord::Undeliverable(id) => _ = self.undeliverable.insert(id),
        }
    }

    fn own_sets(&mut self) -> [&mut BTreeSet<MailId>; 3] {
        [&mut self.unnoted, &mut self.abandoned, &mut self.undeliverable]
    }

    /// Returns the records that were added since the last time.
    pub fn take_unstored(&mut self) -> Vec<MailRecord> {
        std::mem::take(&mut self.unstored)
    }

    /// Returns the fewest records that give this book.
    pub fn records(&self) -> impl Iterator<Item = MailRecord> {
        let sent = self
            .sent
            .iter()
            .flat_map(|(member, all)| all.iter().map(|id| MailRecord::Sent(*id, *member)));
        let slow = self.slow.iter().flat_map(|(member, all)| {
            all.iter().map(|(id, until)| MailRecord::Slow(*id, *member, *until))
        });
        sent.chain(slow)
            .chain(self.unnoted.iter().copied().map(MailRecord::Unnoted))
            .chain(self.abandoned.iter().copied().map(MailRecord::Abandoned))
            .chain(self.undeliverable.iter().copied().map(MailRecord::Undeliverable))
            .chain([MailRecord::Horizon(self.horizon), MailRecord::Read(self.next)])
    }

    /// Returns the first entry that has not been read.
    #[must_use]
    pub fn next(&self) -> Index {
        self.next
    }

    /// Takes a signed note of this time, in an epoch with so many members.
    pub fn on_note(&mut self, Note { member, items }: Note, time: UnixMillis, members: u16) {
        for (id, progress) in items {
            let counts = id.first_turn_of(member, members) <= time;
            match progress {
                _ if !counts || self.is_noted(&id) => {}
                Progress::Sent => self.add(MailRecord::Sent(id, member)),
                Progress::Slow if !self.takes_slow_notes(member) => {}
                Progress::Slow => self.add(MailRecord::Slow(id, member, later(time, SLOW_PAUSE))),
            }
        }
    }

    fn is_noted(&self, id: &MailId) -> bool {
        self.sent.values().any(|sent| sent.contains(id))
    }

    /// Whether this member must never send a mail.
    #[must_use]
    pub fn is_done(&self, id: &MailId) -> bool {
        id.time < self.horizon
            || self.is_noted(id)
            || self.unnoted.contains(id)
            || self.abandoned.contains(id)
            || self.undeliverable.contains(id)
    }

    pub(super) fn is_in_transfer(&self, id: &MailId, time: UnixMillis) -> bool {
        self.slow.values().filter_map(|all| all.get(id)).any(|until| time < *until)
    }

    pub(super) fn unnoted(&self) -> &BTreeSet<MailId> {
        &self.unnoted
    }

    fn takes_slow_notes(&self, member: ReplicaId) -> bool {
        self.slow.get(&member).is_none_or(|all| all.len() < SLOW_MAX)
    }

    /// Returns the mails for which this member has got no last reply, and which the log does not
    /// show as slow yet.
    pub(super) fn unnoted_silences(&self, me: ReplicaId) -> impl Iterator<Item = MailId> {
        let (noted, has_room) = (self.slow.get(&me), self.takes_slow_notes(me));
        let is_new = move |id: &MailId| has_room && noted.is_none_or(|all| !all.contains_key(id));
        self.abandoned.iter().copied().filter(is_new)
    }

    pub(super) fn was_slow_elsewhere(&self, id: &MailId, me: ReplicaId) -> bool {
        self.slow.iter().any(|(member, all)| *member != me && all.contains_key(id))
    }

    /// Returns how many of the remembered mails this member has given up, and nobody has sent.
    #[must_use]
    pub fn given_up(&self) -> usize {
        self.abandoned.len() + self.undeliverable.len()
    }

    /// Returns how many of the remembered mails a member has noted as sent.
    #[must_use]
    pub fn sent_by(&self, member: ReplicaId) -> usize {
        self.sent.get(&member).map_or(0, BTreeSet::len)
    }

    /// Forgets the mail that has expired at this time, which the log must have reached.
    pub fn forget_expired(&mut self, time: UnixMillis) {
        let is_alive = |id: &MailId| later(id.time, LIFETIME) >= time;
        self.own_sets().into_iter().for_each(|set| set.retain(is_alive));
        self.sent.values_mut().for_each(|set| set.retain(is_alive));
        self.slow.values_mut().for_each(|all| all.retain(|id, _until| is_alive(id)));
    }
}
