//! Replicas under load, on machines of their own: how many requests a second they answer, and how
//! soon.
//!
//! The processes are production's pipeline, as in every run here, but nobody checks the answers.
//! Each replica has the wires of a machine of its own, and one thread that works in rounds as the
//! node's driver does. Clients stand beside the gateways, and each asks again when it was answered.
//! What sockets, TLS and HTTP cost is not modelled.
//!
//! | file | holds |
//! |---|---|
//! | this | what is run, and what came of it |
//! | `machines` | the machines, and what is under way between them |

mod machines;
#[cfg(test)]
mod tests;

use crate::{
    network::{Bandwidth, Delay, Network},
    regions::Region,
};
use machines::Fleet;
use quorate_protocol::EngineKind;
use std::{collections::BTreeMap, time::Duration};

/// What part of the requests is not counted: queues fill first.
const WARM_UP_DIVISOR: usize = 4;

/// What is run.
#[derive(Clone, Debug)]
pub struct Setting {
    /// The ordering engine.
    pub engine: EngineKind,
    /// How many replicas there are.
    pub replicas: u16,
    /// Where they stand, in their order, round and round.
    pub regions: Vec<Region>,
    /// Bits a second into and out of a machine.
    pub bits_per_s: u64,
    /// Bytes of content that each request has.
    pub payload: usize,
    /// The most requests in a batch.
    pub batch: usize,
    /// Clients, which are dealt to the living gateways from the last one down.
    pub clients: usize,
    /// How many answers end the run.
    pub requests: usize,
    /// When it ends otherwise, from the first request on.
    pub time_max: Duration,
    /// The engine's patience.
    pub view_timeout: Duration,
    /// What befalls which replica, and when.
    pub incidents: Vec<(Duration, u16, Incident)>,
}

/// What may befall a replica.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Incident {
    /// All that it computes takes so many times as long.
    Slowed(u32),
    /// It is killed, and its clients leave.
    Killed,
    /// It sends no messages of this kind.
    Withholds(&'static str),
}

/// One answer to a client.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Answer {
    /// When, from the first request on.
    pub at: Duration,
    /// How long the client waited.
    pub took: Duration,
    /// At which gateway.
    pub gateway: usize,
}

/// What came of it.
#[derive(Clone, Debug, PartialEq)]
pub struct Load {
    /// All answers, in their order.
    pub answers: Vec<Answer>,
    /// Bytes that each machine sent.
    pub sent_bytes: Vec<u64>,
    /// Messages on the wires, by their kind.
    pub messages: BTreeMap<&'static str, u64>,
    /// How busy the thread of the busiest replica was, of 1.
    pub busiest: f64,
}

impl Load {
    fn counted(&self) -> &[Answer] {
        &self.answers[self.answers.len() / WARM_UP_DIVISOR..]
    }

    /// Answers a second.
    #[must_use]
    pub fn requests_per_s(&self) -> f64 {
        match self.counted() {
            [first, between @ .., last] if last.at > first.at => {
                (between.len() + 1) as f64 / (last.at - first.at).as_secs_f64()
            }
            _ => 0.0,
        }
    }

    /// The median latency at some gateways.
    #[must_use]
    pub fn median(&self, includes: impl Fn(usize) -> bool) -> Duration {
        let answers = self.counted().iter().filter(|answer| includes(answer.gateway));
        let mut all: Vec<Duration> = answers.map(|answer| answer.took).collect();
        all.sort_unstable();
        all.get(all.len() / 2).copied().unwrap_or_default()
    }
}

impl Setting {
    /// 512-byte writes in batches of 200, over 1 Gbit/s, replicas in ten regions of the world.
    #[must_use]
    pub fn worldwide(engine: EngineKind, replicas: u16) -> Self {
        let first = Region::named("eastus").unwrap_or_default();
        Self {
            engine,
            replicas,
            regions: first.spread(Region::all().count()),
            bits_per_s: 1_000_000_000,
            payload: 512,
            batch: 200,
            clients: replicas.into(),
            requests: 1_000,
            time_max: Duration::from_secs(600),
            // Nobody is to be suspected: under load a request waits for long.
            view_timeout: Duration::from_secs(60),
            incidents: Vec::new(),
        }
    }

    /// Runs it.
    ///
    /// # Errors
    /// Why it does not come to an end, in words.
    pub fn run(&self) -> Result<Load, String> {
        Fleet::start(self)?.run()
    }

    /// The least one-way delay from the first machine to one of them.
    #[must_use]
    pub fn distance(&self, replica: usize) -> Duration {
        let region = |at: usize| self.regions.get(at % self.regions.len().max(1)).copied();
        region(0).unwrap_or_default().one_way(region(replica).unwrap_or_default())
    }

    fn network(&self) -> Network {
        let rate = self.bits_per_s;
        Network {
            delay: Delay::Regions { regions: self.regions.clone(), jitter_permille: 0 },
            in_order: true,
            bandwidth: Some(Bandwidth {
                up: rate,
                down: rate,
                inside: None,
                overseas: None,
                site: None,
            }),
            ..Network::even(Duration::ZERO, Duration::ZERO)
        }
    }
}
