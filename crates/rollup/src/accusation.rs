//! Evidence that a client builds from its soft receipt. Checking it needs only the policy.
//!
//! | charge | a sequencer signed an outcome at a position, and |
//! |---|---|
//! | `two-answers` | it signed another outcome at that position in the same term |
//! | `false-answer` | the quorum executed the order that it signed, with another outcome there |
//!
//! A void receipt is no evidence: a later term can fill its position again, and an honest sequencer
//! may lose its tail. So the charge of a false answer needs an [`OrderProof`].
//!
//! A third charge, `two-orders`, is for two seals with different orders in one term. A file of
//! evidence is `{"id": SEQUENCER, "evidence": {"charge": .., "messages": [.., ..]}}`, with both
//! messages in Base64. They are signed seals for `two-orders`, and otherwise this module's Borsh
//! types.

use crate::{
    message::{BATCH_BYTES_MAX, BaseAnswer, Batch, evidence_json, has_signed},
    record::fold_digest,
};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use quorate_proof::{
    Policy, ReceivedResponse, SentRequest, Strict,
    receipt::{BatchProof, LayerSeats, ReceiptError, Seal, Word, outcome_of, verify_soft},
    tree::root_from_path,
};
use quorate_types::{Digest, Signature, Wire as _};

/// The charge of signing two outcomes for one position in one term.
pub const TWO_ANSWERS: &str = "two-answers";

/// The charge of signing an outcome that differs from the quorum's.
pub const FALSE_ANSWER: &str = "false-answer";

/// A sequencer's signature on the outcome at one position. It reveals neither request nor response.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Statement {
    /// The position.
    pub position: u64,
    /// The outcome's hash.
    pub leaf: Digest,
    /// The Merkle path from the leaf to the seal's root.
    pub path: Vec<Digest>,
    /// The seal that was signed.
    pub seal: Seal,
    /// Whether it was signed as a seal or as a promise.
    pub kind: Word,
    /// The sequencer's signature.
    pub signature: Signature,
}

/// The quorum's outcome at one position. It reveals neither request nor response.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct QuorumOutcome {
    /// The outcome's hash.
    pub leaf: Digest,
    /// The Merkle path from the leaf to the batch's root.
    pub path: Vec<Digest>,
    /// The proof of the batch.
    pub batch: BatchProof,
}

/// Proves that a batch has the order that a statement refers to.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub enum OrderProof {
    /// The accused sealed the batch in the statement's term, and a term has only one order.
    Seal(Box<Seal>, Signature),
    /// These records lead from the end of the statement's seal to the end of the batch.
    Records(Vec<Bytes>),
}

/// The evidence that contradicts a statement.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub enum Contradiction {
    /// Another statement by the same sequencer.
    Own(Statement),
    /// The quorum's outcome.
    Quorum(QuorumOutcome, OrderProof),
}

/// A signed statement, and the proof that it is false.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Accusation {
    /// The index of the accused sequencer in the policy.
    pub sequencer: u8,
    /// The statement that it signed.
    pub statement: Statement,
    /// The proof that the statement is false.
    pub contradiction: Contradiction,
}

/// The reason why an accusation convicts nobody.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum AccusationError {
    /// A signature or a path of a statement is wrong.
    #[error("the accused did not sign this outcome")]
    Unsigned,
    /// The proof of the batch, or the path to it, is wrong.
    #[error("no quorum proves this outcome at this position")]
    Unproven,
    /// The two outcomes are equal.
    #[error("both outcomes are the same")]
    SameOutcome,
    /// The two statements are about different positions or terms.
    #[error("the receipts are not about the same position in the same term")]
    Unrelated,
    /// The batch may have other records.
    #[error("the promise is void, and nothing shows that the quorum executed the promised order")]
    OrderUnproven,
    /// A program may be nondeterministic, so even an honest sequencer's instance can differ.
    #[error("the quorum did not confirm the answer, but a program need not be deterministic")]
    Nondeterministic,
}

impl Statement {
    /// Returns each signer of an answer's soft receipt, by index in the policy, with its statement.
    pub fn from_answer(
        policy: &Policy,
        sent: &SentRequest,
        received: &ReceivedResponse,
    ) -> Result<Vec<(u8, Self)>, ReceiptError> {
        let receipt = verify_soft(policy, &Strict, sent, received)?.receipt;
        let (position, seal) = (receipt.place, receipt.seal);
        let (outcome, _) =
            outcome_of(policy, (sent, received), (position, receipt.time, receipt.salt))?;
        let sequencers = LayerSeats::parse(policy.text())?.all;
        let signed = [(Word::Promise, Some(receipt.promise)), (Word::Seal, receipt.second)];
        let statements = signed.into_iter().filter_map(|(kind, signer)| {
            let (name, signature) = signer?;
            let (sequencer, _) = (0..).zip(&sequencers).find(|(_, known)| known.name == name)?;
            let (leaf, path) = (outcome.leaf(), receipt.path.clone());
            Some((sequencer, Self { position, leaf, path, seal, kind, signature }))
        });
        Ok(statements.collect())
    }

    fn check(&self, sequencer: u8, policy: &Policy) -> Result<(), AccusationError> {
        let Seal { first, next, outcomes, .. } = self.seal;
        let offset = self.position.checked_sub(first).zip(next.checked_sub(first));
        let root =
            offset.and_then(|(index, size)| root_from_path(&self.leaf, index, size, &self.path));
        let is_signed = is_signed(policy, sequencer, &self.seal, self.kind, &self.signature);
        (is_signed && root == Some(outcomes)).then_some(()).ok_or(AccusationError::Unsigned)
    }
}

impl QuorumOutcome {
    /// Verifies this outcome at `position`, and returns the replicas' answer to the batch.
    pub fn check(&self, position: u64, policy: &Policy) -> Result<BaseAnswer, AccusationError> {
        let (batch, _) =
            self.batch.verify(policy, &Strict).map_err(|_| AccusationError::Unproven)?;
        let index = position.checked_sub(batch.first).ok_or(AccusationError::Unproven)?;
        let root = root_from_path(&self.leaf, index, batch.count, &self.path);
        let answer = BaseAnswer::parse(&self.batch.answer).filter(|_| root == Some(batch.outcomes));
        answer.ok_or(AccusationError::Unproven)
    }
}

impl OrderProof {
    /// Builds the proof from a batch. It prefers a seal, which reveals nobody's requests.
    pub fn from_batch(
        batch: &Batch,
        sequencer: u8,
        statement: &Statement,
        policy: &Policy,
    ) -> Self {
        let mut signatures = batch.signatures.iter().map(|(_, signature)| *signature);
        let signature =
            signatures.find(|own| is_signed(policy, sequencer, &batch.seal, Word::Seal, own));
        if let Some(signature) = signature.filter(|_| batch.seal.epoch == statement.seal.epoch) {
            return Self::Seal(Box::new(batch.seal), signature);
        }
        let sealed = usize::try_from(statement.seal.next.saturating_sub(batch.first));
        Self::Records(batch.records.iter().skip(sealed.unwrap_or(usize::MAX)).cloned().collect())
    }
}

/// Whether a sequencer of the policy signed a seal with this kind of signature.
fn is_signed(policy: &Policy, signer: u8, seal: &Seal, kind: Word, signature: &Signature) -> bool {
    let sequencers = LayerSeats::parse(policy.text()).unwrap_or_default().all;
    has_signed(&sequencers, signer, seal.text(kind, policy.origin_text()), signature)
}

impl Accusation {
    /// Returns [`TWO_ANSWERS`] or [`FALSE_ANSWER`].
    pub fn charge(&self) -> &'static str {
        match self.contradiction {
            Contradiction::Own(_) => TWO_ANSWERS,
            Contradiction::Quorum(..) => FALSE_ANSWER,
        }
    }

    /// Checks that the accusation convicts the sequencer.
    pub fn check(&self, policy: &Policy) -> Result<(), AccusationError> {
        let Self { sequencer, statement, contradiction } = self;
        statement.check(*sequencer, policy)?;
        match contradiction {
            Contradiction::Own(other) => {
                other.check(*sequencer, policy)?;
                if other.position != statement.position || other.seal.epoch != statement.seal.epoch
                {
                    return Err(AccusationError::Unrelated);
                }
                (other.leaf != statement.leaf).then_some(()).ok_or(AccusationError::SameOutcome)
            }
            Contradiction::Quorum(quorum, order) => {
                let answer = quorum.check(statement.position, policy)?;
                if quorum.leaf == statement.leaf {
                    return Err(AccusationError::SameOutcome);
                }
                if answer.unconfirmed.is_some() {
                    return Err(AccusationError::Nondeterministic);
                }
                let is_proven = self.proves_order(order, &answer.layer.chain, policy);
                is_proven.then_some(()).ok_or(AccusationError::OrderUnproven)
            }
        }
    }

    fn proves_order(&self, order: &OrderProof, executed: &Digest, policy: &Policy) -> bool {
        let promised = &self.statement.seal;
        match order {
            OrderProof::Seal(seal, signature) => {
                (seal.epoch, &seal.chain) == (promised.epoch, executed)
                    && is_signed(policy, self.sequencer, seal, Word::Seal, signature)
            }
            OrderProof::Records(records) => fold_digest(promised.chain, records) == *executed,
        }
    }

    /// Returns the JSON that `quorate verify --evidence` reads.
    pub fn to_json(&self) -> String {
        let messages = [self.statement.to_wire(), self.contradiction.to_wire()];
        evidence_json(self.sequencer, self.charge(), messages)
    }

    /// Decodes an accusation from the two messages in its JSON, if they are well-formed.
    pub fn from_messages(sequencer: u16, [first, second]: &[Vec<u8>; 2]) -> Option<Self> {
        Some(Self {
            sequencer: u8::try_from(sequencer).ok()?,
            statement: Statement::from_wire(first, 4096).ok()?,
            contradiction: Contradiction::from_wire(second, 2 * BATCH_BYTES_MAX).ok()?,
        })
    }
}
