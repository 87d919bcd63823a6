//! Rehearses programs that are functions.

mod cases;
mod coverage;
mod files;
mod locks;
mod outages;
mod program;

use super::probes::LoggedCalls;
use proptest::test_runner::{Config, RngSeed};
use quorate_types::{Exchange, Index, Request, Response, Salt};

pub(crate) fn seeded() -> Config {
    Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() }
}

/// Builds a request from a method and a target, such as `GET /teas?page=2`.
pub(super) fn request(line: &str, headers: &[(&str, &str)], body: &str) -> Request {
    let (method, target) = line.split_once(' ').unwrap();
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    Request {
        method: method.into(),
        path: path.into(),
        query: format!("?{query}"),
        fields: headers.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect(),
        body: body.to_owned().into(),
        salt: Salt([0; 16]),
        signature: None,
    }
}

pub(super) fn exchange(line: &str, body: &str, status: u16, answer: &str) -> Exchange {
    let response = Response { body: answer.to_owned().into(), ..Response::new(status) };
    Exchange { request: request(line, &[], body).into(), response }
}

impl LoggedCalls for Vec<Exchange> {
    fn call(&self, entry: Index) -> Option<Exchange> {
        self.get(entry.0 as usize).cloned()
    }
}
