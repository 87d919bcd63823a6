//! Runs four senders in virtual time, with kills, lag, wrong clocks, bad relays and false notes.

use super::*;
use crate::{tests::config, was_called};
use quorate_crypto::{CosignKeys, Cosigner, Role, SecretKey};
use quorate_proof::{ChainRules, Origin, Policy, flat_policy};
use quorate_types::{Exchange, FaultModel, Index, Salt, Sha256};
use std::collections::{BTreeMap, BTreeSet};

const MEMBERS: u16 = 4;
const BYZANTINE: ReplicaId = ReplicaId(3);
const STEP_MS: u64 = 250;
const START_MS: u64 = 1_800_000_000_000;

/// Mail is written, and faults happen, for so long. Then everything must arrive.
const TROUBLE_MS: u64 = 300_000;
const END_MS: u64 = 7_200_000;

struct Dice(u64);

impl Dice {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.0 >> 33) % end
    }
}

enum Event {
    Connected(bool),
    /// The note enters the log.
    Logged(Note),
    Ordered(Index, UnixMillis),
    /// The relay delivers.
    Delivered(MailId),
    Transferred(TransferOutcome),
}

#[derive(Default)]
struct Member {
    sender: Option<MailSender>,
    disk: Vec<MailRecord>,
    events: Vec<(u64, Event)>,
    skew_ms: u64,
    /// It is down, or reads no entry, until these times.
    down_until: u64,
    lag_until: u64,
    in_transfer: Option<MailId>,
    /// How often its relay has turned it away since it has accepted a mail, and when last.
    turned_away: (u32, u64),
}

impl Member {
    fn turn_away(&mut self, now: u64) {
        self.turned_away = (self.turned_away.0 + 1, now);
    }
}

#[derive(Default)]
struct World {
    now: u64,
    has_faults: bool,
    log: Vec<(UnixMillis, Note)>,
    mails: Vec<MailId>,
    delivered: BTreeMap<MailId, Vec<u64>>,
    /// The mails whose note has missed its turn.
    excused: BTreeSet<MailId>,
    /// How many transfers of a mail have got no last reply, or a late refusal.
    silences: BTreeMap<MailId, u32>,
    /// How often the relays were asked for each recipient that they do not know.
    unknown: BTreeMap<MailId, u32>,
}

impl World {
    fn time(&self) -> UnixMillis {
        UnixMillis(START_MS + self.now)
    }

    fn is_troubled(&self) -> bool {
        self.has_faults && self.now < TROUBLE_MS
    }

    fn kill(&mut self, me: ReplicaId, member: &mut Member, dice: &mut Dice) {
        if let Some(MailSender { book, .. }) = member.sender.take() {
            self.excused.extend(book.unnoted().iter().copied().chain(book.unnoted_silences(me)));
        }
        self.excused.extend(member.in_transfer.take());
        member.turned_away = (0, 0);
        member
            .events
            .retain(|(_at, event)| matches!(event, Event::Logged(_) | Event::Delivered(_)));
        member.down_until = self.now + dice.below(100_000);
    }

    fn step(&mut self, me: ReplicaId, member: &mut Member, dice: &mut Dice) {
        if self.is_troubled() && dice.below(800) == 0 {
            self.kill(me, member, dice);
        } else if self.is_troubled() && dice.below(400) == 0 {
            member.lag_until = self.now + dice.below(8_000);
        }
        let due = member.events.extract_if(.., |(at, _event)| *at <= self.now);
        for (_at, event) in Vec::from_iter(due) {
            self.handle(member, event, dice);
        }
        if self.now < member.down_until {
            return;
        }
        let book = || member.disk.iter().copied().collect();
        let sender =
            member.sender.get_or_insert_with(|| MailSender::new(me, MEMBERS, book(), true));
        // As in a replay, all mail comes again.
        self.mails.iter().for_each(|id| sender.add(*id));
        let unread = &self.log[sender.book.next().0 as usize..];
        if self.now >= member.lag_until && !unread.is_empty() {
            for (time, note) in unread {
                sender.book.on_note(note.clone(), *time, MEMBERS);
            }
            sender.book.add(MailRecord::Read(Index(self.log.len() as u64)));
        }
        let wall = UnixMillis(self.time().0 + member.skew_ms - 20_000);
        let actions = sender.step(Duration::from_millis(self.now), wall);
        member.disk.extend(sender.book.take_unstored());
        actions.into_iter().for_each(|action| self.perform(member, action, dice));
    }

    fn perform(&mut self, member: &mut Member, action: MailAction, dice: &mut Dice) {
        let luck = if self.is_troubled() { dice.below(20) } else { 19 };
        let mut plan = |after, event| member.events.push((self.now + after, event));
        match action {
            MailAction::Connect => {
                let (count, last) = member.turned_away;
                let pause = if count == 0 { 0 } else { (2_500 << count.min(9)).min(600_000) };
                assert!(self.now >= last + pause, "a login follows {count} refusals too soon");
                plan(dice.below(300), Event::Connected(luck > 4));
            }
            MailAction::Order(note) => {
                plan(dice.below(if luck < 2 { 2_000 } else { 300 }), Event::Logged(note))
            }
            MailAction::Disconnect => {}
            MailAction::Transfer(id) => {
                member.in_transfer = Some(id);
                let reply = |code, text| Some(Reply::new(code, text));
                let silence = MailSender::TRANSFER_TIME.as_millis() as u64;
                // Once a reply is lost, the next one often is.
                let is_mute = self.silences.contains_key(&id) && dice.below(2) == 0;
                let (after, step, reply, is_delivered) = match luck {
                    _ if self.unknown.contains_key(&id) => {
                        (0, Step::Recipient, reply(550, "5.1.1"), false)
                    }
                    _ if is_mute => (0, Step::End, None, dice.below(4) > 0),
                    0 => (0, Step::Command, [None, reply(421, "")][dice.below(2) as usize], false),
                    1 => (0, Step::Recipient, reply(450, "4.2.0"), false),
                    2 => (0, Step::Recipient, reply(554, "5.7.1"), false),
                    3 => (dice.below(2) * silence, Step::End, None, dice.below(4) > 0),
                    4 => (dice.below(60_000), Step::End, reply(451, "4.3.0"), false),
                    5 => (dice.below(500_000), Step::End, reply(250, "2.0.0"), true),
                    _ => (0, Step::End, reply(250, "2.0.0"), true),
                };
                if is_delivered {
                    plan(0, Event::Delivered(id));
                }
                let outcome = TransferOutcome::of(step, reply);
                plan(after, Event::Transferred(outcome));
                self.unknown.entry(id).and_modify(|count| *count += 1);
                if outcome == TransferOutcome::Unknown || after > 0 && !is_delivered {
                    *self.silences.entry(id).or_default() += 1;
                }
            }
        }
    }

    fn handle(&mut self, member: &mut Member, event: Event, dice: &mut Dice) {
        let now = Duration::from_millis(self.now);
        match (event, &mut member.sender) {
            (Event::Delivered(id), _) => self.delivered.entry(id).or_default().push(self.now),
            (Event::Logged(note), sender) => {
                let ordered = Event::Ordered(Index(self.log.len() as u64), self.time());
                self.log.push((self.time(), note));
                // A sender that has restarted has forgotten its request.
                if sender.is_some() && member.down_until + 2_500 <= self.now {
                    member.events.push((self.now + dice.below(500), ordered));
                } else if let Some(sender) = sender {
                    sender.on_ordered(now, None);
                }
            }
            (Event::Connected(is_up), Some(sender)) => {
                sender.on_connected(now, is_up);
                if !is_up {
                    member.turn_away(self.now);
                }
            }
            (Event::Ordered(entry, time), Some(sender)) => {
                sender.on_ordered(now, Some((entry, time)))
            }
            (Event::Transferred(outcome), Some(sender)) => {
                member.in_transfer = None;
                sender.on_transferred(now, outcome);
                member.disk.extend(sender.book.take_unstored());
                if outcome == TransferOutcome::Sent {
                    member.turned_away = (0, 0);
                } else if !outcome.keeps_connection() {
                    member.turn_away(self.now);
                }
            }
            (_, None) => {}
        }
    }
}

/// Returns the world at its end, and the mails that the Byzantine member has noted in its turn.
fn run(seed: u64, has_faults: bool, correct: u16) -> (World, BTreeSet<MailId>) {
    let mut dice = Dice(seed);
    let mut world = World { now: 3_000, has_faults, ..World::default() };
    let skew = |dice: &mut Dice| if has_faults { dice.below(40_000) } else { 20_000 };
    let mut members = Vec::from_iter(
        (0..correct).map(|_id| Member { skew_ms: skew(&mut dice), ..Member::default() }),
    );
    let mut suppressed = BTreeSet::new();
    let is_quiet = |world: &World, member: &Member| {
        let has_sent_all =
            |sender: &MailSender| world.mails.iter().all(|id| sender.book.is_done(id));
        member.events.is_empty() && member.sender.as_ref().is_some_and(has_sent_all)
    };
    while world.now < TROUBLE_MS || !members.iter().all(|member| is_quiet(&world, member)) {
        assert!(world.now < END_MS, "seed {seed}: mail still waits");
        world.now += STEP_MS;
        if world.now < TROUBLE_MS && dice.below(30) == 0 {
            let hash = Sha256::of(&[&seed.to_be_bytes(), &world.now.to_be_bytes()]).0;
            let id = MailId { time: world.time(), tag: *hash.first_chunk().unwrap(), number: 0 };
            world.mails.push(id);
            world.unknown.extend((has_faults && dice.below(10) == 0).then_some((id, 0)));
        }
        if world.is_troubled() && correct < MEMBERS && dice.below(40) == 0 {
            let progress = [Progress::Sent, Progress::Slow][dice.below(2) as usize];
            let ids = world.mails.iter().rev().take(Note::ITEMS_MAX);
            let has_turn = |id: &&MailId| id.first_turn_of(BYZANTINE, MEMBERS) <= world.time();
            suppressed.extend(ids.clone().filter(has_turn));
            let items = ids.map(|id| (*id, progress)).collect();
            world.log.push((world.time(), Note { member: BYZANTINE, items }));
        }
        for (id, member) in (0..).zip(&mut members) {
            world.step(ReplicaId(id), member, &mut dice);
        }
    }
    (world, suppressed)
}

#[test]
fn without_faults_each_mail_leaves_once_within_five_seconds_or_one_turn_after_a_dead_member() {
    for (correct, delay_ms) in [(4, 5_000), (3, TURN_MS + 5_000)] {
        let (world, _suppressed) = run(1, false, correct);
        for id in &world.mails {
            let [at] = world.delivered[id][..] else { panic!("{id} was repeated") };
            assert!(START_MS + at <= id.time.0 + delay_ms, "{id} left at {at}");
        }
        assert!(world.mails.len() > 20 && world.log.len() <= 2 * world.mails.len());
    }
}

#[test]
fn mail_is_repeated_or_lost_only_for_the_stated_reasons() {
    let seeds = std::env::var("QUORATE_MAIL_SEEDS").map_or(20, |count| count.parse().unwrap());
    let (mut once, mut twice) = (0, 0);
    for seed in 0..seeds {
        let (world, suppressed) = run(seed, true, 3 + seed as u16 % 2);
        for id in &world.mails {
            let silences = world.silences.get(id).copied().unwrap_or(0);
            match (world.delivered.get(id).map_or(0, Vec::len), world.unknown.get(id)) {
                _ if world.excused.contains(id) && world.delivered.contains_key(id) => {}
                (0, Some(asked)) => assert!(
                    *asked <= u32::from(MEMBERS) || world.excused.contains(id),
                    "seed {seed}: {id} was tried {asked} times"
                ),
                (0, None) => assert!(
                    suppressed.contains(id)
                        || silences + u32::from(world.excused.contains(id)) >= 2,
                    "seed {seed}: {id} is lost"
                ),
                (1, _) => once += 1,
                (2, _) if silences > 0 => twice += 1,
                (copies, _) => panic!("seed {seed}: {id} has arrived {copies} times"),
            }
        }
    }
    assert!(once > 15 * seeds && twice > 0, "{once} and {twice}");
}

#[test]
fn a_note_counts_only_with_its_members_signature_and_is_no_call() {
    let key = |role, member: u8| SecretKey::from_seed(role, &[member + 16 * role as u8; 32]);
    let keys = CosignKeys { cosign: key(Role::Cosign, 1), log: key(Role::Log, 1) };
    let cosigner = Cosigner::Ed25519(keys.into());
    let origin =
        Origin { name: "shop.example".into(), chain: config().chain, model: FaultModel::Bft };
    let member = |i| (format!("r{i}"), key(Role::Cosign, i).public(), key(Role::Log, i).public());
    let members = Vec::from_iter((0..4).map(member));
    let policy = Policy::parse(&flat_policy(&origin, &members, 3)).unwrap();
    let id = MailId { time: UnixMillis(1), tag: [2; 16], number: 3 };
    for (member, count, is_valid) in
        [(1, 0, true), (1, 256, true), (1, 257, false), (2, 1, false), (9, 1, false)]
    {
        let note = Note { member: ReplicaId(member), items: vec![(id, Progress::Sent); count] };
        let request = note.clone().into_request(&policy, &cosigner, Salt([0; 16]));
        assert_eq!(Note::signed_in(&request, &policy), is_valid.then_some(note));
        if let Some(response) = recorded(&request) {
            assert!(!was_called(
                ChainRules::NEWEST,
                &Exchange { request: request.into(), response }
            ));
        }
    }
}

#[test]
fn a_book_survives_its_compaction_and_forgets_only_expired_mail() {
    let id = |time| MailId { time: UnixMillis(time), tag: [0; 16], number: 0 };
    let mut book = MailBook::from_iter([
        MailRecord::Horizon(UnixMillis(2)),
        MailRecord::Sent(id(3), ReplicaId(0)),
        MailRecord::Sent(id(4), ReplicaId(1)),
        MailRecord::Abandoned(id(4)),
        MailRecord::Unnoted(id(5)),
        MailRecord::Abandoned(id(6)),
        MailRecord::Undeliverable(id(7)),
        MailRecord::Slow(id(8), ReplicaId(1), UnixMillis(9)),
        MailRecord::Read(Index(9)),
    ]);
    book.forget_expired(later(UnixMillis(4), LIFETIME));
    let book = MailBook::from_iter(book.records());
    let done = Vec::from_iter((1..9).filter(|time| book.is_done(&id(*time))));
    assert_eq!((done, book.next(), book.given_up()), (vec![1, 4, 5, 6, 7], Index(9), 2));
    assert!(book.was_slow_elsewhere(&id(8), ReplicaId(0)));
}

#[test]
fn one_members_slow_notes_crowd_out_no_others() {
    let id = |number| MailId { time: UnixMillis(0), tag: [0; 16], number };
    let now = UnixMillis(TURN_MS * u64::from(MEMBERS));
    let mut book = MailBook::default();
    for (member, numbers) in [(BYZANTINE, 1..200_000), (ReplicaId(0), 0..1)] {
        let items = numbers.map(|number| (id(number), Progress::Slow)).collect();
        book.on_note(Note { member, items }, now, MEMBERS);
    }
    assert!(book.is_in_transfer(&id(0), now) && !book.is_in_transfer(&id(199_999), now));
}
