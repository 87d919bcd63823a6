//! Layer 2: a sequencer answers requests at once, and the replicas (the *base layer*) settle them.
//!
//! | module | contents |
//! |---|---|
//! | [`units`] | positions, and times on the two clocks |
//! | [`record`] | an ordered request, with its time and deadline |
//! | [`keys`] | idempotency keys, for at-most-once execution |
//! | [`signatures`] | verdicts on signatures, which other threads can prepare |
//! | [`execute`] | the execution of one record, which is the same everywhere |
//! | [`layer`] | who may lead, and which batches are accepted |
//! | [`rules`] | the settings that the policy fixes |
//! | [`message`] | messages to the base layer, and its answers |
//! | [`layered`] | the base layer's side: a service that wraps the user's |
//! | [`ticker`] | when a replica advances the clock for a forced request |
//! | [`thresholds`] | a sequencer's size limits |
//! | [`chain`] | a sequencer's records, and the resulting state |
//! | [`taken`] | the forced requests before a checkpoint |
//! | [`answers`] | the cache for retries and final receipts |
//! | [`accusation`] | evidence that a client builds from its soft receipt |
//! | [`port`] | a sequencer's inputs and effects |
//! | [`sequencer`] | leader and standby, without I/O |
//! | [`derive`](mod@derive) | the order of layer 2, derived from the base layer's log |
//! | [`base`] | both ends of the links between sequencers and replicas |
//! | [`node`] | a sequencer with its client for the base layer, as drivers run it |
//!
//! The named rules that comments cite are in `docs/internals/rules.md`.
//!
//! # Terms of the rules
//!
//! The *base layer* is the cluster of replicas. Sequencers *post* their records to the base layer,
//! each before its *deadline*. A record has a *position*, and is *final* once the base layer has
//! executed it. The others are the *tail*, and a *soft receipt* promises that one of them will
//! become final. The leader holds a *lease*, which it renews with *ticks*. It and a standby that
//! co-signs its records are a *pair*. After a pair ends, both can still post during a *notice
//! period*. These times are on the *layer clock*, which only the log's entries advance.

pub mod accusation;
pub mod answers;
pub mod base;
pub mod chain;
pub mod derive;
pub mod execute;
pub mod keys;
pub mod layer;
pub mod layered;
pub mod message;
pub mod node;
pub mod port;
pub mod record;
pub mod rules;
pub mod sequencer;
pub mod signatures;
pub mod taken;
pub mod thresholds;
pub mod ticker;
pub mod units;

pub use layered::Layered;
