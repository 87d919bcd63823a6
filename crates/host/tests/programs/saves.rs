//! Programs that fail while they save.

use crate::{
    block_on,
    sequencer::Sequencer,
    site::{Site, command},
    traced::rules_with,
};
use quorate_host::{
    InstanceProblem, ReplayProgram,
    program::{ProgramPlan, Saving},
};
use quorate_types::{Digest, Index, UnixMillis};
use quorate_version::{Mechanism, Profile};
use std::fs;

/// A second server, which exits on SIGTERM with the code in the file `code`.
const STORE: &str = "trap 'echo cannot save; exit $(cat code)' TERM; : >$TMPDIR/up
    while :; do sleep 0.05; done";

fn with_store(site: &Site) -> String {
    fs::write(site.path("shop/store.sh"), STORE).unwrap();
    format!("sh store.sh & until [ -e $TMPDIR/up ]; do sleep 0.05; done; {}", command("one"))
}

/// Takes one checkpoint for each exit code of the store.
fn checkpoints(site: &Site, plan: ProgramPlan, codes: &[u8]) -> Vec<Result<(), InstanceProblem>> {
    let mut program = ReplayProgram::new(plan).unwrap();
    let mut results = Vec::new();
    for (code, next) in codes.iter().zip(9..) {
        results.push(block_on(async {
            program.restart().await.unwrap();
            program.process().unwrap().begin_request(UnixMillis(5), Digest::ZERO).await;
            fs::write(site.path("data/program/work/code"), code.to_string()).unwrap();
            program.checkpoint(Index(next), UnixMillis(5), None).await
        }));
    }
    results
}

fn are_kept(rules: &Profile, codes: &[u8], is_named: bool) -> Vec<bool> {
    let site = Site::with_common_secret();
    let command = rules.join(&with_store(&site));
    let keep_killed = is_named.then(|| site.add(&command).to_string());
    let saving = Saving { keep_killed, ..Saving::default() };
    let results = checkpoints(
        &site,
        ProgramPlan { version: site.version(command), saving, ..site.plan() },
        codes,
    );
    for InstanceProblem { code, reason } in
        results.iter().filter_map(|result| result.as_ref().err())
    {
        assert_eq!(*code, "program-not-saved");
        assert!(reason.contains("cannot save") && reason.contains("exit status: 3"), "{reason}");
    }
    results.iter().map(Result::is_ok).collect()
}

pub(crate) fn a_failed_save_is_no_checkpoint_unless_an_older_program_always_fails() {
    for rules in [Some(Profile::NEWEST), rules_with(&Mechanism::DEFAULT)].into_iter().flatten() {
        assert_eq!(are_kept(&rules, &[3, 0, 143], false), [false, true, true]);
        assert_eq!(are_kept(&rules, &[3], true), [true]);
        let older = Profile { edition: 2, ..rules };
        assert_eq!(are_kept(&older, &[3, 0, 3], false), [true, true, false]);
    }
}

pub(crate) fn zombies_and_workers_that_their_parent_reaps_do_not_fail_a_save() {
    let site = Site::with_common_secret();
    let parent = "sh -c \"trap 'exit 3' TERM; : >$TMPDIR/up; while :; do sleep 0.05; done\" &
        trap 'kill $!; wait; exit 0' TERM; wait";
    fs::write(site.path("shop/parent.sh"), parent).unwrap();
    // Python becomes the parent of `false`, and never reaps it.
    let line = format!(
        "sh parent.sh & until [ -e $TMPDIR/up ]; do sleep 0.05; done; false & exec {}",
        command("one")
    );
    let plan = ProgramPlan { version: site.version(Profile::NEWEST.join(&line)), ..site.plan() };
    assert_eq!(checkpoints(&site, plan, &[0]), [Ok(())]);
}

pub(crate) fn a_sequencer_keeps_no_files_of_a_failed_save_at_a_deployment() {
    let sequencer = Sequencer::start(Site::with_common_secret().sibling_sequencer(), None);
    let site = &sequencer.site;
    let failing = site.add(&Profile::NEWEST.join(&with_store(site)));
    sequencer.restart();
    sequencer.switch(1, UnixMillis(5_000), Some(failing));
    for (code, kept) in [("3", 1), ("0", 2)] {
        assert_eq!(sequencer.restart(), (1, None));
        sequencer.call("/");
        fs::write(site.path("data/program/work/code"), code).unwrap();
        sequencer.switch(2, UnixMillis(6_000), Some(site.add(&command("two"))));
        assert_eq!(sequencer.restart(), (kept, None));
    }
}
