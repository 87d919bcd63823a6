//! Decides when a member connects to its relay, orders a note, and sends a mail. It does no I/O.

use super::{MailBook, MailId, MailRecord, Note, Progress, TransferOutcome, later};
use quorate_types::{Index, ReplicaId, UnixMillis};
use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

/// A mail is begun only this early in a turn.
const BEGIN_TIME: Duration = Duration::from_secs(25);

/// A transfer that still runs this far into its turn is noted as slow.
const SLOW_TIME: Duration = Duration::from_secs(30);

/// The pause for a relay that takes no mail doubles between these. A try adds no entry.
const RELAY_PAUSE_MIN: Duration = Duration::from_secs(5);
const RELAY_PAUSE_MAX: Duration = Duration::from_secs(600);

/// The shortest time between two notes, unless a mail is slow.
const NOTE_PAUSE: Duration = Duration::from_secs(1);

/// How often all waiting mail is looked at.
const SCAN_PAUSE: Duration = Duration::from_millis(200);

/// The pause for a mail that the relay has refused doubles between these.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(60);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(6 * 60 * 60);

/// For so long, a note's time tells the log's time better than the wall clock does.
const ANCHOR_AGE_MAX: Duration = Duration::from_secs(600);

/// What the driver does next. It reports the end of each but the last.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum MailAction {
    /// Connect to the relay, and log in.
    Connect,
    /// Order this note.
    Order(Note),
    /// Hand this mail to the relay, within [`MailSender::TRANSFER_TIME`].
    Transfer(MailId),
    /// Close the connection.
    Disconnect,
}

#[derive(Clone, Copy, Debug)]
enum Relay {
    Missing,
    Closed {
        retry_at: Duration,
    },
    Connecting,
    Idle,
    /// `slow_at` is `None` once a note says so.
    Busy {
        id: MailId,
        slow_at: Option<UnixMillis>,
    },
}

/// This member's last note. It was logged between the two local times.
#[derive(Clone, Copy, Debug)]
struct Anchor {
    entry: Index,
    time: UnixMillis,
    submitted: Duration,
    answered: Duration,
}

impl Anchor {
    /// Returns the latest time that the log may have now. No wall clock enters this.
    fn latest(&self, now: Duration) -> UnixMillis {
        later(self.time, now.saturating_sub(self.submitted))
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Retry {
    at: Duration,
    pause: Duration,
}

/// One member's sender in one epoch. Its local times count from any fixed moment.
#[derive(Debug)]
pub struct MailSender {
    me: ReplicaId,
    members: u16,
    /// The driver feeds it the log's notes, and stores its records.
    pub book: MailBook,
    waiting: BTreeMap<MailId, Retry>,
    /// The mails that seemed to be in this member's turn at the last scan.
    due: VecDeque<MailId>,
    scan_at: Duration,
    relay: Relay,
    /// Its last pause since it has accepted a mail.
    relay_pause: Duration,
    anchor: Option<Anchor>,
    /// When the note that is being ordered was submitted, and the slow mail in it.
    ordering: Option<(Duration, Option<MailId>)>,
    note_at: Duration,
}

impl MailSender {
    /// How long a transfer may take. It ends before others may begin a slow mail.
    pub const TRANSFER_TIME: Duration = Duration::from_secs(9 * 60);

    /// Creates a sender without any waiting mail.
    #[must_use]
    pub fn new(me: ReplicaId, members: u16, book: MailBook, has_relay: bool) -> Self {
        Self {
            me,
            members,
            book,
            waiting: BTreeMap::new(),
            due: VecDeque::new(),
            scan_at: Duration::ZERO,
            relay: if has_relay {
                Relay::Closed { retry_at: Duration::ZERO }
            } else {
                Relay::Missing
            },
            relay_pause: Duration::ZERO,
            anchor: None,
            ordering: None,
            note_at: Duration::ZERO,
        }
    }

    /// Adds a mail that this member's own instance has written.
    pub fn add(&mut self, id: MailId) {
        self.waiting.entry(id).or_default();
    }

    /// Removes a mail that has expired.
    pub fn remove(&mut self, id: &MailId) {
        self.waiting.remove(id);
    }

    /// Returns the mails that are not known to have gone, the oldest first.
    pub fn waiting(&self) -> impl Iterator<Item = &MailId> {
        self.waiting.keys().filter(|id| !self.book.is_done(id))
    }

    /// Returns what to do now.
    pub fn step(&mut self, now: Duration, wall: UnixMillis) -> Vec<MailAction> {
        if now >= self.scan_at {
            self.scan(now, wall);
        }
        let of_relay = self.use_relay(now);
        let note = self.next_note(now);
        of_relay.into_iter().chain(note.map(MailAction::Order)).collect()
    }

    fn scan(&mut self, now: Duration, wall: UnixMillis) {
        self.scan_at = now + SCAN_PAUSE;
        self.waiting.retain(|id, _retry| !self.book.is_done(id));
        let time = match self.anchor {
            Some(anchor) if now < anchor.answered + ANCHOR_AGE_MAX => {
                later(anchor.time, now.saturating_sub(anchor.answered))
            }
            _ => wall,
        };
        let is_due = |id: &MailId| self.turn_begun(id, now, [time, time]).is_some();
        self.due = self.waiting.keys().copied().filter(is_due).collect();
    }

    /// Returns when its turn has begun, if this member may begin a mail between these two times.
    fn turn_begun(
        &self,
        id: &MailId,
        now: Duration,
        [earliest, latest]: [UnixMillis; 2],
    ) -> Option<UnixMillis> {
        let (sender, begun) = id.turn_at(earliest, self.members);
        let is_free = self.waiting.get(id).is_some_and(|retry| retry.at <= now)
            && !self.book.is_in_transfer(id, earliest);
        (sender == self.me && latest < later(begun, BEGIN_TIME) && is_free).then_some(begun)
    }

    fn has_read_own_note(&self) -> bool {
        self.anchor.is_none_or(|anchor| self.book.next() > anchor.entry)
    }

    fn use_relay(&mut self, now: Duration) -> Option<MailAction> {
        while self.due.front().is_some_and(|id| self.book.is_done(id)) {
            self.due.pop_front();
        }
        // The next note must take all that is sent.
        let has_room = self.book.unnoted().len() < Note::ITEMS_MAX - 1;
        match self.relay {
            Relay::Closed { retry_at } if retry_at <= now && !self.due.is_empty() => {
                self.relay = Relay::Connecting;
                Some(MailAction::Connect)
            }
            Relay::Idle if self.due.is_empty() => {
                self.relay = Relay::Closed { retry_at: now };
                Some(MailAction::Disconnect)
            }
            Relay::Idle if self.has_read_own_note() && has_room => {
                let anchor = self.anchor?;
                let (position, begun) =
                    self.due.iter().enumerate().find_map(|(position, id)| {
                        let is_open = id.time <= anchor.time && !self.book.is_done(id);
                        let begun = self.turn_begun(id, now, [anchor.time, anchor.latest(now)])?;
                        is_open.then_some((position, begun))
                    })?;
                let id = self.due.remove(position)?;
                self.relay = Relay::Busy { id, slow_at: Some(later(begun, SLOW_TIME)) };
                Some(MailAction::Transfer(id))
            }
            _ => None,
        }
    }

    fn next_note(&mut self, now: Duration) -> Option<Note> {
        if self.ordering.is_some() {
            return None;
        }
        let slow = match self.relay {
            Relay::Busy { id, slow_at: Some(at) } if self.anchor?.latest(now) >= at => Some(id),
            _ => None,
        };
        let sent = self.book.unnoted().iter().map(|id| (*id, Progress::Sent));
        let unanswered = self.book.unnoted_silences(self.me).map(|id| (id, Progress::Slow));
        let mut news = sent.chain(unanswered).peekable();
        let lacks_time = matches!(self.relay, Relay::Idle);
        let is_wanted = now >= self.note_at && (lacks_time || news.peek().is_some());
        let is_due = slow.is_some() || is_wanted && self.has_read_own_note();
        if !is_due {
            return None;
        }
        let items = slow.map(|id| (id, Progress::Slow)).into_iter().chain(news);
        let note = Note { member: self.me, items: items.take(Note::ITEMS_MAX).collect() };
        self.ordering = Some((now, slow));
        Some(note)
    }

    /// Takes the end of [`MailAction::Connect`].
    pub fn on_connected(&mut self, now: Duration, has_succeeded: bool) {
        self.relay = if has_succeeded { Relay::Idle } else { self.pause_relay(now) };
    }

    fn pause_relay(&mut self, now: Duration) -> Relay {
        self.relay_pause = (self.relay_pause * 2).clamp(RELAY_PAUSE_MIN, RELAY_PAUSE_MAX);
        Relay::Closed { retry_at: now + self.relay_pause }
    }

    /// Takes the entry and the time of a note, or `None` if it was not ordered in time.
    pub fn on_ordered(&mut self, now: Duration, logged: Option<(Index, UnixMillis)>) {
        let Some((submitted, slow)) = self.ordering.take() else { return };
        self.note_at = now + NOTE_PAUSE;
        let Some((entry, time)) = logged else { return };
        self.anchor = Some(Anchor { entry, time, submitted, answered: now });
        if let Relay::Busy { id, slow_at } = &mut self.relay
            && slow == Some(*id)
        {
            *slow_at = None;
        }
    }

    /// Takes the end of [`MailAction::Transfer`].
    pub fn on_transferred(&mut self, now: Duration, outcome: TransferOutcome) {
        let Relay::Busy { id, .. } = self.relay else { return };
        self.relay = if outcome.keeps_connection() { Relay::Idle } else { self.pause_relay(now) };
        match outcome {
            TransferOutcome::Sent => {
                self.relay_pause = Duration::ZERO;
                self.book.add(MailRecord::Unnoted(id));
            }
            TransferOutcome::Unknown if self.book.was_slow_elsewhere(&id, self.me) => {
                self.book.add(MailRecord::Unnoted(id));
            }
            TransferOutcome::Unknown => self.book.add(MailRecord::Abandoned(id)),
            TransferOutcome::Undeliverable => self.book.add(MailRecord::Undeliverable(id)),
            TransferOutcome::Busy | TransferOutcome::Refused => {
                self.due.retain(|due| *due != id);
                if let Some(retry) = self.waiting.get_mut(&id) {
                    retry.pause = (retry.pause * 2).clamp(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX);
                    retry.at = now + retry.pause;
                }
            }
        }
    }
}
