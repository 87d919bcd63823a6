use super::{
    log::{GENESIS_MS, key},
    net::{Net, SECRET, salt},
};
use crate::{
    base::{
        client::{ClientEffect, ClientInput, Question},
        server::ServerInput,
        wire::{FromReplica, ProvenEntry, Refused, ToReplica},
    },
    layered::{ProgramLayer, waiting_requests},
    message::OVERDUE_HEADER,
    port::Input,
    rules::LayerRules,
    ticker::tick,
    units::Position,
};
use quorate_crypto::Role;
use quorate_proof::{Coverage, signature_base, signature_params};
use quorate_replica::{
    acceptance::{Scope, SignedScope},
    checkpoints::PackedState,
    difference::Parts,
};
use quorate_service::drive;
use quorate_types::{ClientSignature, Digest, Index, ReplicaId, Request, Signature};
use std::sync::Arc;

/// The number of slots after which a forced request is overdue.
const OVERDUE_SLOTS: u64 = 50;

fn post(post: u64, bytes: usize) -> Question {
    Question::Post { post, path: "batch", body: vec![0; bytes].into() }
}

/// Returns the receiver and the body's size of each order so far.
fn orders(net: &Net) -> Vec<(u16, usize)> {
    let order = |(to, message): &(u16, ToReplica)| match message {
        ToReplica::Order { request, .. } => Some((*to, request.body.len())),
        _ => None,
    };
    net.sent.iter().filter_map(order).collect()
}

/// Returns a signed request with a header that only its digest covers.
fn client_request() -> Request {
    let (key, mut request) = (key(Role::Client, 9), drive::request("PUT", "/kv/a", "tea"));
    let fields = [("idempotency-key", "\"order-number-one\""), ("x-shop", "north")];
    request.fields = fields.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let params = signature_params(GENESIS_MS / 1_000, &key.public());
    let mut signature =
        ClientSignature { key: key.public(), params, signature: Signature([0; 64]) };
    let base = signature_base(&request, "dev.localhost", &signature).unwrap();
    signature.signature = key.sign(base.as_bytes());
    Request { signature: Some(signature), ..request }
}

fn logged_request(net: &Net, entry: Index) -> Request {
    Request::clone(&net.log.item(entry).unwrap().exchange.unwrap().request)
}

/// Returns the forced requests in the records of a read.
fn forced_requests(inputs: Vec<Input>) -> Vec<(Index, Request)> {
    let pages = inputs.into_iter().flat_map(|input| match input {
        Input::Derived(records, _) | Input::History(records, _) => records,
        _ => Vec::new(),
    });
    pages.flat_map(|derived| derived.records).map(|(_, forced)| forced.unwrap()).collect()
}

#[test]
fn a_silent_replica_delays_only_the_first_post_and_only_by_its_head_start() {
    let mut net = Net::new();
    net.forge = Box::new(|replica, _| replica != 0);
    assert!(matches!(net.answer(post(1, 9)), (Input::PostAnswered { post: 1, .. }, 300)));
    assert!(matches!(net.answer(post(2, 9)), (Input::PostAnswered { post: 2, .. }, 0)));
    assert_eq!(net.log.size(), 4, "each post was executed once");
}

#[test]
fn the_proven_answer_to_an_earlier_equal_post_is_not_accepted() {
    let mut net = Net::new();
    let mut first = None;
    net.forge = Box::new(move |replica, message| {
        if let (0, FromReplica::Ordered { result, .. }) = (replica, message) {
            *result = first.get_or_insert(result.clone()).clone();
        }
        true
    });
    for expected in [2, 3] {
        let (Input::PostAnswered { proof, .. }, 0) = net.answer(post(1, 9)) else { panic!() };
        assert_eq!(proof.facts.index, Index(expected));
    }
}

#[test]
fn a_second_post_follows_the_first_and_is_answered_after_it() {
    let mut net = Net::new();
    let mut is_first = true;
    net.forge = Box::new(move |_, message| {
        !(matches!(message, FromReplica::Ordered { .. }) && std::mem::take(&mut is_first))
    });
    net.ask(post(1, 1));
    net.ask(post(2, 2));
    net.run_until(|net| net.inputs.len() == 2);
    assert_eq!(orders(&net), [(0, 1), (0, 2), (1, 1)]);
    let in_order = matches!(
        net.inputs[..],
        [Input::PostAnswered { post: 1, .. }, Input::PostAnswered { post: 2, .. }]
    );
    assert!(in_order, "{:?}", net.inputs);
}

#[test]
fn a_large_post_is_sent_again_only_after_a_tick_or_a_lost_link() {
    let (large, small) = (100 << 10, tick(salt(0)).body.len());
    let mut net = Net::new();
    net.forge = Box::new(|replica, _| replica != 0);
    net.answer(post(1, large));
    assert_eq!(orders(&net), [(0, large), (1, small), (1, large)]);

    let mut net = Net::new();
    net.ask(post(1, large));
    net.link(0, false);
    assert_eq!(orders(&net), [(0, large), (1, large)]);
}

#[test]
fn the_size_of_the_log_counts_only_certificates_that_are_valid_and_current() {
    let mut net = Net::new();
    net.forge = Box::new(|replica, message| {
        if let (0, FromReplica::Certificate(certificate)) = (replica, message) {
            Arc::make_mut(certificate).head.size += 5;
        }
        true
    });
    assert!(matches!(net.answer(Question::LogSize), (Input::LogSize(Some(2)), 0)));
    // These certificates may have waited in a buffer since before the question.
    net.forge =
        Box::new(|replica, message| replica < 2 || !matches!(message, FromReplica::Current(_)));
    assert!(matches!(net.answer(Question::LogSize), (Input::LogSize(None), 1_000)));
}

#[test]
fn no_replica_can_hide_or_change_a_forced_request_in_a_read() {
    let changes: [fn(&mut ProvenEntry); 6] = [
        |entry| entry.exchange = None,
        |entry| entry.entry = entry.entry.replace("quorate-exchange/1", "quorate-mark/1"),
        |entry| {
            entry.exchange.as_mut().unwrap().response.fields.retain(|it| it.0 != OVERDUE_HEADER)
        },
        |entry| {
            let fields = &mut entry.exchange.as_mut().unwrap().response.fields;
            fields.push(("first-answer".to_owned(), "1".to_owned()));
        },
        |entry| _ = Arc::make_mut(&mut entry.exchange.as_mut().unwrap().request).fields.pop(),
        |entry| Arc::make_mut(&mut entry.exchange.as_mut().unwrap().request).signature = None,
    ];
    let mut net = Net::new();
    let entry = net.order(client_request());
    net.tick(OVERDUE_SLOTS);
    for change in changes {
        // The first page and the first signature come from a Byzantine replica.
        let (mut has_page, mut has_signature) = (false, false);
        net.forge = Box::new(move |_, message| {
            match message {
                FromReplica::Entries { entries, .. } if !std::mem::replace(&mut has_page, true) => {
                    entries.iter_mut().for_each(change);
                }
                FromReplica::Signature(_, named)
                    if !std::mem::replace(&mut has_signature, true) =>
                {
                    *named = None;
                }
                _ => {}
            }
            true
        });
        net.ask(Question::Read(Index(1)));
        assert_eq!(forced_requests(net.finish_read()), [(entry, logged_request(&net, entry))]);
    }
    let (history, _) = net.answer(Question::History(entry.next()));
    assert_eq!(forced_requests(vec![history]), [(entry, logged_request(&net, entry))]);
}

#[test]
fn a_replica_that_may_be_sending_a_page_is_not_asked_for_it_again() {
    let mut net = Net::new();
    net.forge = Box::new(|_, _| false);
    net.ask(Question::History(Index(1)));
    net.run_until(|net| net.now > 60_000);
    let asks = net.sent.iter().filter(|(_, sent)| matches!(sent, ToReplica::AskEntries { .. }));
    assert_eq!(asks.count(), 4, "each replica is asked once");
    // A replica that sends other messages has dropped the question.
    net.forge = Box::new(|_, _| true);
    net.run_until(|net| matches!(net.inputs[..], [Input::History(_, Index(2))]));
}

#[test]
fn the_warning_about_pruned_history_is_repeated_until_a_state_is_installed() {
    let warnings = |net: &Net| {
        let is_warning =
            |it: &&ClientEffect| matches!(it, ClientEffect::Warn(text) if text.contains("replay"));
        net.effects.iter().filter(is_warning).count()
    };
    let mut net = Net::new();
    net.tick(3);
    net.log.pruned = 4;
    net.ask(Question::History(Index(1)));
    net.run_until(|net| net.now > 90_000);
    assert_eq!(warnings(&net), 2);
    net.ask(Question::Read(Index(1)));
    assert!(net.finish_read().iter().any(|input| matches!(input, Input::Install(..))));
    net.run_until(|net| net.now > 180_000);
    assert_eq!(warnings(&net), 2);
}

#[test]
fn a_read_installs_the_state_once_if_the_log_is_pruned_or_far_ahead() {
    for (pruned, install_lag) in [(4, 1_000), (0, 0)] {
        let mut net = Net::with("", |settings| settings.install_lag = install_lag);
        let entry = net.order(client_request());
        net.tick(3);
        net.log.pruned = pruned;
        let mut has_page = false;
        net.forge = Box::new(move |_, message| {
            if let FromReplica::State { page, .. } = message
                && !std::mem::replace(&mut has_page, true)
            {
                page.items.pop();
            }
            true
        });
        net.ask(Question::Read(Index(1)));
        let inputs = net.finish_read();
        let [
            _,
            Input::Install(state, Index(7)),
            Input::ReadBegan(_),
            Input::Derived(_, Index(8)),
            _,
        ] = &inputs[..]
        else {
            panic!("{inputs:?}");
        };
        let [(Index(2), request)] = &waiting_requests(state)[..] else { panic!() };
        let (Input::Fetched(_, fetched), 0) = net.answer(Question::Forced(entry)) else { panic!() };
        assert_eq!(fetched.as_ref(), Some(request), "the state has filled the cache");
    }
}

#[test]
fn a_forced_request_is_fetched_only_while_it_waits() {
    let mut net = Net::new();
    let (forced, _) = net.answer(Question::Force(7, Box::new(client_request())));
    assert!(matches!(forced, Input::Forced(7, Ok(()))), "{forced:?}");
    let (Input::Fetched(_, request), 0) = net.answer(Question::Forced(Index(2))) else { panic!() };
    assert_eq!(request, Some(client_request()));
    assert!(!net.sent.iter().any(|(_, sent)| matches!(sent, ToReplica::AskEntries { .. })));
    net.tick(OVERDUE_SLOTS);
    assert!(matches!(net.answer(Question::Forced(Index(2))).0, Input::Fetched(_, None)));
}

#[test]
fn a_large_request_is_refused_only_if_a_correct_replica_refuses_it_or_none_answers() {
    for (refusing, answering, expected) in
        [(1, 4, None), (2, 4, Some("body-too-large")), (1, 1, Some("layer2-behind"))]
    {
        let mut net = Net::new();
        net.forge = Box::new(move |replica, message| {
            if let (true, FromReplica::Ordered { result, .. }) = (replica < refusing, message) {
                let (code, detail) = ("body-too-large".to_owned(), String::new());
                *result = Err(Refused { status: 413, code, detail });
            }
            replica < answering
        });
        let (forced, _) = net.answer(Question::Force(7, Box::new(client_request())));
        let Input::Forced(7, result) = forced else { panic!("{forced:?}") };
        assert_eq!(result.err().map(|refusal| refusal.code), expected);
    }
}

#[test]
fn a_checkpoint_before_the_wanted_position_is_fetched_once_and_does_not_block_the_read() {
    let rules = LayerRules { version_max: None, checkpoint_positions: Some(10) };
    let mut net = Net::with(&rules.lines(), |settings| settings.is_program = true);
    let announce = |net: &mut Net, replicas, next| {
        let state = PackedState { next: Index(next), digest: Digest::ZERO, bytes: 3 };
        (0..replicas).for_each(|it| net.tell_server(it, ServerInput::Checkpoints(vec![state])));
    };
    let adoptions = |net: &Net| {
        net.effects.iter().filter(|effect| matches!(effect, ClientEffect::Adopt(_))).count()
    };
    let saved = ProgramLayer::new(Coverage::default(), Vec::new(), net.log.policy.clone()).save();
    announce(&mut net, 2, 1);
    net.ask(Question::State(Position(10)));
    net.run_until(|net| adoptions(net) == 1);
    net.tell_client(ClientInput::Adopted(Some((Index(1), saved.clone().into()))));
    assert!(!net.finish_read().iter().any(|input| matches!(input, Input::Install(..))));

    announce(&mut net, 1, 2);
    net.ask(Question::State(Position(10)));
    net.finish_read();
    assert_eq!(adoptions(&net), 1, "one replica alone announces the newer state");
    announce(&mut net, 2, 2);
    net.run_until(|net| adoptions(net) == 2);

    net.ask(Question::State(Position(0)));
    net.tell_client(ClientInput::Adopted(Some((Index(2), saved.into()))));
    assert!(matches!(net.finish_read()[0], Input::Install(_, Index(2))));
}

#[test]
fn acceptances_are_found_after_pruned_entries() {
    let mut net = Net::new();
    net.tick(20);
    net.log.pruned = net.log.size();
    for replica in 0..3 {
        if replica == 2 {
            net.tick(7);
            let (accepted, _) = net.answer(Question::Acceptance(Index(1)));
            assert!(matches!(accepted, Input::Acceptance(Index(1), false)), "two are no quorum");
        }
        let (entry, path) = (Index(1), "/".to_owned());
        let scope = Scope { entry, parts: Parts::BODY, through: entry, methods: Vec::new(), path };
        let (signer, replica) = (key(Role::Cosign, replica), ReplicaId(replica.into()));
        let signature = signer.sign(&scope.statement(net.log.policy.origin_text(), replica));
        net.order(SignedScope { replica, scope, signature }.into_request(salt(0)));
    }
    assert!(matches!(net.answer(Question::Acceptance(Index(1))).0, Input::Acceptance(_, true)));
}

#[test]
fn the_secret_is_saved_once_when_a_correct_replica_has_sent_it() {
    let mut net = Net::with("", |settings| settings.needs_secret = true);
    net.forge = Box::new(|replica, message| {
        if let (0, FromReplica::Secret(secret)) = (replica, message) {
            secret.hash_seed += 1;
        }
        true
    });
    net.run_until(|net| net.now > 2_000);
    assert!(matches!(&net.effects[..], [ClientEffect::SaveSecret(secret)] if *secret == SECRET));
}
