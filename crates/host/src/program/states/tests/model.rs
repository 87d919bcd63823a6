//! Mixes everything that a replica does to its states, and compares the files with a model.

use super::*;
use quorate_proof::sha256;
use std::collections::BTreeSet;

const SEEDS: u8 = 4;
const STEPS: u8 = 40;

impl KeptStates {
    /// Checks what the files alone show of the invariants.
    fn check_invariants(&self) {
        for state in self.offered() {
            let digest = self.open_bytes(&state).and_then(|bytes| hash_packed(&bytes));
            assert_eq!(digest.unwrap(), state.digest, "an offered state has its hash");
        }
        for path in
            self.store.names().map(|name| self.path().join(name)).filter(|path| is_layout(path))
        {
            let folder = Layout::open(&path, self.path()).unwrap().folder;
            assert!(read_manifest(&folder).is_some(), "a folder stays while an offer names it");
        }
    }
}

/// A replica's store, and what it must hold.
struct Model {
    edition: u8,
    replica: Fixture,
    /// The entry and the data of the newest state.
    newest: (u64, String),
    offered: BTreeSet<PackedState>,
    /// The states that backups are reading.
    read: Vec<(PackedState, StateBytes)>,
}

impl Model {
    fn new(edition: u8) -> Self {
        let replica = replica(edition);
        checkpoint(&replica, 5, "first");
        let offered = BTreeSet::from_iter(replica.states.offered());
        Self { edition, replica, newest: (5, "first".to_owned()), offered, read: Vec::new() }
    }

    /// Takes a checkpoint. A program that executed nothing has written no `text`.
    fn switch(&mut self, text: Option<String>) {
        let (Fixture { states, plan, .. }, (start, _)) = (&self.replica, self.replica.start());
        if let Some(text) = &text {
            fs::write(files::work(&plan.home).join("shop.db"), text).unwrap();
        }
        let next = Index(self.newest.0 + 2);
        let state = NextState { next, time: TIME, version: start.version, layer: None };
        states.switch(&plan.home, &start, text.is_some(), &state).unwrap();
        self.newest = (next.0, text.unwrap_or(self.newest.1.clone()));
    }

    fn pack(&mut self) {
        self.replica.states.pack_newest().unwrap();
        if self.offered.iter().all(|state| state.next.0 < self.newest.0) {
            let state = self.replica.states.offered().pop().unwrap();
            assert_eq!(state.next.0, self.newest.0);
            self.offered.insert(state);
        }
    }

    fn fetch(&mut self, next: u64, text: String) {
        let (peer, states) = (replica(self.edition), &self.replica.states);
        checkpoint(&peer, next, &text);
        let state = fetch(&peer.states, states);
        assert!(states.adopt_fetched(&state).unwrap());
        self.offered.insert(state);
        if next > self.newest.0 {
            self.newest = (next, text);
        }
    }

    /// Starts again after a crash in the middle of a switch.
    fn reopen(&mut self) {
        let states = KeptStates::beside(&self.replica.plan.home);
        let torn = states.path().join(format!("{KEPT_PREFIX}{}", self.newest.0 + 1));
        fs::create_dir_all(torn.join("work")).unwrap();
        assert_eq!(kept(&states), self.newest, "a folder without a note does not count");
        states.open().unwrap();
        assert!(!torn.exists());
    }

    fn step(&mut self, [action, choice, ..]: [u8; 32], text: String) {
        let states = self.replica.states.clone();
        let chosen = self.offered.iter().cycle().nth(choice.into()).copied();
        match (action % 16, chosen) {
            (0..=2, _) => self.switch(Some(text)),
            (3, _) => self.switch(None),
            (4, _) => self.fetch(self.newest.0 - 1 + u64::from(choice % 3), text),
            (5, _) => self.reopen(),
            (6, _) => drop(self.read.pop()),
            (7..=8, Some(state)) => self.read.push((state, states.open_bytes(&state).unwrap())),
            (9..=12, Some(state)) => {
                states.remove_state(&state).unwrap();
                self.offered.remove(&state);
            }
            _ => self.pack(),
        }
    }

    fn compare(&self) {
        let states = &self.replica.states;
        states.check_invariants();
        assert_eq!(kept(states), self.newest);
        assert_eq!(BTreeSet::from_iter(states.offered()), self.offered);
        for (state, bytes) in &self.read {
            assert_eq!(hash_packed(bytes).ok(), Some(state.digest), "a backup can finish");
        }
    }
}

#[test]
fn no_order_of_switches_fetches_removals_and_backups_loses_a_state_that_is_needed() {
    for seed in 0..SEEDS {
        let mut model = Model::new(3 - seed % 2);
        for step in 0..STEPS {
            println!("seed {seed}, step {step}");
            model.step(sha256(&[seed, step]).0, format!("data {step}"));
            model.compare();
        }
        model.read.clear();
        let states = &model.replica.states;
        model.offered.iter().try_for_each(|state| states.remove_state(state)).unwrap();
        states.open().unwrap();
        assert_eq!(states.all_kept().count(), 1, "nothing else stays forever");
        assert_eq!(kept(states), model.newest);
    }
}
