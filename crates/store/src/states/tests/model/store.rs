//! The files of one member, and the steps that change them.

use crate::states::{
    KEPT_PREFIX, KeptStates,
    kept_layer::KeptLayer,
    served::ServedFiles,
    switch::{DumpOrder, NextState},
    tests::{Plan, TIME, plan_in},
};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_replica::checkpoints::PackedState;
use quorate_rollup::units::Position;
use quorate_types::Index;
use quorate_version::{
    Profile,
    layout::{self, ROOTS},
};
use std::{fs, path::Path};

/// The file with the program's data, which it keeps in both of its folders.
pub(super) const DATA_FILE: &str = "shop.db";

#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Role {
    Replica,
    /// A replica whose states also hold a layer 2.
    LayerReplica,
    Sequencer,
}

#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug)]
pub(super) struct Member {
    pub(super) role: Role,
    pub(super) edition: u8,
}

/// A peer's packed state.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug)]
pub(super) struct Fetched {
    state: PackedState,
    bytes: Vec<u8>,
}

#[derive(BorshDeserialize, BorshSerialize, Clone, Debug)]
pub(super) enum Step {
    /// Sets the served files aside, and fills the program's folders.
    Start,
    /// Records that the replay has matched.
    Confirm,
    Switch {
        next: u64,
        has_executed: bool,
    },
    Pack,
    Adopt(Fetched),
    /// Adopts a quorum's state in place of its own.
    Replace(Fetched),
    /// Removes the offers of this entry.
    Remove(u64),
    EraseBefore(u64),
    SetDamageAside,
    /// Does what a new process does before its first start.
    Reopen,
    /// The program writes this data.
    Write(String),
    /// The disk changes the newest state's data.
    Rot,
    /// A switch to this entry was killed after it had moved the program's folders.
    TearSwitch(u64),
}

pub(super) struct Store {
    member: Member,
    pub(super) plan: Plan,
    pub(super) states: KeptStates,
}

impl Store {
    /// Creates the program's files and the store in an empty folder.
    pub(super) fn create(member: Member, folder: &Path) -> Self {
        let store = Self::open(member, folder);
        let shipped = store.plan.version.files.as_ref().unwrap();
        fs::create_dir(shipped).unwrap();
        fs::write(shipped.join("app"), "code").unwrap();
        store
    }

    pub(super) fn open(member: Member, folder: &Path) -> Self {
        let rules = Profile { edition: member.edition, ..Profile::NEWEST };
        let mut plan = plan_in(folder);
        plan.version =
            quorate_version::Version::new(rules.clone(), "run").with_files_of(&plan.version);
        Self { member, states: crate::Store::of_program(&plan.home).states(), plan }
    }

    /// Returns what a peer of this member would send as its state before `next`.
    pub(super) fn state_of_peer(member: Member, next: u64, data: &str) -> Fetched {
        let role = if member.role == Role::Replica { Role::Replica } else { Role::LayerReplica };
        let folder = tempfile::tempdir().unwrap();
        let peer = Self::create(Member { role, ..member }, folder.path());
        let switch = Step::Switch { next, has_executed: true };
        for step in [Step::Start, Step::Write(data.to_owned()), switch, Step::Pack] {
            peer.apply(&step);
        }
        let state = peer.states.offered()[0];
        Fetched { state, bytes: peer.states.read_part(&state, 0, state.bytes).unwrap() }
    }

    pub(super) fn apply(&self, step: &Step) {
        let Self { plan, states, .. } = self;
        match step {
            Step::Start => {
                let start = states.start_point(&plan.version).unwrap();
                if self.member.role != Role::Replica {
                    let position = start.read_layer().unwrap().map(|layer| layer.position.0);
                    assert_eq!(position, states.kept_entry().map(|entry| entry.0));
                }
                ServedFiles::of(&plan.home).set_aside().unwrap();
                states.plan(&start, plan).unwrap().create_folder(None).unwrap();
            }
            Step::Confirm => ServedFiles::of(&plan.home).confirm().unwrap(),
            Step::Switch { next, has_executed } => self.switch(*next, *has_executed),
            Step::Pack => states.pack_newest().unwrap(),
            Step::Adopt(fetched) if self.member.role == Role::Sequencer => {
                assert!(states.adopt_by_position(self.download(fetched)).unwrap().is_some());
            }
            Step::Adopt(fetched) => assert!(states.adopt_fetched(self.download(fetched)).unwrap()),
            Step::Replace(fetched) => {
                assert!(states.replace_with_fetched(self.download(fetched)).unwrap());
            }
            Step::Remove(entry) => {
                for state in states.offered().iter().filter(|state| state.next.0 == *entry) {
                    states.remove_state(state).unwrap();
                }
            }
            Step::EraseBefore(entry) => states.erase_before(Index(*entry)).unwrap(),
            Step::SetDamageAside => _ = states.set_damaged_states_aside().unwrap(),
            Step::Reopen if self.member.role == Role::Sequencer => states.open().unwrap(),
            Step::Reopen => states.remove_unfinished(),
            Step::Write(data) => self.write(data),
            Step::TearSwitch(next) => {
                let folder = states.path().join(format!("{KEPT_PREFIX}{next}"));
                fs::create_dir(&folder).unwrap();
                for root in ROOTS {
                    fs::rename(plan.home.join(root), folder.join(root)).unwrap();
                }
            }
            Step::Rot => {
                let (_manifest, folder) = states.newest().unwrap();
                fs::write(folder.join(ROOTS[0]).join(DATA_FILE), "rotten").unwrap();
            }
        }
    }

    fn switch(&self, next: u64, has_executed: bool) {
        let start = self.states.start_point(&self.plan.version).unwrap();
        let layer = (self.member.role != Role::Replica).then(|| KeptLayer::at(Position(next)));
        let state = NextState {
            next: Index(next),
            time: TIME,
            version: start.version,
            layer,
            dump: DumpOrder::None,
        };
        self.states.switch(&self.plan.home, &start, has_executed, &state).unwrap();
    }

    fn download<'a>(&self, Fetched { state, bytes }: &'a Fetched) -> &'a PackedState {
        self.states.write_fetched_part(0, bytes).unwrap();
        state
    }

    /// Also adds an upload that never changes, so that starts can reuse a file.
    fn write(&self, data: &str) {
        for root in ROOTS {
            fs::write(self.plan.home.join(root).join(DATA_FILE), data).unwrap();
        }
        let uploads = layout::work(&self.plan.home).join("uploads");
        if fs::create_dir(&uploads).is_ok() {
            fs::write(uploads.join("photo"), "pixels").unwrap();
        }
    }
}

/// Returns the data in a folder with a `work` and a `home`, unless a part of it is missing. It is
/// empty if the program has written nothing.
pub(super) fn data_in(folder: &Path) -> Option<String> {
    let read = |path: &Path| fs::read_to_string(folder.join(path)).unwrap_or_default();
    let [work, home] = ROOTS.map(|root| read(&Path::new(root).join(DATA_FILE)));
    let has_upload = read(Path::new("work/uploads/photo")) == "pixels";
    (work == home && has_upload != work.is_empty()).then_some(work)
}
