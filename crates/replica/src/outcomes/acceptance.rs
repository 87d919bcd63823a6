//! Differences between a replay and the log that operators have accepted.
//!
//! An instance that answers a logged request differently must not serve. If the difference is
//! harmless, such as a clock in an old page, operators accept it:
//!
//! 1. Each operator signs a [`Scope`] with its replica's cosign key. The policy holds that key, so
//!    an auditor needs nothing else to check the signature.
//! 2. A scope names entries and parts of their answers, never the new answer: a clock gives a
//!    different one in every replay.
//! 3. The signed scope is an ordinary request of the log. Every replica reports [`recorded`] as the
//!    answer, whatever its instance does, so it is ordered while no instance serves. It changes no
//!    rule of the chain, so it works on every chain.
//! 4. Only the signature counts, not the answer in the log. Every reader checks the signature.
//! 5. A scope covers only entries that were in the log when it was signed and when it was ordered.
//!    Ordering it again therefore covers nothing new.
//! 6. A difference is accepted once the operators whose scopes cover it satisfy the policy's
//!    quorum. Their scopes need not be equal.
//! 7. An acceptance follows the entries that it covers, and the log is pruned from its start. An
//!    instance that replays an entry therefore finds all acceptances of it.
//!
//! # Format
//!
//! The request **`accept-difference`** exists on every chain. Its body is (replica: u16, entry:
//! u64, parts: u8, through: u64, methods: list of strings, path: string, signature). The bits of
//! `parts` are 1 for the status, 2 for headers, 4 for the body and 8 for no response. The cosign
//! key signs the statement `quorate-accept-difference/1` over the other values, so the policy is
//! enough to check it. Replicas answer 200 with `quorate-accept-difference/1 recorded`.

use crate::outcomes::difference::Parts;
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_crypto::Domain;
use quorate_proof::{Policy, PolicyChain, SignatureCheck as _, Strict};
use quorate_types::{Exchange, Index, ReplicaId, Request, Response, Salt, Signature, Wire};
use std::collections::VecDeque;

/// The path of requests that hold a [`SignedScope`]. Gateways take no such request from clients.
pub const ACCEPT_PATH: &str = "/.well-known/quorate/accept-difference";

/// The most methods in one scope, and the longest of them in bytes.
const METHODS_MAX: usize = 32;
const METHOD_BYTES_MAX: usize = 64;

/// The longest path prefix, in bytes.
const PATH_BYTES_MAX: usize = 1_024;

/// More bytes than any valid signed scope has.
const BYTES_MAX: usize = 4_096;

/// How many acceptances of one operator count. The newest ones do.
pub(crate) const PER_OPERATOR_MAX: usize = 1_024;

/// The body of the answer to an acceptance.
const RECORDED: &str = "quorate-accept-difference/1 recorded\n";

/// The differences that an operator accepts.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Scope {
    /// The entry whose answer may differ.
    pub entry: Index,
    /// The parts of the answer that may differ.
    pub parts: Parts,
    /// The last of the later entries whose answers may differ in the same parts.
    pub through: Index,
    /// The methods of those later entries. Without any, the scope covers one entry.
    pub methods: Vec<String>,
    /// What the paths of those later entries begin with.
    pub path: String,
}

impl Scope {
    /// Checks that the scope can be ordered. The error is a sentence for the operator.
    pub fn check(&self) -> Result<(), String> {
        let is_method = |method: &String| {
            (1..=METHOD_BYTES_MAX).contains(&method.len())
                && method.bytes().all(|byte| byte.is_ascii_graphic())
        };
        let Self { entry, through, .. } = *self;
        if entry == Index(0) || entry > through {
            Err(format!("the log has requests in entries 1 to {through}, not {entry}"))
        } else if !self.parts.is_valid() {
            Err("name at least one known part of a response".to_owned())
        } else if self.methods.len() > METHODS_MAX || !self.methods.iter().all(is_method) {
            Err(format!("name at most {METHODS_MAX} methods, such as GET"))
        } else if !self.path.starts_with('/') || self.path.len() > PATH_BYTES_MAX {
            Err(format!("a path begins with `/` and has at most {PATH_BYTES_MAX} bytes"))
        } else {
            Ok(())
        }
    }

    /// The bytes that a replica's cosign key signs. No cosignature's message begins like them.
    #[must_use]
    pub fn statement(&self, origin: &str, replica: ReplicaId) -> Vec<u8> {
        Domain::new(origin).statement("quorate-accept-difference/1", &(replica, self))
    }

    fn covers(&self, entry: Index, request: &Request) -> bool {
        entry == self.entry
            || (self.entry..=self.through).contains(&entry)
                && self.methods.contains(&request.method)
                && request.path.starts_with(&self.path)
    }
}

/// An operator's acceptance, as a request of the log holds it.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct SignedScope {
    /// The operator's replica.
    pub replica: ReplicaId,
    /// What the operator accepts.
    pub scope: Scope,
    /// The replica's cosign key signs [`Scope::statement`].
    pub signature: Signature,
}

impl SignedScope {
    /// The acceptance in a request, if it holds one. Its signature is not checked.
    #[must_use]
    pub fn in_request(request: &Request) -> Option<Self> {
        let is_one = request.path == ACCEPT_PATH && request.method == "POST";
        let signed = is_one.then(|| Self::from_wire(&request.body, BYTES_MAX).ok())??;
        signed.scope.check().is_ok().then_some(signed)
    }

    /// The request that holds it.
    #[must_use]
    pub fn into_request(self, salt: Salt) -> Request {
        Request {
            method: "POST".to_owned(),
            path: ACCEPT_PATH.to_owned(),
            query: "?".to_owned(),
            fields: Vec::new(),
            body: self.to_wire().into(),
            salt,
            signature: None,
        }
    }

    fn is_signed(&self, policy: &Policy) -> bool {
        let statement = self.scope.statement(policy.origin_text(), self.replica);
        let cosigner = policy.witnesses().get(self.replica.position());
        cosigner.is_some_and(|it| Strict.check(&it.key, &statement, &self.signature))
    }
}

/// The answer that a replica gives instead of its instance, if the request is an acceptance.
#[must_use]
pub fn recorded(request: &Request) -> Option<Response> {
    let answer = |_| Response::new(200).with_body("text/plain; charset=utf-8", RECORDED);
    SignedScope::in_request(request).map(answer)
}

/// Whether the replicas answered an exchange as an acceptance. Older builds pass such a request to
/// their instances, and what those executed must be replayed.
pub(crate) fn is_recorded(Exchange { request, response }: &Exchange) -> bool {
    recorded(request).is_some_and(|it| it.status == response.status && it.body == response.body)
}

/// The valid acceptances in a part of the log.
#[derive(Clone, Debug)]
pub struct Acceptances {
    /// Those of each epoch, with its first index. Ids change hands, so epochs do not add up.
    epochs: Vec<(Index, EpochScopes)>,
}

impl Acceptances {
    /// Starts without any acceptance, for a chain whose members have not changed.
    #[must_use]
    pub fn new(policy: Policy) -> Self {
        Self { epochs: vec![(Index(0), EpochScopes::new(policy))] }
    }

    /// Starts without any acceptance.
    #[must_use]
    pub fn of_chain(chain: &PolicyChain) -> Self {
        let starts = [0].into_iter().chain(chain.proofs().map(|it| it.certificate.head.size));
        let epoch = |first| (Index(first), EpochScopes::new(chain.covering(first + 1).clone()));
        Self { epochs: starts.map(epoch).collect() }
    }

    /// Adds the epoch that begins at an index, unless it is known.
    pub fn add_epoch(&mut self, first: Index, policy: &Policy) {
        if self.epochs.last().is_some_and(|it| it.0 < first) {
            self.epochs.push((first, EpochScopes::new(policy.clone())));
        }
    }

    /// Reads a logged exchange. Returns whether it is a new, valid acceptance.
    pub fn read(&mut self, entry: Index, exchange: &Exchange) -> bool {
        self.epochs
            .iter_mut()
            .rfind(|it| it.0 <= entry)
            .is_some_and(|it| it.1.read(entry, exchange))
    }

    /// Whether a quorum of one epoch's operators accepts that these parts differ.
    #[must_use]
    pub fn is_accepted(&self, entry: Index, request: &Request, parts: Parts) -> bool {
        self.epochs.iter().any(|it| it.1.is_accepted(entry, request, parts))
    }

    /// Whether a quorum of one epoch's operators names this entry or its path.
    #[must_use]
    pub fn is_named(&self, entry: Index, request: &Request) -> bool {
        self.epochs.iter().any(|it| it.1.is_named(entry, request))
    }

    /// The operators who have accepted it in the newest epoch.
    #[must_use]
    pub fn accepted_by(&self, entry: Index, request: &Request, parts: Parts) -> Vec<ReplicaId> {
        self.epochs.last().map(|it| it.1.accepted_by(entry, request, parts)).unwrap_or_default()
    }

    /// Every acceptance, with its operator and its entry.
    pub fn all(&self) -> impl Iterator<Item = (ReplicaId, Index, &Scope)> {
        self.epochs.iter().flat_map(|it| it.1.all())
    }
}

#[derive(Clone, Debug)]
struct EpochScopes {
    policy: Policy,
    /// Each operator's scopes with the entries that record them, oldest first.
    scopes: Vec<VecDeque<(Index, Scope)>>,
}

impl EpochScopes {
    /// No acceptances yet, on the chain of this policy.
    fn new(policy: Policy) -> Self {
        Self { scopes: vec![VecDeque::new(); policy.witnesses().len()], policy }
    }

    /// Reads an entry of the log. Returns whether it adds an acceptance.
    fn read(&mut self, entry: Index, exchange: &Exchange) -> bool {
        let Some(signed) = SignedScope::in_request(&exchange.request) else { return false };
        let Some(scopes) = self.scopes.get_mut(signed.replica.position()) else { return false };
        let is_new = scopes.iter().all(|(_, scope)| *scope != signed.scope);
        if signed.scope.through >= entry || !is_new || !signed.is_signed(&self.policy) {
            return false;
        }
        if scopes.len() >= PER_OPERATOR_MAX {
            scopes.pop_front();
        }
        scopes.push_back((entry, signed.scope));
        true
    }

    /// Whether a quorum accepts that these parts of the answer to an entry's request differ.
    fn is_accepted(&self, entry: Index, request: &Request, parts: Parts) -> bool {
        self.policy.is_global_quorum(&self.accepting(entry, request, parts))
    }

    /// Whether a quorum covers an entry by its number or by a prefix of its path, and not only by
    /// its method.
    fn is_named(&self, entry: Index, request: &Request) -> bool {
        let names = |(_, scope): &(Index, Scope)| {
            scope.covers(entry, request) && (scope.entry == entry || scope.path != "/")
        };
        let naming: Vec<bool> = self.scopes.iter().map(|it| it.iter().any(names)).collect();
        self.policy.is_global_quorum(&naming)
    }

    /// The operators who accept it so far.
    fn accepted_by(&self, entry: Index, request: &Request, parts: Parts) -> Vec<ReplicaId> {
        let accepting = self.accepting(entry, request, parts).into_iter().zip(0..);
        accepting.filter(|(accepts, _)| *accepts).map(|(_, replica)| ReplicaId(replica)).collect()
    }

    /// Every acceptance, with its operator and the entry that records it.
    fn all(&self) -> impl Iterator<Item = (ReplicaId, Index, &Scope)> {
        self.scopes.iter().zip(0..).flat_map(|(scopes, replica)| {
            scopes.iter().map(move |(entry, scope)| (ReplicaId(replica), *entry, scope))
        })
    }

    fn accepting(&self, entry: Index, request: &Request, parts: Parts) -> Vec<bool> {
        let accepts = |scopes: &VecDeque<(Index, Scope)>| {
            let covering = scopes.iter().filter(|(_, scope)| scope.covers(entry, request));
            let accepted = covering.map(|(_, scope)| scope.parts).reduce(|all, it| all | it);
            accepted.is_some_and(|accepted| accepted.contains(parts))
        };
        self.scopes.iter().map(accepts).collect()
    }
}
