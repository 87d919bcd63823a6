//! Differences between a replay and the log, and their acceptance by operators.

use super::*;
use crate::outcomes::{
    acceptance::{Acceptances, PER_OPERATOR_MAX, Scope, SignedScope, recorded},
    answers::{self, was_called},
    difference::{Difference, Parts},
};
use proptest::{
    prelude::*,
    test_runner::{Config as Runs, RngAlgorithm, TestRng, TestRunner},
};
use quorate_crypto::{Role, SecretKey};
use quorate_proof::{ChainRules, flat_policy};
use quorate_types::{Call, Exchange, Response, Wire as _};

fn key(role: Role, replica: u16) -> SecretKey {
    SecretKey::from_seed(role, &[u8::try_from(replica).unwrap() + 16 * role as u8; 32])
}

/// A policy with real keys: readers check acceptances with Ed25519.
fn signed_policy() -> Policy {
    let member = |i| (format!("r{i}"), key(Role::Cosign, i).public(), key(Role::Log, i).public());
    let members: Vec<_> = (0..4).map(member).collect();
    Policy::parse(&flat_policy(policy().origin(), &members, 3)).unwrap()
}

fn scope(entry: u64, parts: Parts, methods: &[&str], path: &str) -> Scope {
    let methods = methods.iter().map(|it| (*it).to_owned()).collect();
    Scope { entry: Index(entry), parts, through: Index(50), methods, path: path.to_owned() }
}

fn signed(replica: u16, signer: u16, scope: &Scope) -> Exchange {
    let replica = ReplicaId(replica);
    let statement = scope.statement(policy().origin_text(), replica);
    let signature = key(Role::Cosign, signer).sign(&statement);
    let request =
        SignedScope { replica, scope: scope.clone(), signature }.into_request(Salt([1; 16]));
    Exchange { response: recorded(&request).unwrap(), request: Arc::new(request) }
}

fn asked(method: &str, path: &str) -> Request {
    let template = signed(0, 0, &scope(1, Parts::BODY, &[], "/")).request;
    Request { method: method.to_owned(), path: path.to_owned(), ..Request::clone(&template) }
}

fn accepted_by_a_quorum(scope: &Scope) -> Acceptances {
    let mut acceptances = Acceptances::new(signed_policy());
    for replica in 0..3 {
        assert!(acceptances.read(Index(60), &signed(replica, replica, scope)));
    }
    acceptances
}

#[test]
fn a_difference_is_accepted_by_a_quorum_whose_scopes_need_not_be_equal() {
    let mut acceptances = Acceptances::new(signed_policy());
    let clock = asked("GET", "/clock");
    let one = scope(7, Parts::BODY, &[], "/");
    let many = scope(3, Parts::BODY, &["GET"], "/");
    for (replica, scope) in [(0, &one), (0, &many), (2, &many)] {
        assert!(acceptances.read(Index(60), &signed(replica, replica, scope)));
        assert!(!acceptances.is_accepted(Index(7), &clock, Parts::BODY));
    }
    assert_eq!(acceptances.accepted_by(Index(7), &clock, Parts::BODY), [0, 2].map(ReplicaId));
    acceptances.read(Index(61), &signed(3, 3, &one));
    assert!(acceptances.is_accepted(Index(7), &clock, Parts::BODY));
    assert!(
        !acceptances.is_accepted(Index(8), &clock, Parts::BODY),
        "only two operators cover the entry"
    );
}

#[test]
fn a_scope_covers_only_the_entries_and_parts_that_it_names() {
    let acceptances = accepted_by_a_quorum(&scope(7, Parts::BODY, &["GET"], "/clock"));
    let is_accepted = |entry, method, path, parts| {
        acceptances.is_accepted(Index(entry), &asked(method, path), parts)
    };
    assert!(is_accepted(7, "POST", "/other", Parts::BODY));
    assert!(is_accepted(50, "GET", "/clock/utc", Parts::BODY));
    assert!(!is_accepted(6, "GET", "/clock", Parts::BODY));
    assert!(!is_accepted(51, "GET", "/clock", Parts::BODY));
    assert!(!is_accepted(9, "POST", "/clock", Parts::BODY));
    assert!(!is_accepted(9, "GET", "/orders", Parts::BODY));
    assert!(!is_accepted(7, "GET", "/clock", Parts::BODY | Parts::STATUS));
}

#[test]
fn forged_repeated_and_premature_acceptances_count_for_nothing() {
    let mut acceptances = Acceptances::new(signed_policy());
    let one = scope(7, Parts::BODY, &[], "/");
    assert!(
        !acceptances.read(Index(60), &signed(1, 0, &one)),
        "the scope is signed with another replica's key"
    );
    assert!(!acceptances.read(Index(60), &signed(4, 4, &one)), "the signer is not a member");
    assert!(
        !acceptances.read(Index(50), &signed(1, 1, &one)),
        "the scope covers entries that follow it"
    );
    assert!(acceptances.read(Index(60), &signed(1, 1, &one)));
    assert!(!acceptances.read(Index(61), &signed(1, 1, &one)));
    assert_eq!(acceptances.all().count(), 1);
}

#[test]
fn one_operator_displaces_only_its_own_acceptances() {
    let mut acceptances = accepted_by_a_quorum(&scope(7, Parts::BODY, &[], "/"));
    for number in 0..=PER_OPERATOR_MAX {
        let scope = scope(1, Parts::BODY, &[], &format!("/{number}"));
        acceptances.read(Index(70), &signed(3, 3, &scope));
    }
    assert_eq!(acceptances.all().count(), 3 + PER_OPERATOR_MAX);
    assert!(acceptances.is_accepted(Index(7), &asked("GET", "/"), Parts::BODY));
}

#[test]
fn a_replica_without_an_instance_answers_an_acceptance_and_no_replay_repeats_it() {
    let request = signed(0, 0, &scope(7, Parts::BODY, &[], "/")).request;
    let call = |request| Call { index: Index(60), time: GENESIS, seed: digest(1), request };
    let calls = [call(Arc::new(asked("GET", "/"))), call(Arc::clone(&request))];
    for version in [ChainRules::V1, ChainRules::V2] {
        let rules =
            ExecutionRules { has_instances: true, version, ..ExecutionRules::from(&config()) };
        let answers = answers::admitted(&rules, &calls, vec![None, None]);
        let [None, Some(response)] = &answers[..] else { panic!("{answers:?}") };
        let exchange = Exchange { request: Arc::clone(&request), response: response.clone() };
        assert!(!was_called(version, &exchange));
        let by_an_older_build = Exchange { response: Response::new(404), ..exchange };
        assert!(was_called(version, &by_an_older_build));
    }
}

#[test]
fn a_summary_names_the_parts_and_only_the_detail_shows_their_text() {
    let answer = |status, tag: &str, body: &'static str| {
        Response::new(status).with_field("etag", tag).with_body("text/plain", body)
    };
    let logged = Exchange {
        request: Arc::new(asked("GET", "/private")),
        response: answer(200, "old", "secret 12"),
    };
    let clock = Difference::between(Index(7), &logged, &answer(200, "old", "secret 13"));
    assert_eq!(clock.to_string(), "entry 7 (GET) with a body that differs from byte 8 on");
    assert_eq!(clock.detail, r#"GET /private: body "secret 13" instead of "secret 12""#);
    assert_eq!(clock.parts, Parts::BODY);
    let other = Difference::between(Index(7), &logged, &answer(503, "new", "secret 12"));
    assert_eq!(other.summary, "status 503 instead of 200, a different `etag` header");
    assert_eq!(other.parts.to_string(), "status,headers");
    assert_eq!("headers,status".parse(), Ok(other.parts));
    assert!(["", "body,", "Body", "all"].iter().all(|text| text.parse::<Parts>().is_err()));
}

#[test]
fn the_bytes_of_an_acceptance_are_frozen() {
    let scope = scope(7, Parts::HEADERS | Parts::BODY, &["GET"], "/c");
    let bytes = b"\x07\0\0\0\0\0\0\0\x06\x32\0\0\0\0\0\0\0\x01\0\0\0\x03\0\0\0GET\x02\0\0\0/c";
    let statement =
        [&b"\x1b\0\0\0quorate-accept-difference/1\x03\0\0\0a/b\x02\0"[..], bytes].concat();
    assert_eq!(scope.statement("a/b", ReplicaId(2)), statement);
    let Exchange { request, response } = signed(2, 2, &scope);
    assert_eq!(request.path, "/.well-known/quorate/accept-difference");
    assert_eq!(request.body[..request.body.len() - 64], [&b"\x02\0"[..], bytes].concat());
    assert_eq!(
        (response.status, &*response.body),
        (200, &b"quorate-accept-difference/1 recorded\n"[..])
    );
}

#[test]
fn a_changed_acceptance_never_panics_and_never_counts() {
    let valid = signed(1, 1, &scope(7, Parts::BODY, &["GET", "HEAD"], "/clock"));
    let length = valid.request.body.len();
    let random = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let mut runner =
        TestRunner::new_with_rng(Runs { failure_persistence: None, ..Runs::default() }, random);
    let empty = Acceptances::new(signed_policy());
    let checked = runner.run(&(0..length, 1..=255_u8, 0..3_usize), |(offset, bits, cut)| {
        let mut body = valid.request.body.to_vec();
        body[offset] ^= bits;
        body.truncate(length - cut / 2 * offset);
        let request = Request { body: body.into(), ..Request::clone(&valid.request) };
        if let Some(parsed) = SignedScope::in_request(&request) {
            prop_assert_eq!(&parsed.to_wire()[..], &request.body[..]);
        }
        let changed = Exchange { request: Arc::new(request), ..valid.clone() };
        prop_assert!(!empty.clone().read(Index(u64::MAX), &changed));
        Ok(())
    });
    checked.unwrap();
}
