//! The simulated service, in Rust and as a program.
//!
//! A response is a hash of the request, its position, time and seed, and the previous response for
//! the same path. So any difference between two executions shows in their responses.

use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use quorate_proof::sha256;
use quorate_rollup::units::Position;
use quorate_service::{Context, Service, State};
use quorate_types::{Call, Digest, Request, Response, Wire as _};

/// The response for this path depends on nothing, so a Byzantine sequencer can predict it.
pub(super) const CONSTANT_PATH: &str = "/constant";

pub(super) fn constant_response() -> Response {
    Response::new(204)
}

/// The service in Rust.
pub(super) struct HashChains;

impl Service for HashChains {
    fn handle(&mut self, cx: &mut Context<'_>, request: &Request) -> Response {
        if request.path == CONSTANT_PATH {
            return constant_response();
        }
        let before = cx.state().get(&request.path).cloned();
        let inputs = (before, sha256(&request.body), cx.index(), cx.now(), cx.rng().next_u64());
        let digest = sha256(&inputs.to_wire());
        cx.state().put(&request.path, digest.0.to_vec());
        Response::new(200).with_body("text/plain", digest.to_string())
    }
}

/// What a program keeps at a switch.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Default)]
pub(super) struct Files {
    /// The first position that they do not include.
    pub(super) next: Position,
    pub(super) version: Option<Digest>,
    items: Vec<(Bytes, Bytes)>,
}

/// The service as a program. Its responses also show its version, and where it was started.
#[derive(Debug)]
pub(super) struct Program {
    pub(super) started_at: Position,
    version: Option<Digest>,
    state: State,
}

impl Program {
    pub(super) fn start(files: &Files) -> Self {
        let state = files.items.iter().cloned().collect();
        Self { started_at: files.next, version: files.version, state }
    }

    pub(super) fn call(&mut self, call: &Call) -> Response {
        let mut cx = Context::new(call.time, call.index, call.seed, "", &mut self.state);
        let mut response = HashChains.handle(&mut cx, &call.request);
        if !response.body.is_empty() {
            let start = format!(" {} {}", self.started_at, self.version.map_or(0, |it| it.0[0]));
            response.body = [&response.body, start.as_bytes()].concat().into();
        }
        response
    }

    /// Returns the files from which `version`, or else the same version, continues at `next`.
    pub(super) fn files(&self, next: Position, version: Option<Digest>) -> Files {
        let items = self.state.iter().map(|(key, value)| (key.to_vec().into(), value.clone()));
        Files { next, version: version.or(self.version), items: items.collect() }
    }
}
