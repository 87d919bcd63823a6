//! Evidence that a client makes of its soft receipt. The policy alone decides whether it holds.
//!
//! | charge | a member signed an outcome at a place, and |
//! |---|---|
//! | `two-answers` | another one at that place, in the same epoch |
//! | `false-answer` | the quorum executed the very order that it signed, with another outcome there |
//!
//! A receipt that became void is no evidence: places are filled anew in later epochs, and an honest
//! member may lose its tail. So a false answer needs a [`Tie`] between the receipt and the batch.

use crate::{
    message::{BATCH_BYTES_MAX, BaseAnswer, Batch, sealers, signers},
    record::chain_digest,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use quorate_proof::{
    Policy, ReceivedResponse, SentRequest, Strict,
    receipt::{BatchProof, ReceiptError, Seal, Word, layer_members, outcome_of, verify_soft},
    tree::root_from_path,
};
use quorate_types::{Digest, Signature, Wire as _};

/// The charge of two outcomes for one place in one epoch.
pub const TWO_ANSWERS: &str = "two-answers";

/// The charge of an outcome that is not the quorum's.
pub const FALSE_ANSWER: &str = "false-answer";

/// A member's word for the outcome at one place. It shows neither request nor response.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Statement {
    /// The place.
    pub place: u64,
    /// The outcome's hash.
    pub leaf: Digest,
    /// From it to the seal's root.
    pub path: Vec<Digest>,
    /// What was signed.
    pub seal: Seal,
    /// As what.
    pub kind: Word,
    /// The member's signature.
    pub signature: Signature,
}

/// The quorum's outcome at one place. It shows neither request nor response.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Computed {
    /// The outcome's hash.
    pub leaf: Digest,
    /// From it to the batch's root.
    pub path: Vec<Digest>,
    /// The batch.
    pub batch: BatchProof,
}

/// What shows that a batch has the order that a statement is about.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub enum Tie {
    /// The accused sealed the batch in the statement's epoch, which has one order.
    Seal(Box<Seal>, Signature),
    /// These records lead from the end of the statement's seal to the end of the batch.
    Records(Vec<Bytes>),
}

/// What contradicts a statement.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub enum Contradiction {
    /// Another one by the same member.
    Own(Statement),
    /// The quorum.
    Quorum(Computed, Tie),
}

/// See the module.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Accusation {
    /// The accused, by its position in the policy.
    pub member: u8,
    /// What it said.
    pub statement: Statement,
    /// Why that is a lie.
    pub contradiction: Contradiction,
}

/// Why an accusation convicts nobody.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum Unfounded {
    /// A signature or a path of a statement is wrong.
    #[error("the accused did not sign this outcome")]
    Unsigned,
    /// The proof of the batch, or the path to it, is wrong.
    #[error("no quorum proves this outcome at this place")]
    Unproven,
    /// Nothing is contradicted.
    #[error("both outcomes are the same")]
    SameOutcome,
    /// Two statements that do not exclude each other.
    #[error("the receipts are not about the same place in the same epoch")]
    Unrelated,
    /// The batch may have other records.
    #[error("the promise is void, and nothing shows that the quorum executed the promised order")]
    Untied,
    /// An honest member's instance may answer otherwise than those of the replicas.
    #[error("the quorum did not confirm the answer, but a program need not be deterministic")]
    Nondeterministic,
}

impl Statement {
    /// What the signers of an answer's soft receipt said, each with its position in the policy.
    ///
    /// # Errors
    /// [`ReceiptError`] where the receipt does not hold.
    pub fn of_answer(
        policy: &Policy,
        sent: &SentRequest,
        received: &ReceivedResponse,
    ) -> Result<Vec<(u8, Self)>, ReceiptError> {
        let receipt = verify_soft(policy, &Strict, sent, received)?.receipt;
        let (position, seal) = (receipt.place, receipt.seal);
        let (outcome, _) =
            outcome_of(policy, (sent, received), (position, receipt.time, receipt.salt))?;
        let sequencers = layer_members(policy.text())?;
        let signed = [(Word::Promise, Some(receipt.promise)), (Word::Seal, receipt.second)];
        let statements = signed.into_iter().filter_map(|(kind, signer)| {
            let (name, signature) = signer?;
            let (sequencer, _) =
                (0..).zip(&sequencers).find(|(_, sequencer)| sequencer.name == name)?;
            let (leaf, path) = (outcome.leaf(), receipt.path.clone());
            Some((sequencer, Self { place: position, leaf, path, seal, kind, signature }))
        });
        Ok(statements.collect())
    }

    fn check(&self, sequencer: u8, policy: &Policy) -> Result<(), Unfounded> {
        let Seal { first, next, outcomes, .. } = self.seal;
        let offset = self.place.checked_sub(first).zip(next.checked_sub(first));
        let root =
            offset.and_then(|(index, size)| root_from_path(&self.leaf, index, size, &self.path));
        let sequencers = layer_members(policy.text()).unwrap_or_default();
        let text = self.seal.text(self.kind, policy.origin_text());
        let is_signed = !signers(&sequencers, &text, &[(sequencer, self.signature)]).is_empty();
        (is_signed && root == Some(outcomes)).then_some(()).ok_or(Unfounded::Unsigned)
    }
}

impl Computed {
    /// What the replicas answered to the batch, if they prove this outcome at this place.
    ///
    /// # Errors
    /// [`Unfounded::Unproven`].
    pub fn check(&self, position: u64, policy: &Policy) -> Result<BaseAnswer, Unfounded> {
        let (batch, _) = self.batch.verify(policy, &Strict).map_err(|_| Unfounded::Unproven)?;
        let index = position.checked_sub(batch.first).ok_or(Unfounded::Unproven)?;
        let root = root_from_path(&self.leaf, index, batch.count, &self.path);
        let answer = BaseAnswer::parse(&self.batch.answer).filter(|_| root == Some(batch.outcomes));
        answer.ok_or(Unfounded::Unproven)
    }
}

impl Tie {
    /// The best that a batch offers for a member's statement: a seal shows nobody's requests.
    #[must_use]
    pub fn in_batch(batch: &Batch, sequencer: u8, statement: &Statement, policy: &Policy) -> Self {
        let mut signatures = batch.signatures.iter().map(|(_, signature)| *signature);
        let signature =
            signatures.find(|signature| is_sealed(&batch.seal, (sequencer, *signature), policy));
        if let Some(signature) = signature.filter(|_| batch.seal.epoch == statement.seal.epoch) {
            return Self::Seal(Box::new(batch.seal), signature);
        }
        let sealed = usize::try_from(statement.seal.next.saturating_sub(batch.first));
        Self::Records(batch.records.iter().skip(sealed.unwrap_or(usize::MAX)).cloned().collect())
    }
}

fn is_sealed(seal: &Seal, signer: (u8, Signature), policy: &Policy) -> bool {
    let sequencers = layer_members(policy.text()).unwrap_or_default();
    !sealers(&sequencers, policy.origin_text(), seal, &[signer]).is_empty()
}

impl Accusation {
    /// [`TWO_ANSWERS`] or [`FALSE_ANSWER`].
    #[must_use]
    pub fn charge(&self) -> &'static str {
        match self.contradiction {
            Contradiction::Own(_) => TWO_ANSWERS,
            Contradiction::Quorum(..) => FALSE_ANSWER,
        }
    }

    /// Checks that it proves a lie.
    ///
    /// # Errors
    /// [`Unfounded`].
    pub fn check(&self, policy: &Policy) -> Result<(), Unfounded> {
        let Self { member: sequencer, statement, contradiction } = self;
        statement.check(*sequencer, policy)?;
        match contradiction {
            Contradiction::Own(other) => {
                other.check(*sequencer, policy)?;
                if (other.place, other.seal.epoch) != (statement.place, statement.seal.epoch) {
                    return Err(Unfounded::Unrelated);
                }
                (other.leaf != statement.leaf).then_some(()).ok_or(Unfounded::SameOutcome)
            }
            Contradiction::Quorum(quorum, order) => {
                let answer = quorum.check(statement.place, policy)?;
                if quorum.leaf == statement.leaf {
                    return Err(Unfounded::SameOutcome);
                }
                if answer.unconfirmed.is_some() {
                    return Err(Unfounded::Nondeterministic);
                }
                self.proves_order(order, &answer.layer.chain, policy)
                    .then_some(())
                    .ok_or(Unfounded::Untied)
            }
        }
    }

    fn proves_order(&self, order: &Tie, executed: &Digest, policy: &Policy) -> bool {
        let promised = &self.statement.seal;
        match order {
            Tie::Seal(seal, signature) => {
                (seal.epoch, &seal.chain) == (promised.epoch, executed)
                    && is_sealed(seal, (self.member, *signature), policy)
            }
            Tie::Records(records) => {
                records.iter().fold(promised.chain, |chain, record| chain_digest(&chain, record))
                    == *executed
            }
        }
    }

    /// The form in which `quorate verify --evidence` takes it.
    #[must_use]
    pub fn json(&self) -> String {
        let messages = [self.statement.to_wire(), self.contradiction.to_wire()];
        let messages = messages.map(|message| STANDARD.encode(message));
        let evidence = serde_json::json!({ "charge": self.charge(), "messages": messages });
        serde_json::json!({ "id": self.member, "evidence": evidence }).to_string() + "\n"
    }

    /// The accusation of a member by two messages; `None` where they are none.
    #[must_use]
    pub fn of_messages(sequencer: u16, [first, second]: &[Vec<u8>; 2]) -> Option<Self> {
        Some(Self {
            member: u8::try_from(sequencer).ok()?,
            statement: Statement::from_wire(first, 4096).ok()?,
            contradiction: Contradiction::from_wire(second, 2 * BATCH_BYTES_MAX).ok()?,
        })
    }
}
