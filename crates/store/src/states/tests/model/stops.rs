//! Kills each step before each of its changes to a file. After a new start, the member must have
//! what it had before that step, or what the step should leave.

use super::{
    MEMBERS, Model, draw_actions,
    expected::{
        Action::{self, *},
        Expected,
    },
    store::{Member, Step, Store, data_in},
};
use crate::states::{
    bug::{StateBug, seed},
    tests::killing::{Ended, each_without_syncs, kill_after, run_as_child, without_syncs},
};
use borsh::{BorshDeserialize, BorshSerialize};
use std::path::Path;

/// The test that takes a step in another process.
const CHILD_TEST: &str = "states::tests::model::stops::a_child_takes_its_step";

/// Each story has its preparation, and the actions that are killed.
struct Story {
    before: &'static [Action],
    killed: &'static [Action],
}

const CHECKPOINT: &[Action] = &[Start, Confirm, Write, Switch, Pack];

const TWO_CHECKPOINTS: &[Action] =
    &[Start, Confirm, Write, Switch, Pack, Start, Confirm, Write, Switch, Pack];

const FIRST_CHECKPOINT: Story = Story { before: &[], killed: CHECKPOINT };

const LATER_CHECKPOINT: Story = Story { before: CHECKPOINT, killed: CHECKPOINT };

const RESTART: Story = Story {
    before: &[Start, Confirm, Write, Switch, Pack, Start, Confirm, Write],
    killed: &[Reopen, Start, Confirm, Start, Switch],
};

/// The program executes nothing, so the switch reuses the folder of its start.
const UNUSED: Story =
    Story { before: &[Start, Write, Switch, Pack, Start], killed: &[Switch, Pack, Remove(0)] };

const RECOVERY: Story = Story {
    before: &[Start, Write, Switch, Start, Confirm, Write, TearSwitch],
    killed: &[Reopen, Start],
};

const SPARE: Story =
    Story { before: TWO_CHECKPOINTS, killed: &[Remove(0), Start, Confirm, EraseBefore(0)] };

const FETCH: Story =
    Story { before: CHECKPOINT, killed: &[FetchNewer, FetchLate, EraseBefore(2), Reopen] };

const REPAIR: Story = Story { before: TWO_CHECKPOINTS, killed: &[Repair(0)] };

const DAMAGE: Story = Story {
    before: &[Start, Write, Switch, FetchNewer, Start, Write, Switch, Pack],
    killed: &[Rot, Start],
};

const STORIES: [Story; 8] =
    [FIRST_CHECKPOINT, LATER_CHECKPOINT, RESTART, RECOVERY, SPARE, FETCH, REPAIR, DAMAGE];

#[derive(BorshDeserialize, BorshSerialize)]
struct Job {
    member: Member,
    folder: String,
    step: Step,
    bug: Option<StateBug>,
}

#[test]
#[ignore = "other tests run this in a process that they kill"]
fn a_child_takes_its_step() {
    run_as_child(|job| {
        let Job { member, folder, step, bug } = borsh::from_slice(job).unwrap();
        seed(bug);
        Store::open(member, Path::new(&folder)).apply(&step);
    });
}

impl Model {
    /// Takes an action in another process, and kills that after this many changes. Returns `None`
    /// if there is nothing to kill.
    fn stop(&mut self, action: Action, changes: usize, bug: Option<StateBug>) -> Option<Ended> {
        let before = self.expected.clone();
        let step = self.expected.plan(self.member, action)?;
        if matches!(step, Step::Write(_) | Step::Rot | Step::TearSwitch(_)) {
            return None;
        }
        let folder = self.folder.path().to_str().unwrap().to_owned();
        let job = Job { member: self.member, folder, step: step.clone(), bug };
        let ended = kill_after(changes, CHILD_TEST, &borsh::to_vec(&job).unwrap()).unwrap();
        for step in [Step::Reopen, Step::SetDamageAside, Step::Start] {
            self.store.apply(&step);
        }
        if ended == Ended::Completed && !matches!(step, Step::SetDamageAside) {
            self.expected.note_restart();
        } else {
            self.accept_either_result(before, &step);
        }
        self.compare();
        Some(ended)
    }

    /// Expects what the files show, if the step may have left that when it was killed.
    fn accept_either_result(&mut self, before: Expected, step: &Step) {
        let after = std::mem::take(&mut self.expected);
        let kept = self.store.states.newest().and_then(|(_manifest, folder)| data_in(&folder));
        let has_happened = self.newest() == after.newest
            && kept.unwrap_or_default() == after.data_at(after.newest);
        let mut needed = &before.offered & &after.offered;
        if matches!(step, Step::Replace(_)) {
            // The offers before and after it have the same entry, but are of different states.
            needed.pop_last();
        }
        let allowed = &before.offered | &after.offered;
        let previous = data_in(&self.store.plan.home.join("previous"));
        let is_unconfirmed = matches!(step, Step::Confirm) && previous != after.served;
        self.expected = if has_happened && !is_unconfirmed { after } else { before };
        match step {
            Step::SetDamageAside => self.accept_going_back(&self.expected.offers_of_other_data()),
            Step::Replace(_) if !has_happened => self.accept_going_back(&needed),
            _ => {
                let offered = self.offered();
                assert!(needed.is_subset(&offered), "offers stay: {needed:?}, {offered:?}");
                assert!(offered.is_subset(&allowed));
                self.expected.offered = offered;
            }
        }
        self.expected.note_restart();
    }
}

/// Kills each action after `before` at each of its changes. Returns the number of stops.
fn stop_everywhere(
    member: Member,
    Story { before, killed }: &Story,
    bug: Option<StateBug>,
) -> usize {
    let mut done = before.to_vec();
    let mut stops = 0;
    for action in *killed {
        stops += stop_action(member, &done, *action, bug);
        done.push(*action);
    }
    stops
}

/// Each stop gets new files, because copies would have other stamps.
fn stop_action(member: Member, done: &[Action], action: Action, bug: Option<StateBug>) -> usize {
    let is_killed = |changes: &usize| {
        println!("{member:?}: {done:?}, and {action:?} with {changes} changes");
        let mut model = Model::new(member);
        for earlier in done {
            model.take(*earlier);
        }
        let Some(ended) = model.stop(action, *changes, bug) else { return false };
        model.check_that_all_else_can_be_erased();
        ended == Ended::Killed
    };
    (0..).take_while(is_killed).count()
}

fn can_trace() -> bool {
    let member = MEMBERS[0];
    let model = Model::new(member);
    let folder = model.folder.path().to_str().unwrap().to_owned();
    let job = borsh::to_vec(&Job { member, folder, step: Step::Reopen, bug: None }).unwrap();
    let traced = kill_after(0, CHILD_TEST, &job);
    if let Err(error) = traced {
        quorate_testing::skip_for_mechanism(true, format!("no child can be traced: {error}"));
    }
    traced.is_ok()
}

#[test]
#[ignore = "long"]
fn a_member_survives_a_kill_before_every_change_of_a_file_long() {
    if !can_trace() {
        return;
    }
    let [replica, sequencer, layer_replica, ..] = MEMBERS;
    let mut cases = Vec::from(STORIES.map(|story| (replica, story)));
    cases.extend([(sequencer, LATER_CHECKPOINT), (sequencer, FETCH), (layer_replica, UNUSED)]);
    let stops = each_without_syncs(&cases, |(member, story)| stop_everywhere(*member, story, None));
    let stops: usize = stops.into_iter().sum();
    println!("{stops} stops");
    assert!(stops >= 500, "only {stops} stops");
}

#[test]
#[ignore = "slow"]
fn every_kind_of_member_survives_kills_after_random_steps_slow() {
    if !can_trace() {
        return;
    }
    let stop_seed = |seed: u8| -> usize {
        let member = MEMBERS[usize::from(seed) % MEMBERS.len()];
        let actions = draw_actions(seed, 8);
        let last = actions.len().saturating_sub(4)..actions.len();
        last.map(|number| stop_action(member, &actions[..number], actions[number], None)).sum()
    };
    let stops: usize = without_syncs(|| (0..20).map(stop_seed).sum()).unwrap();
    println!("{stops} stops");
}

#[test]
fn each_seeded_bug_breaks_its_invariant_at_some_stop() {
    if !can_trace() {
        return;
    }
    for (bug, story, invariant) in [
        (StateBug::NoteBeforeFiles, FIRST_CHECKPOINT, "the newest state is the one that was kept"),
        (StateBug::HashForgottenFirst, DAMAGE, "a state with a note is whole"),
        (StateBug::MarkBeforeMove, RESTART, "files that served stay"),
    ] {
        let failure = without_syncs(|| stop_everywhere(MEMBERS[0], &story, Some(bug))).unwrap_err();
        let message = failure.downcast::<String>().unwrap();
        assert!(message.contains(invariant), "{bug:?}: {message}");
    }
}
