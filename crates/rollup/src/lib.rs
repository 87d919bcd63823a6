//! Layer 2: a sequencer that answers at once, and the base layer that settles.
//!
//! | file | holds |
//! |---|---|
//! | [`record`] | what is ordered: requests, each with a time and an end |
//! | [`keys`] | at most once: which requests were executed |
//! | [`execute`] | one record's execution, the same function everywhere |
//! | [`layer`] | who may lead, and which batches count |
//! | [`message`] | what members send to the base layer, and what it answers |
//! | [`layered`] | the base layer's side: a service around the user's |
//! | [`ticker`] | when a replica moves the clock for a forced request |
//! | [`thresholds`] | the sizes at which a sequencer changes what it does |
//! | [`chain`] | the records that a member has, and the state that they lead to |
//! | [`answers`] | what was answered, for retries and receipts |
//! | [`accusation`] | evidence that a client makes of its soft receipt |
//! | [`port`] | what goes into a member, and what comes out |
//! | [`member`] | sequencer and standby, without IO |
//! | [`derive`](mod@derive) | from the base layer's log to the order of layer 2 |
//! | [`run`] | a member with sockets and a disk |

pub mod accusation;
pub mod answers;
pub mod chain;
pub mod derive;
pub mod execute;
pub mod keys;
pub mod layer;
pub mod layered;
pub mod member;
pub mod message;
pub mod port;
pub mod record;
pub mod run;
pub mod thresholds;
pub mod ticker;

pub use layered::Layered;
