//! Tests layer 2 with a program, whose instances are slow, crash, and differ.

use crate::{accusations::accuse, net::Network};
use quorate_rollup::{
    accusation::AccusationError, layered::PendingEntry, sequencer::RequestStatus, units::Position,
};
use quorate_service::{Context, Kv, Service as _, State, drive};
use quorate_types::{Call, Digest, Index, Response, Salt, UnixMillis};

/// A key-value instance that returns its own number at `/who`, and crashes at `/crash`.
pub(crate) struct Program {
    number: usize,
    state: State,
    pub(crate) ready_at: u64,
    version: Option<Digest>,
    /// The position at which it was started. Its answers to `/start` show that, and its version.
    since: Position,
}

/// What a program keeps at a switch.
#[derive(Clone, Default)]
pub(crate) struct Files {
    pub(crate) next: Position,
    pub(crate) version: Option<Digest>,
    pub(crate) state: State,
}

impl Program {
    pub(crate) fn new(number: usize) -> Self {
        Self::resume(number, &Files::default())
    }

    pub(crate) fn resume(number: usize, files: &Files) -> Self {
        Self {
            number,
            state: files.state.clone(),
            ready_at: 0,
            version: files.version,
            since: files.next,
        }
    }

    pub(crate) fn switch(&self, next: Position, version: Option<Digest>) -> Files {
        Files { next, version: version.or(self.version), state: self.state.clone() }
    }

    pub(crate) fn call_at(&mut self, now: u64, call: &Call) -> Option<Response> {
        if now < self.ready_at { Some(Response::new(503)) } else { self.call(call) }
    }

    pub(crate) fn call(&mut self, call: &Call) -> Option<Response> {
        let mut cx = Context::new(call.time, call.index, call.seed, "", &mut self.state);
        match call.request.path.as_str() {
            "/crash" => {
                self.state = State::new();
                None
            }
            "/start" => {
                let text = format!("{} {}", self.since, self.version.map_or(0, |it| it.0[0]));
                Some(Response::new(200).with_body("text/plain", text))
            }
            "/who" => Some(Response::new(200).with_body("text/plain", self.number.to_string())),
            _ => Some(Kv.handle(&mut cx, &call.request)),
        }
    }

    pub(crate) fn execute(&mut self, mut entry: PendingEntry<'_>) -> Response {
        while let Some(call) = entry.next_call() {
            let answer = self.call(call).expect("no such request is ordered");
            entry.add_answer(answer);
        }
        entry.finish()
    }
}

pub(crate) fn pair(seed: u64) -> Network {
    let mut net = Network::with(seed, true);
    net.until("a pair", Network::is_settled);
    assert_eq!(ask(&mut net, "PUT", "/kv/a"), Ok(201));
    net
}

/// Sends a request to s0, and returns the answer's status or the refusal's code.
pub(crate) fn ask(net: &mut Network, method: &str, path: &str) -> Result<u16, String> {
    let mut request = drive::request(method, path, "");
    request.salt = Salt(net.rng.bytes());
    let ticket = net.send(0, request);
    net.until("an answer", |net| net.requests[&ticket].answer.is_some());
    let answer = net.requests[&ticket].answer.clone().unwrap();
    answer.map(|answer| answer.response.status).map_err(|refusal| refusal.code.to_string())
}

#[test]
fn a_request_that_kills_the_instance_is_never_ordered() {
    let mut net = pair(1);
    assert_eq!(ask(&mut net, "POST", "/crash"), Err("copies-silent".into()));
    assert_eq!(ask(&mut net, "GET", "/kv/a"), Ok(200));
    assert_eq!((net.check_promises(), net.sequencer(0).status().soft), (2, 2));
}

#[test]
fn an_answer_that_differs_between_instances_is_not_promised_and_spoils_no_other() {
    let mut net = pair(2);
    let other = net.put(0);
    assert_eq!(ask(&mut net, "GET", "/who"), Err("copies-disagree".into()));
    assert!(matches!(net.requests[&other].answer, Some(Ok(_))));
    assert_eq!(ask(&mut net, "GET", "/kv/a"), Ok(200));
    net.until("all final", Network::is_settled);
    net.check_promises();
}

#[test]
fn a_sequencer_is_not_convicted_for_what_its_program_answers() {
    let mut net = pair(3);
    net.kill(1);
    assert_eq!(ask(&mut net, "GET", "/who"), Ok(200));
    net.boot(1);
    net.until("all final", Network::is_settled);
    let (client, answer) = net.soft().last().unwrap();
    assert!(matches!(net.sequencer(0).request_status(&answer.id), RequestStatus::Unconfirmed));
    let verdict = accuse(&net, &client.request, answer)[0].check(&net.base.policy);
    assert_eq!(verdict, Err(AccusationError::Nondeterministic));
}

#[test]
fn an_instance_that_lost_its_state_is_restored() {
    for (sequencer, first) in [(0, Err("copies-disagree".to_owned())), (1, Ok(200))] {
        let mut net = pair(4);
        net.programs[sequencer].state = State::new();
        assert_eq!(ask(&mut net, "GET", "/kv/a"), first);
        net.run(2_000);
        assert_eq!(ask(&mut net, "GET", "/kv/a"), Ok(200));
        assert_eq!(net.check_promises(), 2);
    }
}

#[test]
fn sequencers_continue_after_a_batch_on_which_the_instances_disagreed() {
    let mut net = pair(5);
    net.kill(1);
    net.base.disputes = true;
    assert_eq!(ask(&mut net, "PUT", "/kv/b"), Ok(201));
    let id = net.soft().last().unwrap().1.id;
    net.until("it is unconfirmed", |net| {
        matches!(net.sequencer(0).request_status(&id), RequestStatus::Unconfirmed)
    });
    net.boot(1);
    net.until("a pair", Network::is_settled);
    net.run(1_000);
    assert_eq!(ask(&mut net, "GET", "/kv/b"), Ok(200));
    assert_eq!(net.check_promises(), 2);
}

#[test]
fn an_overdue_request_is_abandoned_when_the_instances_stop_answering() {
    for (path, follows_silence, status) in [("/kv/a", false, 201), ("/crash", true, 502)] {
        let mut net = Network::with(6, true);
        let request = drive::request("GET", &net.force(path), "");
        let (hosted, program) = net.base.hosted.as_mut().unwrap();
        let mut statuses = (2..60).map(|entry| {
            let (time, request) =
                (UnixMillis(net.base.time.0 + 250 * entry), request.clone().into());
            let call = Call { index: Index(entry), time, seed: Digest::ZERO, request };
            program.execute(hosted.begin(&call, follows_silence)).status
        });
        assert_eq!(statuses.find(|status| *status != 202), Some(status));
    }
}
