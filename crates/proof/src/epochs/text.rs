//! The text form of a policy chain. The last four lines repeat for each epoch proof.
//!
//! ```text
//! quorate-policies/1
//! policy BASE64
//! end KIND ORIGIN
//! certificate BASE64
//! policy BASE64
//! config BASE64
//! ```

use super::{EpochKind, EpochProof, NextEpoch, PolicyChain, PolicyChainError, Successor};
use crate::{
    Policy, SignatureCheck,
    text::{base64, base64_bytes},
};
use quorate_types::{StableCertificate, Wire};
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
    /// [`PolicyChainError`] names the first line or proof that is invalid.
    pub fn parse(text: &str, check: &impl SignatureCheck) -> Result<Self, PolicyChainError> {
        if !Self::is_chain_text(text) {
            return Self::of(Policy::parse(text)?);
        }
        if text.len() > CHAIN_BYTES_MAX {
            return Err(PolicyChainError::TooLong);
        }
        let mut lines = Lines { rest: text, number: 0 };
        lines.read(FIRST_LINE, |line| (line == FIRST_LINE).then_some(()))?;
        let mut chain = Self::of(Policy::parse(&lines.text("policy BASE64")?)?)?;
        while !lines.rest.is_empty() {
            let proof = lines.proof(chain.newest().origin_text())?;
            chain.push(proof, check)?;
        }
        chain.given = chain.epoch();
        Ok(chain)
    }

    /// Reads the part of an untrusted text that follows the policy that the user gave. Only old
    /// keys vouch for earlier end heads, and anybody can make a long chain that begins elsewhere.
    ///
    /// # Errors
    /// [`PolicyChainError::Unrelated`] if the text lacks that policy, or the first invalid proof.
    pub fn parse_sequel(
        &self,
        text: &str,
        check: &impl SignatureCheck,
    ) -> Result<Self, PolicyChainError> {
        let given = self.at(self.given).unwrap_or(self.first());
        let line = format!("\npolicy {}\n", base64(given.text()));
        let (before, rest) = text.split_once(&line).ok_or(PolicyChainError::Unrelated)?;
        let mut lines = Lines { rest, number: before.lines().count() + 1 };
        if before != FIRST_LINE {
            lines.text("config BASE64")?;
        }
        let mut chain = Self::of(given.clone())?;
        while !lines.rest.is_empty() {
            let proof = lines.proof(given.origin_text())?;
            if proof.is_recovery() {
                break;
            }
            chain.push(proof, check)?;
        }
        Ok(chain)
    }

    /// The text that [`Self::parse`] reads.
    #[must_use]
    pub fn text(&self) -> String {
        let mut out = format!("{FIRST_LINE}\npolicy {}\n", base64(self.first().text()));
        for EpochProof { certificate, next } in self.proofs() {
            let _ = writeln!(out, "end {} {}", next.kind.word(), self.first().origin_text());
            let _ = writeln!(out, "certificate {}", base64(certificate.to_wire()));
            for Successor { policy, config } in &next.successors {
                let _ = writeln!(out, "policy {}\nconfig {}", base64(policy), base64(config));
            }
        }
        out
    }
}

struct Lines<'a> {
    rest: &'a str,
    number: usize,
}

impl Lines<'_> {
    fn proof(&mut self, origin: &str) -> Result<EpochProof, PolicyChainError> {
        let kind = self.read("end KIND ORIGIN", |line| {
            let (kind, named) = line.strip_prefix("end ")?.split_once(' ')?;
            EpochKind::parse(kind).filter(|_| named == origin)
        })?;
        let certificate = self.read("certificate BASE64", |line| {
            let bytes = base64_bytes(line.strip_prefix("certificate ")?)?;
            StableCertificate::from_wire(&bytes, bytes.len()).ok()
        })?;
        let (policy, config) = (self.text("policy BASE64")?, self.text("config BASE64")?);
        let successors = vec![Successor { policy, config }];
        Ok(EpochProof { certificate, next: NextEpoch { kind, successors } })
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
