//! The load: bursts of the kill loop's operations.
//!
//! A burst starts when the previous one is answered. So a slow machine gets no more requests than a
//! fast one, and no retry can fall outside the small key window.

use super::route::{Outcome, Route, Servers, keyed};
use crate::kill_loop::{
    history::KeyRequest,
    keys::{Keys, LastCounter},
    load::{Acknowledged, push},
    random::Random,
};
use quorate_client::Call;
use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::task::JoinSet;

/// How many clients run at a time, and how many operations each sends in a burst.
const CLIENTS: usize = 4;
const OPERATIONS: usize = 4;

/// The number of operations per key. It is small, so that later writes do not hide a lost one:
/// every key is read at the end.
const KEY_OPERATIONS: u64 = 10;

/// All clients of a site, and the responses that they got.
pub(super) struct Clients {
    pub(super) route: Route,
    pub(super) keys: Keys,
    pub(super) acknowledged: Mutex<Vec<Acknowledged>>,
    seed: u64,
    started: AtomicU64,
}

impl Clients {
    pub(super) fn new(servers: Servers, prefix: &'static str, seed: u64) -> Self {
        let (route, keys) = (Route::new(servers), Keys::new(prefix, KEY_OPERATIONS));
        Self { route, keys, acknowledged: Mutex::default(), seed, started: AtomicU64::new(0) }
    }

    pub(super) fn answered(&self) -> usize {
        self.acknowledged.lock().unwrap().len()
    }

    /// Runs one burst, and waits until all its soft receipts are final.
    pub(super) async fn burst(self: Arc<Self>) {
        let clients = (0..CLIENTS).map(|client| self.clone().run_client(client));
        clients.collect::<JoinSet<_>>().join_all().await;
    }

    async fn run_client(self: Arc<Self>, client: usize) {
        let mut random = Random::new(self.seed, self.started.fetch_add(1, Relaxed));
        let (mut last, mut responses) = (LastCounter::default(), Vec::new());
        for turn in 0..OPERATIONS {
            let pending = self.keys.draw(&mut random, &mut last);
            match self.route.send(client + turn, &keyed(pending.call())).await {
                Outcome::Answered(response) => {
                    self.keys.record_response(pending, response.status, &response.body, &mut last);
                    push(&self.acknowledged, response.clone());
                    responses.push(response);
                }
                Outcome::NotAgreed(body) => self.keys.record_no_agreement(pending, &body),
                Outcome::NotSent => self.keys.withdraw(pending),
                Outcome::Unknown => {}
            }
        }
        for response in &responses {
            self.route.settle(response).await;
        }
    }

    /// Repeats an idempotent request until the service itself has responded.
    pub(super) async fn send_with_retries(self: Arc<Self>, call: Call) -> Acknowledged {
        for gateway in 0.. {
            if let Outcome::Answered(response) =
                self.route.send(gateway, &keyed(call.clone())).await
            {
                push(&self.acknowledged, response.clone());
                self.route.settle(&response).await;
                return response;
            }
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
        unreachable!("the site's timeout ends the wait")
    }

    /// Reads every key that was ever used, and adds the reads to the histories.
    pub(super) async fn read_all(self: Arc<Self>) -> BTreeMap<String, Option<u32>> {
        let read = |key: String| {
            let clients = self.clone();
            async move {
                let pending = clients.keys.begin(key.clone(), KeyRequest::Get);
                let Acknowledged { status, body, .. } =
                    clients.clone().send_with_retries(pending.call()).await;
                (
                    key,
                    clients.keys.record_response(
                        pending,
                        status,
                        &body,
                        &mut LastCounter::default(),
                    ),
                )
            }
        };
        let keys: Vec<_> = self.keys.histories.cas_counts().into_keys().collect();
        let mut values = BTreeMap::new();
        for chunk in keys.chunks(2 * CLIENTS) {
            values.extend(chunk.iter().cloned().map(read).collect::<JoinSet<_>>().join_all().await);
        }
        values
    }
}

/// Returns a write to a key that has no history.
pub(crate) fn put(key: &str, body: Vec<u8>) -> Call {
    Call { method: "PUT".into(), body: body.into(), ..get(key) }
}

pub(crate) fn get(key: &str) -> Call {
    Call::get(format!("/kv/{key}"), "?")
}
