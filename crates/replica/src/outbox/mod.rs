//! Delivers the calls that a service keeps in its outbox, and wakes the service for its timers.
//!
//! The outbox is part of the service's state, so a call commits or rolls back with its request.
//! Replicas reach it through three ordered requests ([`OutboxRequest`]): a *poll* lists calls, a
//! *fetch* returns one, and a *result* settles it. Nothing here is stored.
//!
//! - **Polls.** Every exchange but a fetch makes a poll due. So do a start, a gap in the log, and
//!   the time that the last poll named. Replicas with lower ids go first, and one poll serves all.
//! - **Each attempt has its own fetch** (rule `fetch-before-call`). So a replay, an audit or a
//!   lagging replica sends nothing.
//! - **Replicas take turns** (rule `turns-never-extend`). The ID's hash picks the first. A turn
//!   is longer than an attempt, so that attempts do not overlap. An observation ends it early.
//!   A replica that was out of touch has no turn in the first round. Later rounds follow the wall
//!   clock.
//! - **An observation** is a receiver's response, signed by the replica that got it. A replica
//!   orders it in a poll, until enough of them form a result (rule `signed-results`).
//! - **A refusal of one operator is no result,** unless it lasts until that replica's next turn.
//! - **Admission** lets nothing else reach the three routes (rule `guarded-outbox`).

mod call;
mod contact;
mod first_round;
mod listing;
mod options;
mod polls;
mod request;
mod rules;
mod sender;

pub use call::ATTEMPT_TIME;
pub use options::CallOptions;
pub use request::{CallObservation, CallResult, OutboxRequest, Vouched, is_outbox_path};
pub use rules::{Destination, OutboxRules};
pub use sender::{Backlog, CallProblem, CallSender, Delivery, ReceiverReply};
