//! The guard of the outbox, and the sender's timing.

use super::*;
use crate::{admit::Proposal, outbox::*};
use proptest::{prelude::*, test_runner::RngSeed};
use quorate_crypto::{Membership, VoteKeys};
use quorate_proof::{Entry, PolicyChain, call::CallName};
use quorate_types::{Exchange, Moment, Response, Tally, Time};
use serde_json::{Value, json};
use std::{ops::Range, time::Duration};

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
        let mut body = valid.body.to_vec();
let at = at.index(valid.body.len());
        body.splice(at..at + usize::from(!inserts), [byte]);
        let is_same = body == valid.body;
        prop_assert_eq!(admits(Request { body: body.into(), ..valid }), is_same);
    }
}

fn sender_after(me: u16, status: u16, listing: &Value) -> CallSender {
    let mut sender = CallSender::new(Time(0), rules_of(committee()), ReplicaId(me), cosigner(me));
    sender.on_entries(Time(0), Index(0), &[poll(None, status, listing)]);
    sender
}

fn poll(observed: Option<CallObservation>, status: u16, listing: &Value) -> LogItem {
    let request = OutboxRequest::Poll(observed.map(|observation| (name(0), observation)));
    let exchange = Exchange {
        request: request.into_request(SALT).into(),
        response: Response::new(status).with_body("application/json", listing.to_string()),
    };
    LogItem { entry: String::new(), exchange: Some(exchange), opening: None }
}

fn one_call() -> Value {
    json!({ "calls": { "bank": [name(0).id()] } })
}

fn at_second(second: u64) -> Time {
    Time(0).plus(Duration::from_secs(second))
}

/// Returns the seconds in which each replica fetches the call, ordered by their first fetches.
/// `happens` can give a sender an event in each second, and returns the connected replicas.
fn turns_if(seconds: u64, happens: impl Fn(u64, &mut CallSender) -> Tally) -> [Vec<u64>; 4] {
    let mut turns = [0, 1, 2, 3].map(|me| {
        let mut sender = sender_after(me, 200, &one_call());
        let fetches = |second: &u64| {
            let connected = happens(*second, &mut sender);
            let requests = sender.step(at_second(*second), UnixMillis(second * 1_000), &connected);
            requests.iter().any(|request| matches!(request, OutboxRequest::Fetch(..)))
        };
        Vec::from_iter((0..seconds).filter(fetches))
    });
    turns.sort();
    turns
}

fn everyone() -> Tally {
    Tally::of(committee(), committee().replicas())
}

/// The replica that has the call's turn with this number.
fn in_turn(number: u64) -> u16 {
    let is_its_turn =
        |me: &u16| submissions(sender_after(*me, 200, &one_call()), 140)[0] == number * 450;
    (0..4).find(is_its_turn).unwrap()
}

/// The times at which a sender submits something, in tenths of a second.
fn submissions(mut sender: CallSender, seconds: u64) -> Vec<u64> {
    let all = everyone();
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
    let turns = turns_if(1_800, |_, _| everyone());
    assert_eq!(turns[0], [0, 180, 540, 1_080, 1_620]);
    assert_eq!(turns.map(|seconds| seconds[0]), [0, 45, 90, 135]);
}

#[test]
fn an_observation_ends_a_turn_and_the_next_one_has_its_full_length() {
    for (turn, second, expected) in [(0, 25, [0, 25, 70, 115]), (1, 50, [0, 45, 50, 95])] {
        let observed = [poll(Some(observe(in_turn(turn), b"a")), 200, &one_call())];
        let turns = turns_if(140, |now, sender| {
            if now == second {
                sender.on_entries(at_second(now), Index(1), &observed);
            }
            everyone()
        });
        assert_eq!(turns.map(|seconds| seconds[0]), expected);
    }
}

#[test]
fn an_observation_out_of_turn_cuts_no_other_turn_short() {
    let mut sender = sender_after(in_turn(2), 200, &one_call());
    assert!(sender.step(Time(0), UnixMillis(0), &everyone()).is_empty());
    let observed = poll(Some(observe(in_turn(1), b"a")), 200, &one_call());
    sender.on_entries(Time(0), Index(1), &[observed]);
    assert_eq!(submissions(sender, 100), [450]);
}

#[test]
fn a_replica_loses_its_turn_only_if_it_is_gone_before_the_call_is_listed() {
    let first = ReplicaId(in_turn(0));
    let others = Tally::of(committee(), committee().replicas().filter(|other| *other != first));
    for (gone, expected) in [(0, [0, 0, 45, 90]), (5, [0, 45, 90, 135])] {
        let turns = turns_if(140, |now, _| if now < gone { everyone() } else { others.clone() });
        assert_eq!(turns.map(|seconds| seconds[0]), expected);
    }
}

/// Returns the seconds in which a replica fetches a call that is listed at the second `listed`. In
/// the seconds `away`, it is paused or has no links, and sees no listing.
fn turns_of_returning(me: u16, away: Range<u64>, is_paused: bool, listed: u64) -> Vec<u64> {
    let mut sender = sender_after(me, 200, &json!({}));
    let mut listing = poll(None, 200, &one_call());
    listing.entry = entry_at(UnixMillis(listed * 1_000));
    let mut turns = Vec::new();
    for second in 0..500 {
        let at = Moment::from(at_second(second));
        if second == if away.contains(&listed) { away.end } else { listed } {
            sender.on_entries(at.now, Index(1), std::slice::from_ref(&listing));
        }
        let is_away = away.contains(&second);
        if is_away && is_paused {
            continue;
        }
        let connected = if is_away { Tally::new(committee()) } else { everyone() };
        if !sender.step(at.now, at.clock, &connected).is_empty() {
            turns.push(second);
        }
    }
    turns
}

fn entry_at(time: UnixMillis) -> String {
    let kind = quorate_proof::EntryKind::Policy(Digest::ZERO);
    let entry =
        Entry { index: Index(1), epoch: Default::default(), time, state: Digest::ZERO, kind };
    entry.text()
}

#[test]
fn a_replica_that_was_out_of_touch_skips_the_first_round_and_then_shares_the_others_turns() {
    for is_paused in [false, true] {
        assert_eq!(turns_of_returning(in_turn(0), 10..25, is_paused, 16), [360]);
        assert_eq!(turns_of_returning(in_turn(1), 10..25, is_paused, 16), [225, 405]);
        // It may have missed an observation that has moved the turns up.
        assert_eq!(turns_of_returning(in_turn(1), 10..25, is_paused, 8), [225, 405]);
        // Its peers have had the time to notice that it is back.
        assert_eq!(turns_of_returning(in_turn(0), 10..25, is_paused, 31), [31, 360]);
    }
    assert_eq!(turns_of_returning(in_turn(2), 0..0, false, 16), [106, 270]);
}

#[test]
fn a_replica_that_starts_skips_the_first_round_only_of_calls_that_were_listed_without_it() {
    assert_eq!(turns_of_returning(in_turn(0), 0..25, false, 16), [360]);
    assert_eq!(turns_of_returning(in_turn(0), 0..25, false, 26), [26, 360]);

    // After a start of all, a slow replica's first step may follow the first listing.
    let me = in_turn(0);
    let mut sender = CallSender::new(Time(0), rules_of(committee()), ReplicaId(me), cosigner(me));
    sender.on_entries(Time(0), Index(7), &[poll(None, 200, &one_call())]);
    let submits = |second: &u64| {
        !sender.step(at_second(*second), UnixMillis(second * 1_000), &everyone()).is_empty()
    };
    assert_eq!((2..100).find(submits), Some(45));
}

#[test]
fn an_outage_under_a_wrong_clock_costs_no_turn_after_the_clock_is_corrected() {
    let mut sender = sender_after(in_turn(0), 200, &json!({}));
    let next_day = UnixMillis(86_400_000);
    sender.step(at_second(0), next_day, &everyone());
    sender.step(at_second(1), next_day, &Tally::new(committee()));
    sender.step(at_second(2), UnixMillis(2_000), &everyone());
    sender.step(at_second(5), UnixMillis(5_000), &everyone());
    let listing = LogItem { entry: entry_at(UnixMillis(8_000)), ..poll(None, 200, &one_call()) };
    sender.on_entries(at_second(8), Index(1), &[listing]);
    let requests = sender.step(at_second(8), UnixMillis(8_000), &everyone());
    assert!(matches!(requests[..], [OutboxRequest::Fetch(..)]), "{requests:?}");
}

#[test]
fn a_refusal_counts_only_once_it_has_lasted_for_a_round() {
    let mut sender = sender_after(in_turn(3), 200, &json!({}));
    let listing = LogItem { entry: entry_at(UnixMillis(135_000)), ..poll(None, 200, &one_call()) };
    sender.on_entries(Time(0), Index(1), &[listing]);
    let refusal = ReceiverReply { status: 403, body: None, retry_after: None };
    let mut turns = Vec::new();
    for second in 0..800 {
        // This clock puts the replica's second turn right after its first.
        let now = at_second(second);
        let clock = UnixMillis((second + 135) * 1_000);
        match sender.step(now, clock, &everyone())[..] {
            [OutboxRequest::Fetch(..)] => {
                turns.push(second);
                sender.on_reply(now, &name(0), &CallOptions::default(), &refusal);
            }
            [OutboxRequest::Poll(Some(_))] => break,
            _ => {}
        }
    }
    assert_eq!(turns, [135, 180, 540]);
}

#[test]
fn calls_from_before_a_restart_wait_until_its_attempts_have_ended() {
    let me = in_turn(0);
    let started_with = |first: &Value| {
        let mut sender =
            CallSender::new(Time(0), rules_of(committee()), ReplicaId(me), cosigner(me));
        let polls = [poll(None, 200, first), poll(None, 200, &one_call())];
        sender.on_entries(Time(0), Index(7), &polls);
        submissions(sender, 60)
    };
    assert_eq!(started_with(&one_call()), [450]);
    assert_eq!(started_with(&json!({})), [0]);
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
    attempts_with(option, statuses, None)
}

fn attempts_with(
    option: (&str, &str),
    statuses: &[u16],
    retry_after: Option<Duration>,
) -> (Option<usize>, CallSender) {
    let mut sender = sender_after(in_turn(0), 200, &one_call());
    let options = CallOptions::of(&Response::new(200).with_field(option.0, option.1)).unwrap();
    let alone = Tally::new(committee());
    let mut now = Time(0);
    for (count, status) in (1..).zip(statuses) {
        now = now.plus(Duration::from_secs(900));
        let clock = Moment::from(now).clock;
        assert!(matches!(sender.step(now, clock, &alone)[..], [OutboxRequest::Fetch(..)]));
        sender.on_reply(
            now,
            &name(0),
            &options,
            &ReceiverReply { status: *status, body: None, retry_after },
        );
        if !sender.step(now, clock, &alone).is_empty() {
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
fn an_error_with_retry_after_is_final_only_if_the_call_names_its_status() {
    let deferred = |option, statuses| attempts_with(option, statuses, Some(Duration::ZERO)).0;
    assert_eq!(deferred(NO_OPTION, &[400, 403, 403, 404, 413, 422, 500]), None);
    assert_eq!(deferred(("call-final", "404"), &[413, 404]), Some(2));
    assert_eq!([deferred(NO_OPTION, &[202]), deferred(NO_OPTION, &[301])], [Some(1); 2]);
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

/// The turns of one call, after every replica has got this reply to the call `replied_to`.
fn turns_after(replied_to: u32, status: u16, seconds: u64) -> [u64; 4] {
    let retry_after = Some(Duration::from_secs(seconds));
    let reply = ReceiverReply { status, body: None, retry_after };
    let turns = turns_if(4_000, |now, sender| {
        if now == 0 {
            sender.on_reply(Time(0), &name(replied_to), &CallOptions::default(), &reply);
        }
        everyone()
    });
    turns.map(|seconds| seconds[0])
}

#[test]
fn a_receiver_pauses_all_its_calls_for_at_most_an_hour_and_the_turns_stay_apart() {
    assert_eq!(turns_after(1, 429, 2), [2, 45, 90, 135]);
    assert_eq!(turns_after(1, 429, 120), [135, 180, 225, 270]);
    assert_eq!(turns_after(1, 503, u64::MAX), [3_600, 3_645, 3_690, 3_735]);
}

#[test]
fn a_call_that_is_always_throttled_holds_another_for_at_most_an_hour() {
    let retry_after = Some(Duration::from_secs(600));
    let reply = ReceiverReply { status: 429, body: None, retry_after };
    let turns = turns_if(4_000, |now, sender| {
        sender.on_reply(at_second(now), &name(1), &CallOptions::default(), &reply);
        everyone()
    });
    assert_eq!(turns, [[3_600], [3_645], [3_690], [3_735]]);
}

#[test]
fn after_an_outage_each_replica_waits_for_its_own_turn() {
    let fetching = |second: u64| {
        let fetches = |me: &u16| {
            let mut sender = sender_after(*me, 200, &one_call());
            !sender.step(at_second(second), UnixMillis(second * 1_000), &everyone()).is_empty()
        };
        Vec::from_iter((0..4).filter(fetches))
    };
    assert_eq!([fetching(200), fetching(226)], [vec![], vec![in_turn(1)]]);
}

#[test]
fn other_errors_with_retry_after_pause_only_their_own_call() {
    assert_eq!(turns_after(0, 404, 120), [135, 180, 225, 270]);
    assert_eq!(turns_after(1, 404, 120), [0, 45, 90, 135]);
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
