//! Processes that their machine kills, and processes that their program kills.

use crate::{block_on, site::Site, traced::rules_with};
use quorate_host::program::{Program, ProgramPlan};
use quorate_sandbox::parent_of;
use quorate_version::{Mechanism, Profile};
use rustix::process::{Pid, Signal, getpid, kill_process};
use std::fs;

/// Kills the descendant of this process that has named itself `victim`.
pub(crate) fn kill_victim() {
    let entries = fs::read_dir("/proc").unwrap().flatten();
    let mut ids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let is_victim = |id: &i32| {
        let mut ancestors = std::iter::successors(Some(*id), |id| parent_of(*id));
        fs::read(format!("/proc/{id}/comm")).is_ok_and(|name| name == b"victim\n")
            && ancestors.any(|ancestor| ancestor == getpid().as_raw_pid())
    };
    kill_process(Pid::from_raw(ids.find(is_victim).unwrap()).unwrap(), Signal::KILL).unwrap();
}

/// Returns whether the program could notice a death, or was ended by it.
fn notices(rules: &Profile, death: &str, is_live: bool) -> bool {
    let site = Site::with_common_secret();
    fs::write(site.path("shop/deaths.py"), include_str!("deaths.py")).unwrap();
    let command = rules.join(&format!("python3 deaths.py {{port}} {death}"));
    let mut program = Program::new(ProgramPlan { version: site.version(command), ..site.plan() });
    let ended = block_on(async {
        if let Err(ended) = program.restart().await {
            assert_eq!(death, "bus", "{ended}");
            return ended;
        }
        program.set_live(is_live).await;
        if death == "kill" {
            kill_victim();
        }
        program.wait().await
    });
    let ended = ended.to_string();
    let has_noticed = ended.contains("noticed");
    assert_ne!(
        has_noticed,
        ended.contains("the machine ended the process \"victim\"") || ended.contains("signal 7"),
        "{ended}"
    );
    has_noticed
}

pub(crate) fn a_process_that_the_machine_kills_ends_the_program_before_it_notices() {
    for mechanisms in [&[Mechanism::Trace][..], &Mechanism::DEFAULT] {
        let Some(newest) = rules_with(mechanisms) else { return };
        assert!(!notices(&newest, "kill", false) && !notices(&newest, "bus", false));
        let older = Profile { edition: 2, ..newest };
        assert!(!notices(&older, "kill", true));
        assert!(notices(&older, "kill", false) && notices(&older, "bus", true));
    }
}
