//! Runs a C program that checks the tracer's answers from inside.

use crate::site::Site;
use quorate_host::program::{Mechanism, Preamble, Program, ProgramPlan};
use std::{fs, process::Command};

fn output(site: &Site, mechanisms: &[Mechanism]) -> Vec<String> {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/programs/calls.c");
    let compiled =
        Command::new("cc").args(["-pthread", source, "-o"]).arg(site.path("shop/calls")).status();
    assert!(compiled.unwrap().success());
    let rules = Preamble::NEWEST.with(mechanisms.iter().copied().collect(), Vec::new());
    let command = rules.join("exec ./calls >../tmp/out");
    let mut program = Program::new(ProgramPlan { command, ..site.plan() });
    let ended = crate::block_on(program.restart()).unwrap_err().to_string();
    assert!(ended.contains("exit status: 0"), "{ended}");
    fs::read_to_string(site.path("data/program/tmp/out")).unwrap().lines().map(Into::into).collect()
}

pub(crate) fn traced_instances_get_equal_clocks_randomness_ports_and_files_and_all_signals() {
    for mechanisms in [&[Mechanism::Trace][..], &Mechanism::DEFAULT] {
        if let Err(missing) = mechanisms.iter().try_for_each(|it| it.check()) {
            return println!("skipped: {missing}");
        }
        let site = Site::with_common_secret();
        let lines = output(&site, mechanisms);
        let file = "file 3040970792553808 1763658123 456000000 . .. a calls m shop.py z";
        assert_eq!(
            [&lines[0], &lines[2], &lines[3]],
            ["time 1763658123456", "port 40000 40000", file]
        );
        assert_eq!(
            lines[4] == "place localhost /quorate/work 2",
            mechanisms.len() == 2,
            "{lines:?}"
        );
        assert_eq!(lines[..4], output(&site.sibling_replica(), mechanisms)[..4]);
        assert_ne!(lines[1], output(&Site::with_common_secret(), mechanisms)[1]);
    }
    let all = [Mechanism::Trace, Mechanism::Namespaces, Mechanism::FixedAddresses];
    if Mechanism::FixedAddresses.check().is_ok() {
        let site = Site::with_common_secret();
        assert_eq!(output(&site, &all), output(&site.sibling_replica(), &all));
    }
}
