//! The preloaded library gives the tracer's answers, without its stops.

use crate::{
    site::{GENESIS, Site},
    tokens::ask,
    traced::{compile, rules_with, run},
};
use quorate_host::program::{Program, ProgramPlan};
use quorate_types::{Digest, UnixMillis};
use quorate_version::{Mechanism, Profile};

/// Raises the number of random requests, each of which makes 500 operations.
const REQUESTS: &str = "QUORATE_FILE_REQUESTS";

/// Sends these requests to `answers.c`. Returns the hash and the number of waits for each.
fn responses(site: &Site, command: String, requests: &[u8]) -> (Vec<String>, Vec<u32>) {
    compile(site, "answers");
    let mut program = Program::new(ProgramPlan { version: site.version(command), ..site.plan() });
    crate::block_on(async {
        let endpoint = program.restart().await.unwrap();
        let mut results = Vec::new();
        for (number, request) in (0..).zip(requests) {
            // Requests of one batch have the same time.
            program.begin_request(UnixMillis(GENESIS.0 + number / 3), Digest::ZERO).await;
            let response = ask(&endpoint, *request);
            let (hash, waits) = response.split_once(' ').expect("the program failed a check");
            results.push((hash.to_owned(), waits.parse::<u32>().unwrap()));
        }
        results.into_iter().unzip()
    })
}

/// Checks that instances with and without the library agree. Returns their waits, in that order.
fn compare(mechanisms: &[Mechanism], arguments: &str, requests: &[u8]) -> Option<[Vec<u32>; 2]> {
    let rules = rules_with(mechanisms)?;
    let site = Site::with_common_secret();
    let [(hashes, waits), (expected, stops)] = ["", "unset LD_PRELOAD; "].map(|before| {
        let command = rules.join(&format!("{before}exec ./answers {arguments}"));
        responses(&site.sibling_replica(), command, requests)
    });
    let first_difference = hashes.iter().zip(&expected).position(|(one, other)| one != other);
    assert_eq!(first_difference, None, "{mechanisms:?}, `answers {arguments}`");
    Some([waits, stops])
}

pub(crate) fn the_library_gives_the_tracers_attributes_after_random_file_operations() {
    let count = std::env::var(REQUESTS).map_or(60, |text| text.parse().unwrap());
    let requests = b"rrtrf".repeat(12);
    for seed in 0..count / requests.len() {
        for mechanisms in [&Mechanism::DEFAULT[..], &[Mechanism::Trace]] {
            compare(mechanisms, &format!("{seed} 4"), &requests);
        }
    }
}

pub(crate) fn the_library_gives_the_tracers_ports_and_errors_without_its_stops() {
    for family in ["4", "6"] {
        let arguments = format!("0 {family}");
        let Some([waits, stops]) = compare(&Mechanism::DEFAULT, &arguments, b"sseck") else {
            return;
        };
        assert!(stops[1] >= 1_000 && waits[1] < 50, "{stops:?} {waits:?}");
    }
}

pub(crate) fn the_library_gives_the_tracers_numbers_after_files_were_forgotten_long() {
    compare(&Mechanism::DEFAULT, "0 4", &b"n".repeat(11));
}

pub(crate) fn the_library_is_absent_before_edition_3_and_with_fixed_addresses() {
    let preloads = |rules: Profile| {
        let line = "echo $LD_PRELOAD $(ls ../agreed | grep answers)";
        run(&Site::with_common_secret(), &rules, line).concat()
    };
    let Some(rules) = rules_with(&Mechanism::DEFAULT) else { return };
    let [openssl, own] = ["/quorate/agreed/openssl.so", "/quorate/agreed/answers.so answers.so"];
    assert_eq!(preloads(rules.clone()), format!("{openssl}:{own}"));
    assert_eq!(preloads(Profile { edition: 3, ..rules.clone() }), own);
    assert_eq!(preloads(Profile { edition: 2, ..rules }), "");
    let Some(fixed) = rules_with(&[Mechanism::Trace, Mechanism::FixedAddresses]) else { return };
    // Without namespaces, the program sees the real path.
    let preloaded = preloads(fixed);
    assert!(preloaded.ends_with("/agreed/openssl.so") && !preloaded.contains(':'), "{preloaded}");
}

pub(crate) fn the_library_hides_no_wrapper_that_is_loaded_after_it() {
    let Some(rules) = rules_with(&Mechanism::DEFAULT) else { return };
    let site = Site::with_common_secret();
    let wrapper = "int open() { return 0; }";
    std::fs::write(site.path("shop/wrapper.c"), wrapper).unwrap();
    let arguments = ["-shared", "-fPIC", "wrapper.c", "-o", "wrapper.so"];
    let mut compiler = std::process::Command::new("cc");
    assert!(compiler.args(arguments).current_dir(site.path("shop")).status().unwrap().success());
    let line = "sh -c 'echo wrapped | LD_PRELOAD=$LD_PRELOAD:./wrapper.so head -n 1 missing'";
    assert_eq!(run(&site, &rules, line), ["wrapped"]);
}
