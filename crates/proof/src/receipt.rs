//! The receipts of layer 2: a sequencer's immediate promise, and the quorum's later proof.
//!
//! A sequencer responds before the replicas do. In a **soft receipt**, the sequencer and its
//! standby sign a position, the exchange at that position, and the deadline for a quorum's proof. A
//! **final receipt** is the replicas' ordinary proof of the batch that contains the exchange, with
//! a Merkle path from the exchange to that batch. Verifying either needs the policy, but no
//! network.
//!
//! Public names and formats call a position a `place`, a term an `epoch`, and a sequencer a member.
//!
//! | module | contents |
//! |---|---|
//! | [`members`] | the sequencers that the policy names |
//! | [`seal`] | the statement that the sequencer and its standby sign |
//! | [`outcome`] | the Merkle leaf that represents one exchange in a seal or a batch |
//! | [`soft`] | the soft receipt, in the header `Quorate-Soft` |
//! | [`settled`] | the final receipt, in the header `Quorate-Final` |
//! | [`error`] | the reasons why a receipt is invalid |

pub mod error;
pub mod members;
pub mod outcome;
pub mod seal;
pub mod settled;
pub mod soft;

pub use error::ReceiptError;
pub use members::{LayerMember, LayerSeats, MembersError, layer_lines, layer_members};
pub use outcome::{Outcome, outcome_of};
pub use seal::{Seal, Word};
pub use settled::{
    BatchAnswer, BatchProof, FinalReceipt, FinalVerdict, final_receipt, verify_final,
};
pub use soft::{SoftReceipt, SoftVerdict, verify_soft};
