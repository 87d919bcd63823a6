//! How the answers of service instances follow from outcome reports.

use super::*;
use crate::{
    message::Message,
    outcomes::{
        Outcomes,
        answers::{self, was_called},
        outcome::{self, Agreed, is_valid_double_report},
    },
    port::Record,
};
use quorate_crypto::{Claim, Claims, VoteSigner};
use quorate_proof::{ChainRules, exchange};
use quorate_types::{Call, Exchange, Outcome, Report, Response, Slot, Wire};

/// A report whose answers are digests of these bytes.
fn unsigned(reporter: u16, answers: &[Option<u8>]) -> Report {
    let answers = answers.iter().map(|answer| answer.map(digest)).collect();
    let signature = Signature([0; 64]);
    Report { reporter: ReplicaId(reporter), slot: Slot(3), answers, signature }
}

/// The result of one call with these replicas' answers.
fn agreed(answers: &[(u16, Option<u8>)]) -> Agreed {
    let reports = answers.iter().map(|(reporter, answer)| unsigned(*reporter, &[*answer]));
    let outcome = Outcome { slot: Slot(3), reports: reports.collect() };
    assert!(outcome::is_valid(&outcome, committee(), 8));
    outcome::results(&outcome, committee(), ChainRules::NEWEST)[0]
}

fn outcomes(window: u64) -> Outcomes {
    let signer = VoteSigner::Mac { keyring: keyring(), replica: ReplicaId(0) };
    Outcomes::new(Arc::new(Config { has_instances: true, window, ..config() }), signer)
}

fn holding(outcome: &Outcome) -> Batch {
    Batch { time: GENESIS, items: vec![Item::Outcome(outcome.clone())] }
}

fn is_accepted(slot: u64, reports: Vec<Report>) -> bool {
    outcome::is_valid(&Outcome { slot: Slot(slot), reports }, committee(), 2)
}

#[test]
fn an_answer_with_f_plus_one_reports_is_agreed_on() {
    assert_eq!(agreed(&[(0, Some(1)), (1, Some(1)), (2, Some(2))]), Agreed::Answer(digest(1)));
    assert_eq!(agreed(&[(0, None), (1, Some(2)), (3, Some(2))]), Agreed::Answer(digest(2)));
    // One report may be a Byzantine replica's.
    assert_eq!(agreed(&[(0, Some(1)), (1, Some(2)), (2, Some(3))]), Agreed::Disagree);
    assert_eq!(agreed(&[(0, Some(1)), (1, Some(2)), (2, None)]), Agreed::Disagree);
    // Missing answers never count as equal.
    assert_eq!(agreed(&[(0, Some(1)), (1, None), (2, None)]), Agreed::Silent);
    assert_eq!(agreed(&[(0, None), (1, None), (2, None)]), Agreed::Silent);
}

#[test]
fn an_answer_that_depends_on_an_unexecuted_call_does_not_count() {
    let results = |answers: &[[Option<u8>; 2]], committee, rules| {
        let reports = (0..).zip(answers).map(|(reporter, answers)| unsigned(reporter, answers));
        outcome::results(&Outcome { slot: Slot(3), reports: reports.collect() }, committee, rules)
    };
    let both = [Some(1), Some(2)];
    let second = [None, Some(2)];
    let none = [None, None];
    let silent = [Agreed::Silent; 2];
    let answered = [Agreed::Silent, Agreed::Answer(digest(2))];
    // A Byzantine replica hides its first answer, and confirms the second.
    let three = Committee::new(3, FaultModel::Hybrid).unwrap();
    assert_eq!(results(&[both, second], three, ChainRules::NEWEST), silent);
    assert_eq!(results(&[both, second, none], committee(), ChainRules::NEWEST), silent);
    assert_eq!(results(&[both, second, none], committee(), ChainRules::V1), answered);
    // The answers of instances that did not execute the first call count.
    assert_eq!(results(&[both, second, second], committee(), ChainRules::NEWEST), answered);
}

#[test]
fn all_replicas_pick_the_same_of_two_answers_with_enough_reports() {
    let pairs = [(0, Some(2)), (1, Some(2)), (2, Some(1)), (3, Some(1))];
    assert_eq!(agreed(&pairs), Agreed::Answer(digest(1)));
}

#[test]
fn any_quorum_of_unanimous_reports_gives_the_same_results() {
    let reports: Vec<_> = (0..4).map(|replica| unsigned(replica, &[Some(1), Some(2)])).collect();
    let unanimous = outcome::unanimous(reports.iter(), committee()).unwrap();
    for left_out in 0..4 {
        let rest = reports.iter().filter(|report| report.reporter.0 != left_out).cloned();
        let outcome = Outcome { slot: Slot(3), reports: rest.collect() };
        assert_eq!(outcome::results(&outcome, committee(), ChainRules::NEWEST), unanimous);
    }
}

#[test]
fn fewer_than_all_unequal_or_silent_reports_are_not_unanimous() {
    let all = |answers: [&[Option<u8>]; 4]| {
        let reports: Vec<_> = (0..4).zip(answers).map(|(r, it)| unsigned(r, it)).collect();
        outcome::unanimous(reports.iter(), committee())
    };
    let one = &[Some(1)][..];
    let two = &[Some(2)][..];
    assert!(all([one, one, one, one]).is_some());
    assert!(all([one, one, one, two]).is_none());
    assert!(all([&[None], &[None], &[None], &[None]]).is_none());
    let three: Vec<_> = (0..3).map(|replica| unsigned(replica, one)).collect();
    assert!(outcome::unanimous(three.iter(), committee()).is_none());
    let again = three.iter().chain(&three[..1]);
    assert!(outcome::unanimous(again, committee()).is_none(), "one replica counts once");
}

#[test]
fn an_answer_is_kept_for_a_while_after_its_slot_is_certified() {
    let mut outcomes = outcomes(128);
    let report = unsigned(0, &[Some(1)]);
    let answers = vec![Some(Response::new(200))];
    outcomes.restore(Record::<u8>::Report { report, answers }, Slot(0));
    let slot = Slot(3);
    let ask = Message::<u8>::AskAnswer { slot, digest: digest(1) };
    outcomes.forget(slot);
    assert!(outcomes.wants(ReplicaId(1), &ask, slot));
    outcomes.forget(Slot(100));
    assert!(!outcomes.wants(ReplicaId(1), &ask, Slot(100)));
}

/// A replica that lags by more than a window sees one outcome for a slot, and later another one.
#[test]
fn the_first_outcome_for_a_slot_counts_however_far_ahead_it_came() {
    let outcome = |answers: [Option<u8>; 3]| {
        let reports = (0..).zip(answers).map(|(replica, answer)| unsigned(replica, &[answer]));
        Outcome { slot: Slot(3), reports: reports.collect() }
    };
    let first = outcome([Some(1), Some(1), Some(2)]);
    let second = outcome([None; 3]);
    let mut outcomes = outcomes(1);
    outcomes.on_decided(Slot(4), &holding(&first), Slot(0));
    outcomes.on_decided(Slot(5), &holding(&second), Slot(0));
    assert_eq!(outcomes.ordered(Slot(3)), Some(&first));
    // An outcome does not count for a slot that is not earlier, or that is stable.
    outcomes.on_decided(Slot(3), &holding(&second), Slot(3));
    outcomes.forget(Slot(3));
    assert_eq!(outcomes.ordered(Slot(3)), None);
}

#[test]
fn an_outcome_needs_a_quorum_of_distinct_reports_on_the_same_slot_and_calls() {
    let report = |replica| unsigned(replica, &[Some(1)]);
    assert!(is_accepted(3, vec![report(0), report(1), report(3)]));
    assert!(!is_accepted(3, vec![report(0), report(1)]), "two reports are not a quorum");
    assert!(
        !is_accepted(4, vec![report(0), report(1), report(3)]),
        "the reports are on another slot"
    );
    assert!(!is_accepted(3, vec![report(0), report(1), report(1)]), "one replica reports twice");
    assert!(!is_accepted(3, vec![report(1), report(0), report(3)]), "the reports are not sorted");
    assert!(!is_accepted(3, vec![report(0), report(1), report(9)]), "a reporter is not a member");
    let longer = unsigned(3, &[Some(1), Some(1)]);
    assert!(!is_accepted(3, vec![report(0), report(1), longer]), "the numbers of answers differ");
    let empty = |replica| unsigned(replica, &[]);
    assert!(!is_accepted(3, vec![empty(0), empty(1), empty(3)]), "the reports hold no answers");
    let many = |replica| unsigned(replica, &[None; 3]);
    assert!(!is_accepted(3, vec![many(0), many(1), many(3)]), "more calls than a slot may have");
    assert!(!is_accepted(3, Vec::new()));
}

#[test]
fn a_batch_holds_at_most_one_outcome_and_only_with_service_instances() {
    let reports = || (0..3).map(|replica| unsigned(replica, &[Some(1)])).collect();
    let outcome = || Item::Outcome(Outcome { slot: Slot(3), reports: reports() });
    let batch = |items| Batch { time: GENESIS, items };
    let instances = Admission::new(&Config { has_instances: true, ..config() });
    let judge = |admission: &Admission, items| admission.judge(&batch(items), None);
    use quorate_protocol::Verdict;
    assert_eq!(judge(&instances, vec![outcome()]), Verdict::Accepted);
    assert_eq!(judge(&instances, vec![outcome(), item(put(1, "a", "1"))]), Verdict::Accepted);
    assert_eq!(judge(&instances, vec![outcome(), outcome()]), Verdict::Refused);
    assert_eq!(judge(&admission(), vec![outcome()]), Verdict::Refused);
}

#[test]
fn two_reports_of_one_replica_about_one_slot_convict_it_and_nobody_else() {
    let domain = Domain::new(policy().origin_text());
    let signer = |replica: u16| VoteSigner::Mac { keyring: keyring(), replica: ReplicaId(replica) };
    let report = |replica: u16, answer: u8| {
        let answers = vec![Some(digest(answer))];
        outcome::report(&domain, &signer(replica), ReplicaId(replica), Slot(3), answers)
    };
    let verifier = verifier();
    let holds = |accused: u16, first: &Report, second: &Report| {
        let pair = (&first.to_wire()[..], &second.to_wire()[..]);
        let check = |claims: &[Claim]| verifier.check(claims);
        is_valid_double_report(&domain, ReplicaId(accused), pair, check)
    };
    let first = report(2, 1);
    let second = report(2, 2);
    let accusation = outcome::charge(&first, &second);
    assert_eq!((accusation.replica, accusation.charge), (ReplicaId(2), "double-report"));
    assert!(holds(2, &first, &second));
    assert!(!holds(1, &first, &second), "another replica signed the reports");
    assert!(!holds(2, &first, &first), "the reports are equal");
    assert!(!holds(2, &first, &report(1, 2)), "the reports come from two replicas");
    let forged = Report { signature: Signature([1; 64]), ..second.clone() };
    assert!(!holds(2, &first, &forged), "one report is forged");
    let elsewhere = Report { slot: Slot(4), ..second };
    assert!(!holds(2, &first, &elsewhere), "the reports are on two slots");
}

#[test]
fn a_report_without_its_replicas_signature_is_refused() {
    let domain = Domain::new(policy().origin_text());
    let mut claims = Vec::new();
    unsigned(2, &[Some(1)]).claims(&domain, &mut claims);
    assert_eq!(claims.len(), 1);
    assert!(!verifier().check(&claims));
}

// --- answers -----------------------------------------------------------------------------------

fn call(number: u8) -> Call {
    let request = Arc::new(put(number, "a", "1"));
    Call { index: Index(u64::from(number)), time: GENESIS, seed: digest(0), request }
}

fn code_of(answer: &Response) -> String {
    let body = String::from_utf8_lossy(&answer.body).into_owned();
    body.split("\"code\":\"").nth(1).unwrap_or("").split('"').next().unwrap().to_owned()
}

#[test]
fn an_answer_is_agreed_on_as_the_exchange_covers_it() {
    let rules = ExecutionRules::from(&config());
    let given = Response::new(200).with_field("x-request-id", "7").with_field("etag", " \"a\" ");
    let admitted = answers::admitted(&rules, &[call(1)], vec![Some(given)]);
    let answer = admitted[0].as_ref().unwrap();
    assert_eq!(answer.field("etag"), Some("\"a\""));
    assert_eq!(answer.field("x-request-id"), None);
    assert_eq!(answer.field("cache-control"), Some("no-store, no-transform"));
}

#[test]
fn an_error_replaces_an_answer_that_no_proof_can_cover() {
    let rules = ExecutionRules { body_max: 10, ..ExecutionRules::from(&config()) };
    let long = Response::new(200).with_body("text/plain", vec![b'a'; 11]);
    let odd = Response::new(200).with_field("etag", "\u{e4}");
    let early = Response::new(103);
    let given = vec![Some(long), Some(odd), Some(early), None];
    let calls = [call(1), call(2), call(3), call(4)];
    let admitted = answers::admitted(&rules, &calls, given);
    let codes: Vec<_> = admitted.iter().map(|it| it.as_ref().map(code_of)).collect();
    let expected = ["copy-too-large", "copy-uncoverable", "copy-uncoverable"];
    assert_eq!(codes[..3], expected.map(|code| Some(code.to_owned())));
    assert_eq!(codes[3], None);
}

#[test]
fn answers_to_one_slot_are_bounded_together() {
    let version = ChainRules::V1;
    let rules = ExecutionRules { body_max: 3 << 20, version, ..ExecutionRules::from(&config()) };
    let large = || Some(Response::new(200).with_body("text/plain", vec![b'a'; 3 << 20]));
    let calls = [call(1), call(2), call(3)];
    let admitted = answers::admitted(&rules, &calls, vec![large(), large(), large()]);
    let statuses: Vec<_> = admitted.iter().flatten().map(|answer| answer.status).collect();
    assert_eq!(statuses, [200, 200, 502]);
}

#[test]
fn an_instance_cannot_pretend_that_a_request_never_reached_it() {
    let rules = ExecutionRules::from(&config());
    let silent = answers::no_agreement_error(&rules, &call(1).request, Agreed::Silent).unwrap();
    let admitted = answers::admitted(&rules, &[call(1)], vec![Some(silent.clone())]);
    let answer = admitted[0].as_ref().unwrap();
    assert_eq!(code_of(answer), "copy-uncoverable");
    let exchange =
        |response: &Response| Exchange { request: call(1).request, response: response.clone() };
    assert!(was_called(rules.version, &exchange(answer)));
    assert!(!was_called(rules.version, &exchange(&silent)));
    assert!(was_called(
        rules.version,
        &exchange(
            &answers::no_agreement_error(&rules, &call(1).request, Agreed::Disagree).unwrap()
        )
    ));
    assert!(
        answers::no_agreement_error(&rules, &call(1).request, Agreed::Answer(digest(1))).is_none()
    );
}

// --- execution ---------------------------------------------------------------------------------

fn with_instances() -> Execution {
    let service = Box::new(quorate_service::Elsewhere::default());
    Execution::genesis(
        service,
        ExecutionRules { has_instances: true, ..ExecutionRules::from(&config()) },
    )
}

fn ordered(execution: &Execution, requests: &[Request]) -> Ordered {
    let items = requests.iter().map(|request| item(request.clone())).collect();
    let time = UnixMillis(GENESIS.0 + 10 * (1 + execution.record().slot.0));
    Ordered::new(execution.record().slot.next(), Some(Arc::new(Batch { time, items })))
}

#[test]
fn a_slot_calls_the_instances_only_for_new_requests() {
    let mut execution = with_instances();
    let slot = ordered(&execution, &[put(1, "a", "1"), put(2, "b", "2"), put(1, "a", "1")]);
    let before = *execution.record();
    let calls = execution.calls(&slot);
    assert_eq!(calls.iter().map(|call| call.index.0).collect::<Vec<_>>(), [1, 2]);
    assert_eq!(*execution.record(), before, "nothing was executed");
    let answer = |text: &str| Response::new(200).with_body("text/plain", text.to_owned());
    let executed = execution.execute_answered(&slot, vec![answer("one"), answer("two")]);
    let bodies =
        executed.fresh.iter().map(|it| it.exchange.as_ref().unwrap().response.body.clone());
    assert_eq!(bodies.collect::<Vec<_>>(), ["one", "two"]);
    let again = ordered(&execution, &[put(2, "b", "2")]);
    assert!(execution.calls(&again).is_empty());
}

#[test]
fn calls_that_are_listed_ahead_equal_those_after_the_earlier_slot() {
    let mut execution = with_instances();
    let requests = Vec::from_iter((0..40).map(|n| put(n, "a", "1")));
    let first = ordered(&execution, &requests[..36]);
    // It repeats requests from both blocks of the replay table that the first slot begins.
    let items = requests[30..].iter().map(|request| item(request.clone())).collect();
    let batch = Batch { time: UnixMillis(GENESIS.0 + 20), items };
    let second = Ordered::new(first.slot().next(), Some(Arc::new(batch)));
    let (slot, ahead) = execution.calls_ahead([&first, &second].into_iter()).unwrap();
    execution.execute_answered(&first, vec![Response::new(200); 36]);
    assert_eq!((slot, ahead.len()), (second.slot(), 4));
    assert_eq!(ahead, execution.calls(&second));
}

#[test]
fn an_audit_refuses_an_answer_that_hides_a_new_request_from_its_instance() {
    use crate::pipeline::execute::{key_reused, replay_table_full, signature_outside_window};
    let begin = || {
        let rules = ExecutionRules::from(&config());
        let rules = ExecutionRules { has_instances: true, version: ChainRules::V2, ..rules };
        Execution::genesis(Box::new(quorate_service::Elsewhere::default()), rules)
    };
    let request = put(1, "a", "1");
    let passes = |answer: Response| {
        let mut execution = begin();
        let (mut recorder, _) = recorder(&execution);
        let slot = ordered(&execution, std::slice::from_ref(&request));
        let items = recorder.record(execution.execute_answered(&slot, vec![answer])).items;
        assert!(begin().replay_slot(&items).is_ok(), "the forger has recomputed the roots");
        begin().audit_slot(&items, None).is_ok()
    };
    let repeated = Response::new(200).with_field("first-answer", "1");
    for hiding in [repeated, key_reused(), signature_outside_window(), replay_table_full()] {
        assert!(!passes(hiding.clone()), "{hiding:?}");
    }
    let rules = ExecutionRules::from(&config());
    for agreed in [Agreed::Silent, Agreed::Disagree] {
        assert!(passes(answers::no_agreement_error(&rules, &request, agreed).unwrap()));
    }
    assert!(passes(Response::new(200)));
}

#[test]
fn a_log_of_agreed_answers_leads_to_the_same_state_and_no_other_answers_do() {
    let mut execution = with_instances();
    let (mut recorder, _) = recorder(&execution);
    let slot = ordered(&execution, &[put(1, "a", "1"), put(2, "b", "2")]);
    let answers = vec![Response::new(201), Response::new(204)];
    let recorded = recorder.record(execution.execute_answered(&slot, answers));
    let mut items = recorded.items.to_vec();
    let mut replayed = with_instances();
    replayed.replay_slot(&items).unwrap();
    assert_eq!(replayed.record(), execution.record());
    assert_ne!(replayed.record().service, with_instances().record().service);
    let exchange = items[1].exchange.as_mut().unwrap();
    exchange.response = exchange::with_defaults(Response::new(404), &Coverage::default());
    // All entries of a slot name the state after it.
    assert_eq!(with_instances().replay_slot(&items).unwrap_err().index, Index(1));
}
