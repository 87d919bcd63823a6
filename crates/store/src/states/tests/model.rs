//! Mixes everything that a member does to its states, and compares the files with a model.

mod expected;
mod stops;
mod store;

use super::{killing::without_syncs, *};
use expected::{Action, Expected};
use quorate_proof::sha256;
use std::collections::BTreeSet;
use store::{Member, Role, Step, Store, data_in};

const MEMBERS: [Member; 5] = [
    Member { role: Role::Replica, edition: 3 },
    Member { role: Role::Sequencer, edition: 3 },
    Member { role: Role::LayerReplica, edition: 3 },
    Member { role: Role::Replica, edition: 2 },
    Member { role: Role::Replica, edition: 0 },
];

/// Draws what happens to a member. Most of the time its program runs, and is kept.
fn draw_actions(seed: u8, count: u8) -> Vec<Action> {
    use expected::Action::*;
    let draw = |number| {
        let [kind, choice, ..] = sha256(&[seed, number]).0;
        match kind % 16 {
            0..=2 => vec![Start, Confirm, Write, Switch],
            3 => vec![Start, Write, Switch, Pack],
            4 => vec![Start, Switch],
            5 => vec![Start, Confirm, Write],
            6 => vec![FetchNewer],
            7 => vec![FetchLate],
            8 => vec![Repair(choice)],
            9..=10 => vec![Remove(choice)],
            11 => vec![EraseBefore(choice)],
            12 => vec![Pack, Rot, Start],
            13 => vec![Reopen],
            _ => vec![Pack],
        }
    };
    (0..count).flat_map(draw).collect()
}

/// A member's store, and what it must hold.
struct Model {
    member: Member,
    folder: tempfile::TempDir,
    store: Store,
    expected: Expected,
    /// The states that backups are reading.
    read: Vec<(PackedState, StateBytes)>,
}

impl Model {
    fn new(member: Member) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let store = Store::create(member, folder.path());
        store.states.open().unwrap();
        Self { member, folder, store, expected: Expected::default(), read: Vec::new() }
    }

    /// Takes an action, if the member can. Returns its step.
    fn take(&mut self, action: Action) -> Option<Step> {
        let before = self.expected.clone();
        let step = self.expected.plan(self.member, action)?;
        if matches!(step, Step::Rot | Step::Replace(_)) {
            self.read.clear();
        }
        self.store.apply(&step);
        if matches!(step, Step::SetDamageAside) {
            self.accept_going_back(&before.offers_of_other_data());
        }
        self.compare();
        Some(step)
    }

    fn newest(&self) -> u64 {
        self.store.states.kept_entry().map_or(0, |entry| entry.0)
    }

    fn offered(&self) -> BTreeSet<u64> {
        self.store.states.offered().iter().map(|state| state.next.0).collect()
    }

    /// Accepts any older state as the newest one, if these offers have stayed.
    fn accept_going_back(&mut self, intact: &BTreeSet<u64>) {
        let offered = self.offered();
        assert!(intact.is_subset(&offered), "intact states stay: {intact:?}, {offered:?}");
        assert!(offered.is_subset(&self.expected.offered));
        assert!(self.newest() <= self.expected.newest);
        assert!(offered.iter().all(|entry| *entry <= self.newest()), "no offer is passed over");
        self.expected.newest = self.newest();
        self.expected.offered = offered;
    }

    fn compare(&self) {
        let Self { store: Store { states, plan, .. }, expected, .. } = self;
        assert_eq!(self.newest(), expected.newest, "the newest state is the one that was kept");
        if expected.is_rotten || expected.is_torn {
            return;
        }
        for folder in states.all_kept() {
            let Some(manifest) = read_manifest(&folder) else { continue };
            let data = expected.data_at(manifest.next.0);
            assert_eq!(data_in(&folder).as_deref(), Some(data), "a state with a note is whole");
        }
        assert_eq!(self.offered(), expected.offered);
        for state in states.offered() {
            let digest = states.open_bytes(&state).and_then(|bytes| hash_packed(&bytes));
            assert_eq!(digest.ok(), Some(state.digest), "an offered state has its hash");
        }
        for (state, bytes) in &self.read {
            assert_eq!(hash_packed(bytes).ok(), Some(state.digest), "a backup can finish");
        }
        if let Some(served) = expected.served.as_ref().filter(|served| !served.is_empty()) {
            let copies = [data_in(&plan.home), data_in(&plan.home.join("previous"))];
            assert!(copies.contains(&Some(served.clone())), "files that served stay: {copies:?}");
        }
        if let Some(program) = &expected.program {
            assert_eq!(data_in(&plan.home).as_ref(), Some(&program.data), "a program has its data");
            assert_eq!(
                fs::read_to_string(quorate_version::layout::work(&plan.home).join("app")).unwrap(),
                "code"
            );
        }
        let damaged = states.store.names().filter(|name| name.starts_with("damaged-"));
        assert!(damaged.count() <= expected.damages, "only the disk damages a state");
    }

    /// Lets a backup begin to read the oldest state, and ends the one before the last.
    fn begin_backup(&mut self) {
        let states = &self.store.states;
        if let Some(state) = states.offered().first()
            && !self.expected.is_rotten
        {
            self.read.insert(0, (*state, states.open_bytes(state).unwrap()));
        }
        self.read.truncate(2);
    }

    /// Keeps one more state and erases all before it. Then no other data may be left.
    fn check_that_all_else_can_be_erased(mut self) {
        use expected::Action::*;
        self.read.clear();
        for action in [Reopen, Start, Confirm, Write, Switch, Pack, Start, Confirm] {
            self.take(action);
        }
        let Store { states, plan, .. } = &self.store;
        states.erase_before(Index(self.expected.newest)).unwrap();
        assert_eq!(states.all_kept().count(), 1, "nothing else stays forever");
        let last = self.expected.data_at(self.expected.newest);
        let data_folder = plan.home.parent().unwrap();
        for path in list_files(data_folder).unwrap() {
            let name = path.to_string_lossy();
            assert!(!name.contains("unfinished"), "{name} stays forever");
            let text = String::from_utf8_lossy(&fs::read(data_folder.join(&path)).unwrap())
                .replace(last, "");
            let is_for_operators = name.contains("/damaged-") || name.contains("/previous-");
            assert!(is_for_operators || !text.contains("row "), "{name} keeps an erased row");
        }
    }
}

fn walk(seed: u8) {
    let mut model = Model::new(MEMBERS[usize::from(seed) % MEMBERS.len()]);
    for (number, action) in draw_actions(seed, 40).into_iter().enumerate() {
        println!("seed {seed}, action {number}: {action:?}");
        model.take(action);
        if number % 16 == 0 {
            model.begin_backup();
        }
    }
    model.check_that_all_else_can_be_erased();
}

#[test]
fn no_order_of_steps_and_backups_loses_a_state_that_is_needed() {
    without_syncs(|| (0..10).for_each(walk)).unwrap();
}

#[test]
#[ignore = "slow"]
fn no_order_of_steps_and_backups_loses_a_state_in_many_seeds_slow() {
    without_syncs(|| (10..=u8::MAX).for_each(walk)).unwrap();
}
