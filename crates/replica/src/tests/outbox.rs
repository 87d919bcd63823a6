//! The guard of the outbox, and the sender's timing.

use super::*;
use crate::{admit::Proposal, outbox::*};
use proptest::{prelude::*, test_runner::RngSeed};
use quorate_crypto::{Membership, VoteKeys};
use quorate_proof::{PolicyChain, call::CallName};
use quorate_types::{Exchange, Response, Tally, Time};
use serde_json::{Value, json};
use std::time::Duration;

const SALT: Salt = Salt([1; 16]);

fn rules_of(committee: Committee) -> Arc<OutboxRules> {
    let policies = PolicyChain::of(policy()).unwrap().into();
    let membership =
        Membership { committee, policies, vote_keys: VoteKeys::Mac(keyring()), ordering: None };
    let bank = Destination {
        url: "https://bank.example".parse().unwrap(),
        vouched: Vouched::Confirmed,
        has_proof: true,
    };
    OutboxRules::new([("bank".to_owned(), bank)].into(), &membership, 1 << 20).into()
}

fn name(number: u32) -> CallName {
    CallName::new("bank", &format!("{number:022}")).unwrap()
}

fn observe(replica: u16, body: &[u8]) -> CallObservation {
    rules_of(committee()).observe(
        &name(0),
        (ReplicaId(replica), &cosigner(replica)),
        200,
        Some(body),
    )
}

/// The result in which replica i reports the i-th letter.
fn result(vouched: Vouched, bodies: &str) -> Request {
    let responses =
        (0..).zip(bodies.bytes()).map(|(replica, body)| observe(replica, &[body])).collect();
    OutboxRequest::Result(name(0), CallResult { vouched, responses }).into_request(SALT)
}

fn admits(request: Request) -> bool {
    let admission = Admission::new(&Config { outbox: Some(rules_of(committee())), ..config() });
    admission.admit(Proposal::part_of_verified(request.into())).is_ok()
}

#[test]
fn a_result_is_admitted_only_with_the_claim_that_follows_from_it() {
    use Vouched::*;
    for (bodies, right) in [
        ("", None),
        ("a", None),
        ("ab", None),
        ("aab", None),
        ("aa", Some(Confirmed)),
        ("abc", Some(Mixed)),
    ] {
        for vouched in [Single, Confirmed, Proven, Mixed] {
            assert_eq!(
                admits(result(vouched, bodies)),
                right == Some(vouched),
                "{bodies} {vouched:?}"
            );
        }
    }
    let three = rules_of(Committee::new(3, FaultModel::Hybrid).unwrap());
    assert!(
        three.check(&result(Mixed, "ab")).is_none() && three.check(&result(Mixed, "abc")).is_some()
    );
}

#[test]
fn no_other_spelling_header_or_destination_reaches_the_outbox() {
    let poll = OutboxRequest::Poll(None).into_request(SALT);
    let at = |path: &str| admits(Request { path: path.to_owned(), ..poll.clone() });
    for path in [
        "/.well-known/Quorate/outbox",
        "/.well-known/%71uorate/outbox",
        "//x/.well-known/quorate/outbox",
        "/.well-known/quorate/x/../outbox",
        "/.well-known/quorate/outbox.json",
        "/index.php/.well-known/quorate/outbox/",
    ] {
        assert!(!at(path), "{path}");
    }
    assert!(at(&poll.path) && at("/users/quorate/outbox"));
    assert!(!admits(Request { fields: put(1, "a", "b").fields, ..poll }));
    let fetches =
        |url: &str| admits(OutboxRequest::Fetch(name(0), url.parse().unwrap()).into_request(SALT));
    assert!(fetches("https://bank.example") && !fetches("https://other.example"));
}

#[test]
fn a_body_that_no_result_could_hold_becomes_null() {
    assert!(observe(0, &[b'a'; 1 << 16]).body.is_some());
    for body in [&[b'a'; (1 << 16) + 1][..], &[0; 1 << 16], &[0xff]] {
        assert_eq!(observe(0, body).body, None);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

    #[test]
    fn a_result_with_any_other_byte_is_refused(at: prop::sample::Index, byte: u8, inserts: bool) {
        let valid = result(Vouched::Confirmed, "aa");
        let (mut body, at) = (valid.body.to_vec(), at.index(valid.body.len()));
        body.splice(at..at + usize::from(!inserts), [byte]);
        let is_same = body == valid.body;
        prop_assert_eq!(admits(Request { body: body.into(), ..valid }), is_same);
    }
}

fn sender_after(me: u16, status: u16, listing: &Value) -> CallSender {
    let mut sender = CallSender::new(Time(0), rules_of(committee()), ReplicaId(me), cosigner(me));
    let exchange = Exchange {
        request: OutboxRequest::Poll(None).into_request(SALT).into(),
        response: Response::new(status).with_body("application/json", listing.to_string()),
    };
    sender.on_entries(
        Time(0),
        Index(0),
        &[LogItem { entry: String::new(), exchange: Some(exchange), opening: None }],
    );
    sender
}

/// The times at which a sender submits something, in tenths of a second.
fn submissions(mut sender: CallSender, seconds: u64) -> Vec<u64> {
    let all = Tally::of(committee(), committee().replicas());
    let submits = |tenths: &u64| {
        !sender.step(Time(tenths * 100_000_000), UnixMillis(tenths * 100), &all).is_empty()
    };
    (0..seconds * 10).filter(submits).collect()
}

#[test]
fn only_timers_and_failures_make_an_idle_replica_poll() {
    assert!(submissions(sender_after(0, 200, &json!({})), 100).is_empty());
    assert_eq!(submissions(sender_after(2, 200, &json!({ "wake": 4_999.5 })), 6), [53]);
    assert_eq!(submissions(sender_after(0, 200, &json!({ "wake": 0 })), 2), [11]);
    assert_eq!(submissions(sender_after(0, 200, &json!({ "wake": 0, "again": true })), 1), [1]);
    assert_eq!(
        submissions(sender_after(0, 500, &json!({})), 200),
        [1, 12, 33, 74, 155, 316, 637, 1_238, 1_839]
    );
}

#[test]
fn only_an_entry_that_may_have_changed_the_service_makes_a_poll_due() {
    for (index, entry, is_due) in [(1, "", false), (2, "", true), (1, "quorate-exchange/1\n", true)]
    {
        let mut sender = sender_after(0, 200, &json!({}));
        sender.on_entries(
            Time(0),
            Index(index),
            &[LogItem { entry: entry.to_owned(), exchange: None, opening: None }],
        );
        assert_eq!(!submissions(sender, 1).is_empty(), is_due, "{index} {entry}");
    }
}

#[test]
fn replicas_take_turns_with_growing_pauses() {
    let listing = json!({ "calls": { "bank": [name(0).id()] } });
    let mut turns = [0, 1, 2, 3].map(|me| submissions(sender_after(me, 200, &listing), 1_600));
    turns.sort();
    assert_eq!(turns[0], [0, 600, 1_800, 4_200, 9_000, 15_000]);
    assert_eq!(turns.map(|it| it[0]), [0, 150, 300, 450]);
}

#[test]
fn a_sender_keeps_128_calls_of_a_backlog_and_names_invalid_ones() {
    let ids = Vec::from_iter((0..100_000).map(|it| name(it).id().to_owned()));
    let sender = sender_after(0, 200, &json!({ "calls": { "bank": ids, "mail": [name(0).id()] } }));
    assert_eq!(sender.backlogs(Time(0)).next().unwrap().1.listed, 128);
    assert!(sender.listing_problem().unwrap().reason.ends_with("no destination \"mail\""));
}

/// Gives a replica's attempts these statuses. Returns after how many it reports an observation.
fn attempts(option: (&str, &str), statuses: &[u16]) -> (Option<usize>, CallSender) {
    let mut sender = sender_after(0, 200, &json!({ "calls": { "bank": [name(0).id()] } }));
    let options = CallOptions::of(&Response::new(200).with_field(option.0, option.1)).unwrap();
    let (alone, mut now) = (Tally::new(committee()), Time(0));
    for (count, status) in (1..).zip(statuses) {
        now = now.plus(Duration::from_secs(600));
        assert!(matches!(sender.step(now, UnixMillis(0), &alone)[..], [OutboxRequest::Fetch(..)]));
        sender.on_reply(
            now,
            &name(0),
            &options,
            &ReceiverReply { status: *status, ..Default::default() },
        );
        if !sender.step(now, UnixMillis(0), &alone).is_empty() {
            return (Some(count), sender);
        }
    }
    (None, sender)
}

const NO_OPTION: (&str, &str) = ("call", "POST /");

#[test]
fn a_refusal_of_the_operator_counts_only_in_two_turns_in_a_row_and_if_the_call_allows_it() {
    assert_eq!(attempts(NO_OPTION, &[402]).0, Some(1));
    assert_eq!(attempts(NO_OPTION, &[401, 503, 401, 403, 403]).0, Some(5));
    assert_eq!(attempts(("call-retry", "407, 401"), &[401; 4]).0, None);
    assert!(CallOptions::of(&Response::new(200).with_field("call-retry", "4xx")).is_err());
}

#[test]
fn a_failure_outlasts_its_call_until_the_next_success() {
    let (_, mut sender) = attempts(NO_OPTION, &[401, 401]);
    let problem = |sender: &CallSender| sender.backlogs(Time(0)).next().unwrap().1.problem;
    assert_eq!(problem(&sender).unwrap().reason, "the receiver answered 401");
    sender.on_reply(
        Time(0),
        &name(1),
        &CallOptions::default(),
        &ReceiverReply { status: 200, ..Default::default() },
    );
    assert_eq!(problem(&sender), None);
}

#[test]
fn a_call_can_make_further_statuses_final() {
    assert_eq!(attempts(NO_OPTION, &[409, 500]).0, None);
    assert_eq!(attempts(("call-final", "409, 500"), &[503, 500]).0, Some(2));
}

#[test]
fn every_form_of_nothing_is_an_empty_list() {
    for nothing in [json!(null), json!([]), json!({})] {
        for calls in [json!({ "bank": nothing }), nothing] {
            assert_eq!(sender_after(0, 200, &json!({ "calls": calls })).listing_problem(), None);
        }
    }
}

fn any_json() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<f64>().prop_map(Value::from),
        ".{0,9}".prop_map(Value::from)
    ];
    leaf.prop_recursive(4, 16, 3, |inner| {
        let list = prop::collection::vec(inner.clone(), 0..3).prop_map(Value::from);
        prop_oneof![list, inner.prop_map(|value| json!({ "a": value }))]
    })
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

    #[test]
    fn a_bad_member_of_a_listing_is_reported_and_stops_no_other_call(bad in any_json()) {
        let calls = json!({ "bank": [bad, name(0).id()], "mail": bad });
        let sender = sender_after(0, 200, &json!({ "calls": calls, "wake": bad, "again": bad }));
        prop_assert_eq!(sender.backlogs(Time(0)).next().unwrap().1.listed, 1);
        prop_assert!(sender.listing_problem().is_some());
    }
}

#[test]
fn a_receiver_pauses_all_its_calls_for_at_most_an_hour() {
    for (status, seconds, first) in [(429, 120, 1_200), (503, u64::MAX, 36_000)] {
        let mut sender =
            sender_after(0, 200, &json!({ "calls": { "bank": [name(0).id(), name(1).id()] } }));
        let reply =
            ReceiverReply { status, body: None, retry_after: Some(Duration::from_secs(seconds)) };
        sender.on_reply(Time(0), &name(0), &CallOptions::default(), &reply);
        assert_eq!(submissions(sender, first / 10 + 50), [first]);
    }
}

#[test]
fn a_key_has_quotes_only_if_the_call_asks_for_them() {
    let key = |name, value| {
        CallOptions::of(&Response::new(200).with_field(name, value))
            .map(|options| options.key("id"))
    };
    assert_eq!(
        [key("call", "GET /").unwrap(), key("call-key", "quoted").unwrap()],
        ["id", "\"id\""]
    );
    assert!(key("call-key", "yes").is_err());
}
