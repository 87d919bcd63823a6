//! Explores every path through a few views for one slot, with the production rules of [`history`].
//!
//! r0 and r1 are correct. r2 is Byzantine and has two counters. It makes every new-view message,
//! chooses which replicas acknowledge, enter and vote, and sends view-change messages with either
//! counter from any established view. The model omits signatures, restarts of correct replicas, and
//! replicas in different views.

use super::*;
use borsh::BorshSerialize;
use history::HistoryRules;

const FIRST: u64 = 3;
const COMMANDS: [Digest; 2] = [Digest([1; 32]), Digest([2; 32])];

#[derive(BorshSerialize, Clone)]
struct Correct {
    base: Arc<Established>,
    vote: Option<Digest>,
    pending_keys: Vec<KeyAnnouncement>,
}

#[derive(BorshSerialize, Clone)]
struct State {
    correct: [Correct; 2],
    established: Vec<Arc<Established>>,
    /// The last vote of each of r2's counters.
    votes: [Option<(View, Digest)>; 2],
    committed: Option<Digest>,
}

/// Whether a correct replica with this base keeps an announcement that it acknowledges.
type Keeps = fn(&ViewSummary, &KeyAnnouncement) -> bool;

fn rules() -> HistoryRules {
    let committee = Committee::new(3, FaultModel::Hybrid).unwrap();
    static FIRST_DIGEST: std::sync::LazyLock<Digest> =
        std::sync::LazyLock::new(|| epoch_base(2).summary.digest());
    HistoryRules {
        instance: 0,
        committee,
        window: 8,
        noop: Digest([0; 32]),
        first: Some(*FIRST_DIGEST),
    }
}

/// The beginning of a later epoch, with one of r2's counters.
fn epoch_base(counter: u8) -> Established {
    history::first_base(&[0, 1, counter].map(|it| Some(key(it))))
}

/// Counters 2 and 3 are both r2's.
fn key(counter: u8) -> PublicKey {
    PublicKey([counter; 32])
}

fn ballot(signer: ReplicaId) -> Ballot {
    Ballot { signer, signature: Signature([1; 64]) }
}

fn establish(summary: ViewSummary) -> Arc<Established> {
    let acks = rules().committee.replicas().map(ballot).collect();
    Arc::new(Established { summary, certificate: None, acks })
}

/// A view-change message from a counter that last voted in `last`.
fn view_change(
    counter: u8,
    view: View,
    output: &Correct,
    last: Option<View>,
) -> Arc<HybsterViewChange> {
    let entered = output.base.summary.view;
    let voted = last.map(|view| CounterValue { view, slot: Slot(1) });
    let from = voted.unwrap_or_default().max(CounterValue::start_of(entered));
    let entry = |digest| Prepared {
        header: Header { view: entered, slot: Slot(1), digest },
        proposal: ballot(rules().committee.primary(entered)),
        prepares: Vec::new(),
    };
    Arc::new(HybsterViewChange {
        view,
        stable: Slot(0),
        certificate: None,
        entries: output.vote.map(entry).into_iter().collect(),
        key: key(counter),
        endorsement: None,
        base: Some(Arc::clone(&output.base)),
        moves: vec![CounterMove { from, to: view, signature: UNSIGNED }],
        pending_keys: output.pending_keys.clone(),
        signer: ReplicaId(counter.min(2).into()),
        signature: UNSIGNED,
    })
}

impl State {
    /// The correct replicas' messages first, and then every set that includes one from r2.
    fn new_views(&self, view: View) -> Vec<Vec<Arc<HybsterViewChange>>> {
        let [a, b] = [0, 1].map(|counter| {
            let it = &self.correct[usize::from(counter)];
            view_change(counter, view, it, it.vote.map(|_| it.base.summary.view))
        });
        let mut all = vec![vec![a.clone(), b.clone()]];
        for (base, (counter, last)) in
            self.established.iter().flat_map(|it| (2..).zip(self.votes).map(move |by| (it, by)))
        {
            let truth = last.filter(|it| it.0 == base.summary.view).map(|it| it.1);
            for vote in BTreeSet::from([None, truth]) {
                let output = Correct { base: Arc::clone(base), vote, pending_keys: Vec::new() };
                let z = view_change(counter, view, &output, last.map(|it| it.0));
                let sets = [vec![&a, &z], vec![&b, &z], vec![&a, &b, &z]];
                all.extend(sets.map(|set| set.into_iter().cloned().collect()));
            }
        }
        all
    }

    fn after(&self, view: View, keeps: Keeps) -> Result<Vec<Self>, &'static str> {
        let mut next = Vec::new();
        let mut seen = BTreeSet::new();
        for (at, view_changes) in self.new_views(view).into_iter().enumerate() {
            let signer = rules().committee.primary(view);
            let new_view = HybsterNewView { view, view_changes, signer, signature: UNSIGNED };
            let Some(history::CheckedNewView { summary, .. }) = rules().check_new_view(&new_view)
            else {
                if at == 0 {
                    return Err("the correct replicas cannot open a view");
                }
                continue;
            };
            if self.committed.is_some_and(|it| summary.implied != [it]) {
                return Err("a commit is lost");
            }
            if !seen.insert(summary.to_wire()) {
                continue;
            }
            let mut state = self.clone();
            let announcing = if summary.all { 2 } else { 0 };
            for replica in 0..announcing {
                let Correct { base, pending_keys, .. } = &mut state.correct[replica];
                let output =
                    new_view.view_changes.iter().map(|view_change| view_change.announcement());
                let output = output.map(|it| KeyAnnouncement { digest: Digest([0; 32]), ..it });
                output
                    .filter(|it| keeps(&base.summary, it))
                    .for_each(|it| it.insert_into(pending_keys));
                // The view is not established, because an acknowledgement is missing.
                next.push(state.clone());
            }
            state.enter(&establish(summary), &mut next);
        }
        Ok(next)
    }

    /// Each correct replica stays outside (0), enters (1), or votes (2). r2 votes or does not.
    fn enter(mut self, base: &Arc<Established>, next: &mut Vec<Self>) {
        self.established.push(Arc::clone(base));
        let summary = &base.summary;
        let counter = (2..4).position(|it| summary.key(ReplicaId(2)) == Some(key(it)));
        let commands = if summary.implied.is_empty() { &COMMANDS[..] } else { &summary.implied };
        for (digest, choice) in commands.iter().flat_map(|it| (0..18).map(move |at| (*it, at))) {
            let mut state = self.clone();
            let mut votes = 0;
            for (replica, does) in state.correct.iter_mut().zip([choice % 3, choice / 3 % 3]) {
                let vote = (does == 2).then_some(digest);
                votes += usize::from(vote.is_some());
                if does > 0 {
                    *replica = Correct { base: Arc::clone(base), vote, pending_keys: Vec::new() };
                }
            }
            if let Some(counter) = counter
                && choice >= 9
            {
                state.votes[counter] = Some((summary.view, digest));
                votes += 1;
            }
            state.committed = state.committed.or((votes >= 2).then_some(digest));
            next.push(state);
        }
    }
}

/// Returns the number of states before each view change, or the violated property.
fn explore(changes: u64, keeps: Keeps) -> Result<usize, &'static str> {
    let view = View(FIRST);
    let keys = (0..3).map(|it| Some(key(it))).collect();
    let stable = Slot(0);
    let implied = Vec::new();
    let base = establish(ViewSummary { view, stable, implied, keys, since: view, all: true });
    explore_from(&base, changes, keeps)
}

fn explore_from(
    base: &Arc<Established>,
    changes: u64,
    keeps: Keeps,
) -> Result<usize, &'static str> {
    let correct =
        [(); 2].map(|()| Correct { base: base.clone(), vote: None, pending_keys: Vec::new() });
    let mut states = Vec::new();
    let mut count = 0;
    State { correct, established: Vec::new(), votes: [None; 2], committed: None }
        .enter(base, &mut states);
    for change in 1..=changes {
        count += states.len();
        let mut next = BTreeMap::new();
        for state in &states {
            let after = state.after(View(base.summary.view.0 + change), keeps)?;
            if change >= changes {
                continue;
            }
            let after = after.into_iter();
            next.extend(after.map(|it| (quorate_proof::sha256(&borsh::to_vec(&it).unwrap()), it)));
        }
        states = next.into_values().collect();
    }
    Ok(count)
}

#[test]
fn two_counters_lose_no_commit_and_stop_nobody() {
    assert!(explore(3, |_, _| true).unwrap() > 1_000);
}

#[test]
#[ignore = "takes a minute; run it when the rules change"]
fn two_counters_lose_no_commit_in_a_deep_search() {
    assert!(explore(4, |_, _| true).unwrap() > 100_000);
}

#[test]
fn without_pending_keys_the_old_counter_denies_the_new_ones_vote() {
    assert_eq!(explore(2, |_, _| false), Err("a commit is lost"));
}

#[test]
fn a_return_to_a_known_key_must_be_kept_as_pending_too() {
    let new_keys_alone: Keeps = |base, it| base.key(it.signer) != Some(it.key);
    assert_eq!(explore(3, new_keys_alone), Err("a commit is lost"));
}

#[test]
fn a_later_epoch_begins_only_with_the_named_counter() {
    assert!(rules().is_established(&epoch_base(2)) && !rules().is_established(&epoch_base(3)));
    assert!(explore_from(&epoch_base(2).into(), 3, |_, _| true).unwrap() > 1_000);
}
