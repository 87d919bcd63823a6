//! Kept states on a chain with a layer 2, at replicas and at sequencers.

use super::*;
use quorate_replica::checkpoints::PackedState;

fn layer(position: u64) -> KeptLayer {
    KeptLayer { position: Position(position), state: format!("layer at {position}").into() }
}

impl Fixture {
    /// Starts the program and keeps a state. The program writes `data` if it gets a call.
    fn keep(&self, next: u64, layer: KeptLayer, data: Option<&str>) {
        let (start, _) = self.start();
        data.iter().for_each(|data| self.program_writes("data", data));
        let state = NextState { layer: Some(layer), ..at(next, start.version) };
        self.states.switch(&self.plan.home, &start, data.is_some(), &state).unwrap();
    }

    fn packed(&self) -> (PackedState, Vec<u8>) {
        self.states.pack_newest().unwrap();
        let state = *self.states.offered().last().unwrap();
        (state, self.states.read_part(&state, 0, state.bytes).unwrap())
    }

    /// Returns the names in the store, except for the versions and the spare.
    fn leftovers(&self) -> Vec<String> {
        let is_version = |name: &str| name.len() == 64 || ["first", "spare"].contains(&name);
        let mut names: Vec<_> = self.states.store.names().filter(|it| !is_version(it)).collect();
        names.sort();
        names
    }

    fn adopt(&self, (state, bytes): &(PackedState, Vec<u8>)) -> Option<(Index, KeptLayer)> {
        self.states.write_fetched_part(0, bytes).unwrap();
        self.states.adopt_by_position(state).unwrap()
    }
}

fn program() -> Fixture {
    let fixture = Fixture::new(&[("app", "one")]);
    fixture.states.open().unwrap();
    fixture
}

#[test]
fn the_manifest_commits_the_layer_also_in_a_reused_folder() {
    let replica = program();
    replica.keep(5, layer(10), Some("tea"));
    let before = replica.packed();
    // The next switch wrote its layer, and was killed before its manifest.
    let folder = replica.states.path().join("kept-5");
    layer(20).write(&folder, Index(9)).unwrap();
    let (start, _) = replica.start();
    assert_eq!((start.next, start.read_layer().unwrap()), (Index(5), Some(layer(10))));
    fs::remove_file(replica.states.path().join(format!("state-5-{}.index", before.0.digest)))
        .unwrap();
    assert_eq!(replica.packed(), before, "a leftover is not packed");
    replica.keep(9, layer(20), None);
    let (start, _) = replica.start();
    assert_eq!((start.read_layer().unwrap(), &*start.seed()), (Some(layer(20)), "position 20"));
    assert_eq!(replica.work(), owned(&[("app", "one"), ("data", "tea")]));
    assert_eq!(replica.states.read_part(&before.0, 0, u64::MAX).unwrap(), before.1);
    replica.states.remove_state(&before.0).unwrap();
    assert_eq!(fs::read_dir(folder.join("layer")).unwrap().count(), 2);
}

#[test]
fn replicas_pack_equal_bytes_whether_they_executed_or_fetched_the_previous_state() {
    let one = program();
    let other = program();
    let fetcher = program();
    for replica in [&one, &other] {
        replica.keep(5, layer(10), Some("tea"));
    }
    let (state, bytes) = one.packed();
    assert_eq!(other.packed().1, bytes);
    fetcher.states.write_fetched_part(0, &bytes).unwrap();
    assert!(fetcher.states.adopt_fetched(&state).unwrap());
    assert_eq!(fetcher.start().0.read_layer().unwrap(), Some(layer(10)));
    for replica in [&one, &fetcher] {
        replica.keep(9, layer(20), None);
    }
    assert_eq!(one.packed(), fetcher.packed());
    other.keep(9, KeptLayer { state: b"another".into(), ..layer(20) }, None);
    assert_ne!(one.packed().0.digest, other.packed().0.digest);
}

#[test]
fn a_sequencer_keeps_a_fetched_state_under_its_position_unless_it_has_a_newer_one() {
    let replica = program();
    let sequencer = program();
    replica.keep(5, layer(20), Some("tea"));
    let fetched = replica.packed();
    sequencer.keep(10, KeptLayer::at(Position(10)), Some("water"));
    let forged = (PackedState { digest: Digest([0; 32]), ..fetched.0 }, fetched.1.clone());
    assert_eq!(sequencer.adopt(&forged), None);
    assert_eq!(sequencer.leftovers(), ["kept-10"]);
    assert_eq!(sequencer.adopt(&fetched), Some((Index(5), layer(20))));
    assert_eq!(sequencer.leftovers(), ["kept-20"]);
    let (start, _) = sequencer.start();
    assert_eq!((start.seed(), start.time), (replica.start().0.seed(), Some(TIME)));
    assert_eq!(sequencer.work(), replica.work());
    sequencer.keep(30, KeptLayer::at(Position(30)), Some("coffee"));
    assert_eq!(sequencer.adopt(&fetched), Some((Index(5), layer(20))));
    assert_eq!(sequencer.leftovers(), ["kept-30"]);
    assert_eq!(sequencer.states.kept_position(), Position(30));
}

#[test]
fn a_fetched_state_replaces_a_sequencers_own_at_the_same_position() {
    let replica = program();
    replica.keep(5, layer(20), Some("tea"));
    replica.start();
    // The second sequencer's last switch reuses the folder of the one before.
    for (first, second) in [(None, Some("water")), (Some("water"), None)] {
        let sequencer = program();
        sequencer.keep(10, KeptLayer::at(Position(10)), first);
        sequencer.keep(20, KeptLayer::at(Position(20)), second);
        assert_eq!(sequencer.adopt(&replica.packed()), Some((Index(5), layer(20))));
        sequencer.start();
        assert_eq!((sequencer.work(), sequencer.leftovers().len()), (replica.work(), 1));
    }
}

#[test]
fn a_sequencer_refuses_the_state_of_a_chain_without_a_layer_2() {
    let folder = tempfile::tempdir().unwrap();
    let sequencer = program();
    let base = KeptStates::kept_for_test(&folder.path().join("program"), 9, "tea");
    let state = base.offered()[0];
    let bytes = base.read_part(&state, 0, state.bytes).unwrap();
    sequencer.states.write_fetched_part(0, &bytes).unwrap();
    let error = sequencer.states.adopt_by_position(&state).unwrap_err();
    assert!(error.to_string().contains("without a layer 2"), "{error}");
    assert_eq!(sequencer.leftovers(), [""; 0]);
}

#[test]
fn a_killed_sequencer_finds_the_last_committed_state_and_nothing_else() {
    let sequencer = program();
    sequencer.keep(10, KeptLayer::at(Position(10)), Some("water"));
    let path = |name: &str| sequencer.states.path().join(name);
    copy_all(&path("kept-10"), &sequencer.folder.path().join("older")).unwrap();
    sequencer.keep(20, KeptLayer::at(Position(20)), Some("tea"));
    // One kill came before the older state was removed, and one before a manifest was written.
    fs::rename(sequencer.folder.path().join("older"), path("kept-10")).unwrap();
    KeptLayer::at(Position(30)).write(&path("kept-30"), Index(30)).unwrap();
    // Another came during an adoption, before the folder got its name.
    sequencer.states.write_fetched_part(0, b"quorate-instance").unwrap();
    copy_all(&path("kept-20"), &path("unfinished-kept")).unwrap();
    assert_eq!(sequencer.states.kept_position(), Position(20));
    sequencer.states.open().unwrap();
    assert_eq!(sequencer.leftovers(), ["kept-20"]);
    assert_eq!(sequencer.start().0.seed(), "position 20");
    assert_eq!(sequencer.work(), owned(&[("app", "one"), ("data", "tea")]));
}
