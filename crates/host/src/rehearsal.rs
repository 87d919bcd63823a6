//! Tries a switch on a sealed copy of the real data, before the replica votes for it.
//!
//! A rehearsal decides only its own replica's vote. No replay depends on it, so any release may
//! improve it. Lost data, a failed save or a version that does not start is a *fault*. A rehearsal
//! that can tell nothing leaves a *doubt*. Both withhold the vote.
//!
//! A *mark* is a word that a successful write had in a value of its body or query, and that no
//! earlier response had. A *probe* is a request that asks for data: a logged `GET`, a `GET` of a
//! write's path or `Location`, or a `POST` that shows another request's mark and answers equally
//! twice, as in GraphQL. A *repeat* is a logged write, or a read with a 4xx other than 404, that is
//! sent both to the restarted instance and to a *control* that has not restarted. A new version
//! gets no repeats, because it may accept more. Paths with `logout` or `signout` are never sent
//! again.
//!
//! The sample is bounded, so a client can crowd marks out of it, and can cause rehearsals by
//! inventing kinds. Messages name paths and entries, but no query or body.
//!
//! Each module uses only those after it.
//!
//! | module | job |
//! |---|---|
//! | `hold` | stores why a replica withholds its vote for a checkpoint |
//! | `rehearser` | runs one rehearsal at a time, and remembers what the passes have covered |
//! | `parts` | prepares one beside the replica's instance, within limits of room and memory |
//! | `scratch` | runs its sealed instances |
//! | `changes` | finds the files that they change |
//! | `outage` | goes back in the log, if the program has used something up |
//! | `script` | decides which instances start |
//! | `judge` | judges what the probes show after the switch |
//! | `unsaved` | finds writes that leave no trace |
//! | `refusals` | finds locks that a restart lifts |
//! | `expecting` | finds out what the probes show before the switch |
//! | `observer` | sends the probes, and logs in again |
//! | `stage` | says what all those need of a program |
//! | `verdict` | puts the result into words |
//! | `survey` | finds the kinds of calls that no pass has covered |
//! | `kinds` | says what a kind is, and holds the covered ones |
//! | `repeats` | chooses the requests that are sent with and without a restart |
//! | `comparison`, `runs` | compare answers, of probes and of the doctor's runs |
//! | `logins` | finds the requests that issued a probe's credentials |
//! | `probes` | chooses the requests that ask for data |
//! | `marks` | finds the words that clients wrote |
//! | `credentials`, `routes`, `values`, `words` | take requests and responses apart |

mod changes;
mod comparison;
mod credentials;
mod expecting;
mod hold;
mod judge;
mod kinds;
mod logins;
mod marks;
mod observer;
mod outage;
mod parts;
mod probes;
mod refusals;
mod rehearser;
mod repeats;
mod routes;
mod runs;
mod scratch;
mod script;
mod stage;
mod survey;
#[cfg(test)]
pub(crate) mod tests;
mod unsaved;
mod values;
mod verdict;
mod words;

pub use comparison::is_denial;
pub use hold::{Doubt, Hold};
pub use marks::is_write;
pub use parts::RehearsalParts;
pub use rehearser::Rehearser;
pub use routes::DiscardedRoutes;
pub use runs::ShownData;
pub use scratch::NO_ROOM;
pub use verdict::{Fault, FaultKind, Pass, Verdict};
