//! Lets one simulated write stand for several. It then has no body, which would take most of a
//! run's time to hash. Links, threads and limits count the missing bytes all the same.

use super::{FleetConfig, REQUEST_BYTES};
use crate::world::process::PeerMessage;
use quorate_protocol::wire::{Body, Decided, Payload, PrePrepare};
use quorate_replica::Message;
use quorate_types::{Item, Request, Salt};

#[derive(Clone, Copy)]
pub(super) struct Weight {
    pub(super) requests: u16,
    payload: usize,
}

impl Weight {
    pub(super) fn of(config: &FleetConfig) -> Self {
        Self { requests: config.weight.get(), payload: config.payload }
    }

    fn body_bytes(self) -> usize {
        if self.requests == 1 { self.payload } else { 0 }
    }

    pub(super) fn write(self, key: &str) -> Request {
        Request {
            method: "PUT".to_owned(),
            path: format!("/kv/{key}"),
            query: "?".to_owned(),
            fields: vec![("content-type".to_owned(), "application/octet-stream".to_owned())],
            body: vec![b'q'; self.body_bytes()].into(),
            salt: Salt([0; 16]),
            signature: None,
        }
    }

    /// Converts a replica's limit on the bytes of requests.
    pub(super) fn scale_limit(self, bytes: usize) -> usize {
        let simulated = self.write(&"0".repeat(16)).bytes();
        let real = (simulated - self.body_bytes() + self.payload) * usize::from(self.requests);
        bytes * simulated / real
    }

    /// The bytes that a message lacks.
    pub(super) fn missing_bytes(self, message: &PeerMessage) -> u64 {
        let writes = match message {
            Message::Forward(all) => all.len(),
            Message::Engine(it) => match &it.body {
                Body::PrePrepare(PrePrepare { command: Some(command), .. })
                | Body::Decided(Decided { command: Some(command), .. })
                | Body::Payload(Payload { command, .. }) => {
                    command.items.iter().filter(|it| matches!(it, Item::Request(_))).count()
                }
                _ => 0,
            },
            _ => 0,
        };
        let real = (REQUEST_BYTES + self.payload) * usize::from(self.requests);
        (writes * (real - REQUEST_BYTES - self.body_bytes())) as u64
    }
}
