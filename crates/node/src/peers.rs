//! Handles the frames that replicas exchange over their links.
//!
//! | module | job |
//! |---|---|
//! | `dispatch` | passes each incoming frame to the inbox, or to one of the next four modules |
//! | `carrier` | sends large bodies separately from their messages |
//! | `checkpoints` | compares and fetches the checkpoints of a service's program |
//! | `versions` | fetches and supplies the versions of that program |
//! | `secret_shares` | collects the shares of the secret that all replicas have in common |
//! | `offer_window` | decides when a gateway may offer another large body |
//! | `offers` | chooses the replicas to which a large body is offered |
//! | `pages` | sends pages of the log to peers that lag |
//! | `sequencers` | queues the events for the server of layer 2's sequencers |
//! | `faults` | drops, delays or repeats frames when an operator injects a fault |

pub(crate) mod carrier;
pub(crate) mod checkpoints;
pub(crate) mod dispatch;
pub(crate) mod faults;
mod offer_window;
mod offers;
pub(crate) mod pages;
pub(crate) mod secret_copies;
pub(crate) mod secret_shares;
pub(crate) mod sequencers;
pub(crate) mod versions;
