//! The clock file gives the tracer's times, without its stops.

use crate::{
    site::{GENESIS, Site},
    tokens::ask,
    traced::{compile, rules_with},
};
use quorate_host::program::{Mechanism, Program, ProgramPlan};
use quorate_types::Digest;

/// Sends these requests to `clocks.c`. Returns the hash and the number of waits for each.
fn run(mechanisms: &[Mechanism], requests: &[u8]) -> Option<(Vec<String>, Vec<u32>)> {
    let (site, command) =
        (Site::with_common_secret(), rules_with(mechanisms)?.join("exec ./clocks"));
    compile(&site, "clocks");
    let mut program = Program::new(ProgramPlan { command, ..site.plan() });
    Some(crate::block_on(async {
        let (endpoint, mut results) = (program.restart().await.unwrap(), Vec::new());
        for request in requests {
            match request {
                b'r' => program.begin_reads(GENESIS, Digest::ZERO).await,
                _ => program.begin_request(GENESIS, Digest::ZERO).await,
            }
            let response = ask(&endpoint, *request);
            let (hash, waits) = response.split_once(' ').unwrap();
            results.push((hash.to_owned(), waits.parse::<u32>().unwrap()));
            if *request == b's' {
                program.end_request().await;
            }
        }
        results.into_iter().unzip()
    }))
}

pub(crate) fn the_clock_file_gives_the_tracers_times_without_its_stops() {
    let requests = b"prstecopnd.";
    let without = [Mechanism::Trace, Mechanism::Namespaces, Mechanism::FixedAddresses];
    let Some((expected, stops)) = run(&without, requests) else { return };
    let (hashes, waits) = run(&Mechanism::DEFAULT, requests).unwrap();
    assert_eq!(hashes, expected);
    assert!(stops[0] > 5_000 && waits[0] < 100 && waits[7] < 100, "{stops:?} {waits:?}");
}

pub(crate) fn scribbling_over_the_clock_file_changes_only_the_programs_own_time() {
    let Some((expected, _)) = run(&[Mechanism::Trace], b"...") else { return };
    let (hashes, _) = run(&[Mechanism::Trace], b".x.").unwrap();
    assert_eq!([0, 1, 2].map(|at| hashes[at] == expected[at]), [true, false, true]);
}
