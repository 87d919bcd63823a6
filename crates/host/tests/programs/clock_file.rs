//! The clock file gives the tracer's times, without its stops.

use crate::{
    site::{GENESIS, Site},
    tokens::ask,
    traced::{self, compile, rules_with},
};
use quorate_host::program::{Program, ProgramPlan};
use quorate_types::Digest;
use quorate_version::{Mechanism, Profile};

/// Sends these requests to `clocks.c`. Returns the hash and the number of waits for each.
fn run(edition: u8, mechanisms: &[Mechanism], requests: &[u8]) -> Option<(Vec<String>, Vec<u32>)> {
    let site = Site::with_common_secret();
    let command = Profile { edition, ..rules_with(mechanisms)? }.join("exec ./clocks");
    compile(&site, "clocks");
    let mut program = Program::new(ProgramPlan { version: site.version(command), ..site.plan() });
    Some(crate::block_on(async {
        let endpoint = program.restart().await.unwrap();
        let mut results = Vec::new();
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

pub(crate) fn the_clock_file_gives_the_tracers_times_without_its_stops_long() {
    let requests = b"prstecopnd.";
    let without = [Mechanism::Trace, Mechanism::Namespaces, Mechanism::FixedAddresses];
    // From edition 4 on, the tracer follows a thread for 32 of each 544 reads.
    for (edition, waits_max) in [(3, 100), (4, 700)] {
        let Some((expected, stops)) = run(edition, &without, requests) else { return };
        let (hashes, waits) = run(edition, &Mechanism::DEFAULT, requests).unwrap();
        assert_eq!(hashes, expected);
        assert!(stops[0] > 5_000 && waits[0].max(waits[7]) < waits_max, "{stops:?} {waits:?}");
    }
}

pub(crate) fn scribbling_over_the_clock_file_changes_only_the_programs_own_time() {
    let edition = Profile::NEWEST.edition;
    let Some((expected, _)) = run(edition, &[Mechanism::Trace], b"...") else { return };
    let (hashes, _) = run(edition, &[Mechanism::Trace], b".x.").unwrap();
    assert_eq!([0, 1, 2].map(|at| hashes[at] == expected[at]), [true, false, true]);
}

pub(crate) fn an_event_loop_moves_no_clock_from_edition_4_on_and_a_spin_still_ends() {
    use Mechanism::{FixedAddresses, Trace};
    for mechanisms in [&[Trace][..], &[Trace, FixedAddresses]] {
        let Some(rules) = rules_with(mechanisms) else { return };
        for (edition, expected) in [(4, "456505 456505 543"), (3, "456000 456009 511")] {
            let site = Site::with_common_secret();
            compile(&site, "turns");
            assert_eq!(
                traced::run(&site, &Profile { edition, ..rules.clone() }, "./turns"),
                [expected]
            );
        }
    }
}
