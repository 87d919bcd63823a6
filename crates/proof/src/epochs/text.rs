//! The text form of a policy chain. The last four lines repeat for each epoch proof. If the first
//! policy is a bundle, each proof extends the part with its origin. A split has a second policy
//! and config. All proofs of its first half precede those of the second.
//!
//! ```text
//! quorate-policies/1
//! policy BASE64
//! end KIND ORIGIN
//! certificate BASE64
//! policy BASE64
//! config BASE64
//! ```

use super::{
    EpochKind, EpochProof, NextEpoch, PolicyChain, PolicyChainError, PolicyTree, Successor,
};
use crate::{
    GroupId, Policy, SignatureCheck,
    text::{base64, base64_bytes},
};
use quorate_types::{Digest, StableCertificate, Wire};
use std::fmt::Write as _;

/// The longest text of a policy chain.
pub const CHAIN_BYTES_MAX: usize = 16 << 20;

const NAME: &str = "quorate-policies/";
const FIRST_LINE: &str = "quorate-policies/1";

impl PolicyChain {
    /// Whether a text is meant as a chain rather than as a policy.
    #[must_use]
    pub fn is_chain_text(text: &str) -> bool {
        text.trim_start().starts_with(NAME)
    }

    /// Reads a chain, and verifies its proofs. A plain policy counts as a chain without proofs.
    ///
    /// This shows only that the chain follows from its own first policy. If it comes from the
    /// network, [`Self::merge`] it into a trusted one.
    ///
    /// # Errors
    /// [`PolicyChainError`] names the first line or proof that is invalid. For several groups, use
    /// [`PolicyTree::parse`].
    pub fn parse(text: &str, check: &impl SignatureCheck) -> Result<Self, PolicyChainError> {
        let [only] = PolicyTree::parse(text, check)?
            .chains
            .try_into()
            .map_err(|_| PolicyChainError::Unrelated)?;
        Ok(only)
    }

    /// Reads the part of an untrusted text that follows the policy that the user gave. Only old
    /// keys vouch for earlier end heads, and anybody can make a long chain that begins elsewhere.
    ///
    /// # Errors
    /// [`PolicyChainError`] names the first line that is invalid, or such a proof.
    pub fn parse_sequel(
        &self,
        text: &str,
        check: &impl SignatureCheck,
    ) -> Result<PolicyTree, PolicyChainError> {
        let mut tree = PolicyTree::of(self.at(self.given).unwrap_or(self.first()).clone())?;
        let (mut lines, _) = Lines::begin(text)?;
        let mut recovered = Vec::new();
        while !lines.rest.is_empty() {
            let (found, proof) = lines.proof(|origin| Some(tree.position_of(origin)))?;
            let Some((position, group)) = found.map(|it| (it, tree.chains[it].group())) else {
                continue;
            };
            if !group.overlaps(self.group())
                || proof.certificate.record.epoch < self.given
                || recovered.contains(&group)
            {
                continue;
            }
            match proof.is_recovery() {
                true => recovered.push(group),
                false => tree.push(position, proof, check)?,
            }
        }
        Ok(tree)
    }

    /// The text that [`Self::parse`] reads.
    #[must_use]
    pub fn text(&self) -> String {
        write(self.first(), [self])
    }
}

impl PolicyTree {
    /// Reads a policy, a bundle or a chain that starts at either, as [`PolicyChain::parse`] does.
    ///
    /// # Errors
    /// [`PolicyChainError`] names the first line or proof that is invalid.
    pub fn parse(text: &str, check: &impl SignatureCheck) -> Result<Self, PolicyChainError> {
        if !PolicyChain::is_chain_text(text) {
            return Self::of(Policy::parse(text)?);
        }
        let (mut lines, root) = Lines::begin(text)?;
        let mut tree = Self::of(Policy::parse(&root)?)?;
        // The groups come in order, so that a tree has only one text.
        let mut reached = 0;
        while !lines.rest.is_empty() {
            let (position, proof) =
                lines.proof(|origin| tree.position_of(origin).filter(|it| *it >= reached))?;
            if text.len() - lines.rest.len() > CHAIN_BYTES_MAX * tree.chains.len() {
                return Err(PolicyChainError::TooLong);
            }
            tree.push(position, proof, check)?;
            reached = position;
        }
        Ok(tree.settled())
    }

    /// Adds what an untrusted text proves about one group, and about the ordering group.
    ///
    /// # Errors
    /// As for [`PolicyChain::parse_sequel`] and [`Self::merge`], for that one group.
    pub fn follow(
        &mut self,
        group: GroupId,
        text: &str,
        check: &impl SignatureCheck,
    ) -> Result<(), PolicyChainError> {
        let extend = |tree: &mut Self, group| {
            let sequel = tree.overlapping(group).next().map(|it| it.parse_sequel(text, check));
            sequel.map_or(Ok(()), |it| tree.merge(&it?))
        };
        let is_order_sound = group != GroupId::ORDER && extend(self, GroupId::ORDER).is_ok();
        let mut result = extend(self, group);
        let mut named = self.lost_groups().replaced;
        named.retain(|it| is_order_sound && it.0.overlaps(group));
        let (mut lines, _) = Lines::begin(text)?;
        while !named.is_empty()
            && let Ok(((), proof)) = lines.proof(|_| Some(()))
        {
            let digest = proof.next.digest();
            let Some(position) = named.iter().position(|it| proof.is_recovery() && it.1 == digest)
            else {
                continue;
            };
            let (replaced, _) = named.remove(position);
            let push = |chain: &PolicyChain| {
                chain
                    .through(proof.certificate.record.epoch)
                    .branches(proof.clone(), check)
                    .ok()?
                    .pop()
            };
            // A rival may have branched off in an earlier epoch.
            let rebuild = |known: &PolicyChain| {
                let mut chain = known.through(known.beginning_of(replaced)?);
                chain.merge(chain.parse_sequel(text, check).ok()?.chains.first()?).ok()?;
                known.turned_to(&push(&chain)?, proof.certificate.record.epoch)
            };
            if self.adopt(&proof, |known| push(known).or_else(|| rebuild(known))) {
                result = extend(self, replaced);
            }
        }
        result
    }

    /// Returns the digest of a text's first policy, and its first proof. This verifies nothing, so
    /// it is cheap.
    #[must_use]
    pub fn peek(text: &str) -> Option<(Digest, EpochProof)> {
        let (mut lines, root) = Lines::begin(text).ok()?;
        Some((crate::sha256(root.as_bytes()), lines.proof(|_| Some(())).ok()?.1))
    }

    fn position_of(&self, origin: &str) -> Option<usize> {
        self.chains.iter().position(|it| it.newest().origin_text() == origin)
    }

    /// After an error, the tree is unusable.
    fn push(
        &mut self,
        position: usize,
        proof: EpochProof,
        check: &impl SignatureCheck,
    ) -> Result<(), PolicyChainError> {
        let branches = self.chains.remove(position).branches(proof, check)?;
        self.chains.splice(position..position, branches);
        Ok(())
    }

    /// The text that [`Self::parse`] reads.
    #[must_use]
    pub fn text(&self) -> String {
        write(&self.root, &self.chains)
    }

    /// The same with only the proofs of one group's tenants, and those of the ordering group.
    #[must_use]
    pub fn text_for(&self, group: GroupId) -> String {
        let is_needed =
            |it: &&PolicyChain| it.group().overlaps(group) || it.group() == GroupId::ORDER;
        write(&self.root, self.chains.iter().filter(is_needed))
    }
}

fn write<'a>(root: &Policy, chains: impl IntoIterator<Item = &'a PolicyChain>) -> String {
    let mut out = format!("{FIRST_LINE}\npolicy {}\n", base64(root.text()));
    let mut previous: Option<GroupId> = None;
    for chain in chains {
        let written = previous.replace(chain.group());
        for (ended, EpochProof { certificate, next }) in chain.policies().zip(chain.proofs()) {
            if written.is_some_and(|it| it.is_within(ended.group_or_root())) {
                continue;
            }
            let _ = writeln!(out, "end {} {}", next.kind.word(), ended.origin_text());
            let _ = writeln!(out, "certificate {}", base64(certificate.to_wire()));
            for Successor { policy, config } in &next.successors {
                let _ = writeln!(out, "policy {}\nconfig {}", base64(policy), base64(config));
            }
        }
    }
    out
}

struct Lines<'a> {
    rest: &'a str,
    number: usize,
}

impl<'a> Lines<'a> {
    /// Reads up to the first proof, and returns the first policy's text.
    fn begin(rest: &'a str) -> Result<(Self, String), PolicyChainError> {
        let mut lines = Self { rest, number: 0 };
        lines.read(FIRST_LINE, |line| (line == FIRST_LINE).then_some(()))?;
        lines.text("policy BASE64").map(|root| (lines, root))
    }

    /// Reads a proof, and what `find` makes of its origin.
    fn proof<T>(
        &mut self,
        find: impl FnOnce(&str) -> Option<T>,
    ) -> Result<(T, EpochProof), PolicyChainError> {
        let (kind, found) = self.read("end KIND ORIGIN", |line| {
            let (kind, named) = line.strip_prefix("end ")?.split_once(' ')?;
            EpochKind::parse(kind).zip(find(named))
        })?;
        let certificate = self.read("certificate BASE64", |line| {
            let bytes = base64_bytes(line.strip_prefix("certificate ")?)?;
            StableCertificate::from_wire(&bytes, bytes.len()).ok()
        })?;
        let mut successors = Vec::new();
        for _ in 0..kind.successors() {
            successors.push(Successor {
                policy: self.text("policy BASE64")?,
                config: self.text("config BASE64")?,
            });
        }
        Ok((found, EpochProof { certificate, next: NextEpoch { kind, successors } }))
    }

    fn text(&mut self, form: &'static str) -> Result<String, PolicyChainError> {
        let text = self.read(form, |line| {
            let value = line.strip_prefix(form.strip_suffix("BASE64")?)?;
            String::from_utf8(base64_bytes(value)?).ok()
        })?;
        // A wrapped value may still be valid base64, and would then get a misleading error.
        match self.rest.lines().next().is_some_and(|next| !next.contains(' ')) {
            true => Err(PolicyChainError::Line { number: self.number + 1, expected: "WORD VALUE" }),
            false => Ok(text),
        }
    }

    fn read<T>(
        &mut self,
        expected: &'static str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<T, PolicyChainError> {
        self.number += 1;
        let error = PolicyChainError::Line { number: self.number, expected };
        let Some((line, rest)) = self.rest.split_once('\n') else { return Err(error) };
        self.rest = rest;
        parse(line).ok_or(error)
    }
}
