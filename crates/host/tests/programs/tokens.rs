//! Runs a program that draws tokens in requests, threads, forks, and Python and Node scripts.

use crate::site::{GENESIS, Site};
use quorate_host::{
    ReplayProgram,
    program::{InstanceAddress, Program, ProgramPlan, machine},
};
use quorate_testing::skip;
use quorate_types::{Digest, Index, UnixMillis};
use quorate_version::{Mechanism, Profile};
use std::{
    collections::BTreeSet,
    fs,
    io::{Write as _, read_to_string},
    process::Command,
};

const DRAW: u8 = b'd';
/// An unordered read, which runs one script.
const READ: u8 = b'r';
const CLEAN_TMPDIR_AND_DRAW: u8 = b'c';

pub(crate) fn ask(endpoint: &InstanceAddress, request: u8) -> String {
    let mut stream = crate::connect(endpoint);
    stream.write_all(&[request]).unwrap();
    read_to_string(stream).unwrap()
}

/// Starts the program, and returns the tokens of these requests. Their seeds count from `first`.
async fn run(program: &mut ReplayProgram, first: u8, requests: &[u8]) -> Vec<String> {
    let endpoint = program.restart().await.unwrap();
    let mut tokens = Vec::new();
    let process = program.process().unwrap();
    let mut seeds = first..;
    for request in requests {
        match *request {
            READ => process.begin_reads(GENESIS, Digest([u8::MAX; 32])).await,
            _ => process.begin_request(GENESIS, Digest([seeds.next().unwrap(); 32])).await,
        }
        tokens.extend(ask(&endpoint, *request).split_whitespace().map(str::to_owned));
    }
    assert!(tokens.len() >= 12 * requests.len(), "{tokens:?}");
    tokens
}

fn program(site: &Site, edition: u8, mechanisms: &[Mechanism]) -> ReplayProgram {
    fs::write(site.path("shop/tokens.py"), include_str!("tokens.py")).unwrap();
    let rules = Profile { edition, ..Profile::NEWEST };
    let rules = rules.with(mechanisms.iter().copied().collect(), Vec::new());
    let command = rules.join("exec python3 tokens.py serve");
    ReplayProgram::new(ProgramPlan { version: site.version(command), ..site.plan() }).unwrap()
}

fn repeats(tokens: &[String]) -> usize {
    tokens.len() - tokens.iter().collect::<BTreeSet<_>>().len()
}

pub(crate) fn no_token_repeats_across_requests_threads_processes_and_checkpoints_long() {
    if Command::new("node").arg("--version").output().is_err() {
        skip("Node is missing");
    }
    for mechanisms in [&[][..], &Mechanism::DEFAULT] {
        if crate::traced::rules_with(mechanisms).is_none() {
            return;
        }
        crate::block_on(async {
            let site = Site::with_common_secret();
            let mut newest = program(&site, Profile::NEWEST.edition, mechanisms);
            let mut before = run(&mut newest, 0, &[READ, DRAW, DRAW]).await;
            let of_read: Vec<_> = before.drain(..4).collect();
            let mut tokens = run(&mut newest, 0, &[DRAW; 6]).await;
            assert_eq!(tokens[..before.len()], before, "a restart replays the same values");
            newest.checkpoint(Index(7), GENESIS, None).await.unwrap();
            tokens.extend(run(&mut newest, 6, &[DRAW, DRAW, CLEAN_TMPDIR_AND_DRAW]).await);
            tokens.extend(of_read);
            assert_eq!(repeats(&tokens), 0, "{mechanisms:?}");

            let site = site.sibling_replica();
            let tokens = run(&mut program(&site, 0, mechanisms), 0, &[DRAW]).await;
            assert!(repeats(&tokens) > 0, "older logs need their values");
        });
    }
}

pub(crate) fn any_node_server_sees_the_requests_time_whatever_its_idle_timers_do() {
    if Command::new("node").arg("--version").output().is_err()
        || machine::check_mechanism(Mechanism::Trace).is_err()
    {
        return skip("Node or the tracer is missing");
    }
    let site = Site::with_common_secret();
    fs::write(site.path("shop/timers.cjs"), include_str!("timers.cjs")).unwrap();
    let command =
        Profile::NEWEST.with([Mechanism::Trace].into(), Vec::new()).join("node timers.cjs");
    let mut program = Program::new(ProgramPlan { version: site.version(command), ..site.plan() });
    crate::block_on(async {
        let endpoint = program.restart().await.unwrap();
        for time in [1, 2, 60_000].map(|after| GENESIS.0 + after) {
            program.begin_request(UnixMillis(time), Digest::ZERO).await;
            assert_eq!(ask(&endpoint, DRAW), time.to_string());
        }
    });
}
