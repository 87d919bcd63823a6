//! Serves the gateway and the operations listener.
//!
//! | module | job |
//! |---|---|
//! | `current` | passes each call to the current epoch, and repeats it in the next |
//! | `backend` | submits requests, and reports status and metrics |
//! | `repeated` | keeps a client from getting the response to another's key |
//! | `problems` | lists the faults of this member |
//! | `members`, `policies` | follow proposals to change members; serve the policies of all groups |
//! | `published` | reads proofs, exchanges, checkpoints and tiles from the log |
//! | `search` | searches the log for the operations page |
//! | `activity` | reports open votes, a rehearsal, and how the instances last responded |
//! | `acceptance` | submits an operator's acceptance of a replay difference |
//! | `base_server` | serves the sequencers of layer 2 over their links |
//! | `sequencers` | polls the sequencers of layer 2 for their status |
//! | `router` | passes requests to the groups that own their tenants |
//! | `sites` | reports the sites, and waits for their certificates |
//! | `mail` | shows the program's mail that waits |
//! | `outbox` | delivers the service's calls to other services |
//! | `ticks` | orders ticks while forced requests of layer 2 wait |
//! | `probes` | orders probes until a quiet replica can erase its overdue requests |

pub(crate) mod acceptance;
mod activity;
pub(crate) mod aggregates;
pub(crate) mod backend;
pub(crate) mod base_server;
pub(crate) mod current;
pub(crate) mod mail;
mod members;
pub(crate) mod outbox;
mod policies;
pub(crate) mod probes;
mod problems;
pub(crate) mod published;
pub(crate) mod repeated;
pub(crate) mod router;
mod search;
pub(crate) mod sequencers;
mod sites;
pub(crate) mod ticks;
