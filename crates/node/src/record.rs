//! Says who did what, and when: the rows of a search through the log, and the proof of one.
//!
//! Users choose paths and bodies, so whoever prints them must pass them through
//! [`visible`](quorate_system::text::visible).
//!
//! | module | job |
//! |---|---|
//! | `filter` | says which entries are wanted |
//! | `row` | describes one entry |
//! | `events` | puts the members' own requests into words |
//! | `signers` | names a request's organisation and person |
//! | `masking` | hides credentials |
//! | `proof` | makes the file that proves one exchange |
//! | [`token`] | admits the operator to the search of the operations page |

mod events;
mod filter;
mod masking;
mod proof;
mod row;
mod signers;
pub mod token;

pub use filter::{Filter, Needle, PathPattern, Prefilter, StatusPattern};
pub use masking::masked;
pub use proof::{Inclusion, ProofPage};
pub use row::{Mark, Row, RowKind, RowMaker};
pub use signers::{Organisations, Signer};
