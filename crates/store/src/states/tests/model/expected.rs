//! What a member's files must hold, and how each action changes that.

use super::store::{Member, Role, Step, Store};
use std::collections::{BTreeMap, BTreeSet};

/// Something that can happen to a member. [`Expected::plan`] turns it into a step.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Action {
    Start,
    Confirm,
    Write,
    Switch,
    Pack,
    FetchNewer,
    /// A sequencer gets its newest state again, and a replica an older one.
    FetchLate,
    /// A quorum contradicts the offered state with this number, and so all later ones.
    Repair(u8),
    Remove(u8),
    EraseBefore(u8),
    Rot,
    TearSwitch,
    Reopen,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Expected {
    /// The data from each entry on.
    history: BTreeMap<u64, String>,
    /// The entry of the newest state, or 0 if there is none.
    pub(super) newest: u64,
    pub(super) offered: BTreeSet<u64>,
    /// The data that has served, if no kept state may have it.
    pub(super) served: Option<String>,
    /// Whether the newest state has a hash of its own folder.
    is_packed: bool,
    /// Whether the disk has damaged the newest state, and nobody has noticed yet.
    pub(super) is_rotten: bool,
    /// Whether a killed switch has the files that served, until the next start.
    pub(super) is_torn: bool,
    /// How many states the disk has damaged.
    pub(super) damages: usize,
    pub(super) program: Option<Running>,
    writes: usize,
}

#[derive(Clone, Debug)]
pub(super) struct Running {
    pub(super) data: String,
    has_executed: bool,
    is_confirmed: bool,
}

impl Expected {
    /// Returns the data of the state before this entry.
    pub(super) fn data_at(&self, entry: u64) -> &str {
        self.history.range(..=entry).next_back().map_or("", |(_entry, data)| data)
    }

    /// Returns the step for an action, and expects its result. Returns `None` if this member cannot
    /// take that action now.
    pub(super) fn plan(&mut self, member: Member, action: Action) -> Option<Step> {
        if self.is_rotten {
            return Some(self.find_damage());
        }
        let offers = member.role != Role::Sequencer;
        match action {
            Action::Start => Some(self.start()),
            Action::Confirm => self.confirm(),
            Action::Write => self.write(),
            Action::Switch => self.switch(),
            Action::Pack if offers && self.newest > 0 => Some(self.pack()),
            Action::FetchNewer => Some(self.fetch_newer(member)),
            Action::FetchLate => self.fetch_late(member),
            Action::Repair(choice) => self.repair(member, self.choose(choice)?),
            Action::Remove(choice) => Some(self.remove(self.choose(choice)?)),
            Action::EraseBefore(choice) => {
                let entry = self.choose(choice).unwrap_or(self.newest);
                self.offered.retain(|offered| *offered >= entry);
                Some(Step::EraseBefore(entry))
            }
            Action::Rot if self.is_packed && !self.data_at(self.newest).is_empty() => {
                self.is_rotten = true;
                self.damages += 1;
                Some(Step::Rot)
            }
            Action::TearSwitch => {
                self.program.take()?;
                self.is_torn = true;
                Some(Step::TearSwitch(self.newest + 2))
            }
            Action::Reopen => {
                self.program = None;
                Some(Step::Reopen)
            }
            Action::Pack | Action::Rot => None,
        }
    }

    fn choose(&self, choice: u8) -> Option<u64> {
        self.offered.iter().cycle().nth(choice.into()).copied()
    }

    fn new_data(&mut self) -> String {
        self.writes += 1;
        format!("row {}", self.writes)
    }

    fn start(&mut self) -> Step {
        let data = self.data_at(self.newest).to_owned();
        self.program = Some(Running { data, has_executed: false, is_confirmed: false });
        self.is_torn = false;
        Step::Start
    }

    /// Expects a new process, which has looked for damage and has started its program.
    pub(super) fn note_restart(&mut self) {
        self.find_damage();
        self.start();
    }

    fn confirm(&mut self) -> Option<Step> {
        let program = self.program.as_mut()?;
        program.is_confirmed = true;
        self.served = Some(program.data.clone());
        Some(Step::Confirm)
    }

    fn write(&mut self) -> Option<Step> {
        let data = self.new_data();
        let program = self.program.as_mut()?;
        program.data.clone_from(&data);
        program.has_executed = true;
        if program.is_confirmed {
            self.served = Some(data.clone());
        }
        Some(Step::Write(data))
    }

    fn switch(&mut self) -> Option<Step> {
        let Running { data, has_executed, is_confirmed } = self.program.take()?;
        if has_executed && is_confirmed {
            self.served = None;
        }
        self.keep(data);
        Some(Step::Switch { next: self.newest, has_executed })
    }

    /// Adds a newest state. No entry is used twice, because a log has one state for each.
    fn keep(&mut self, data: String) {
        let last = self.history.keys().next_back().copied().unwrap_or_default();
        self.newest = last + 2;
        self.history.insert(self.newest, data);
        self.is_packed = false;
        self.program = None;
    }

    fn pack(&mut self) -> Step {
        self.is_packed |= self.offered.insert(self.newest);
        Step::Pack
    }

    fn fetch_newer(&mut self, member: Member) -> Step {
        let data = self.new_data();
        self.keep(data);
        self.adopt(member, self.newest)
    }

    fn fetch_late(&mut self, member: Member) -> Option<Step> {
        let is_sequencer = member.role == Role::Sequencer;
        let entry = if is_sequencer { self.newest } else { self.newest.checked_sub(1)? };
        if self.data_at(entry).is_empty() {
            return None;
        }
        self.program = None;
        Some(self.adopt(member, entry))
    }

    fn adopt(&mut self, member: Member, entry: u64) -> Step {
        if member.role != Role::Sequencer {
            self.offered.insert(entry);
        }
        Step::Adopt(Store::state_of_peer(member, entry, self.data_at(entry)))
    }

    fn repair(&mut self, member: Member, entry: u64) -> Option<Step> {
        let data = self.new_data();
        self.history.retain(|kept, _data| *kept < entry);
        self.history.insert(entry, data.clone());
        self.offered.retain(|offered| *offered <= entry);
        self.newest = entry;
        self.is_packed = false;
        self.program = None;
        Some(Step::Replace(Store::state_of_peer(member, entry, &data)))
    }

    fn remove(&mut self, entry: u64) -> Step {
        self.offered.remove(&entry);
        self.is_packed &= entry != self.newest;
        Step::Remove(entry)
    }

    fn find_damage(&mut self) -> Step {
        self.is_rotten = false;
        self.is_packed = false;
        self.program = None;
        Step::SetDamageAside
    }

    /// Returns the offers that hold other data than the newest state, and so have other folders.
    pub(super) fn offers_of_other_data(&self) -> BTreeSet<u64> {
        let differs = |entry: &u64| self.data_at(*entry) != self.data_at(self.newest);
        self.offered.iter().copied().filter(differs).collect()
    }
}
