//! Checks that a log continues a head that the auditor saw earlier. Otherwise all members together
//! could return to an old log, and continue from there.

use crate::{Error, files::read_text, finding::Finding};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_proof::{
    Checkpoint, Frontier, MembershipLine, Policy, PolicyChain, Strict, verify_checkpoint,
};
use quorate_types::{Digest, Epoch, Head};
use serde::Deserialize;
use std::path::Path;

/// A head that the log must continue.
#[derive(Clone, Copy, Debug)]
pub struct EarlierHead {
    /// Its size and its root.
    pub head: Head,
    /// The earliest epoch in which it may have been signed.
    epoch: Epoch,
    /// Whether the audited log has this head, once the audit has passed its size.
    is_met: Option<bool>,
}

/// The members of an audit's report that name its head.
#[derive(Deserialize)]
struct ReportJson {
    verified: bool,
    origin: String,
    size: u64,
    root: String,
    /// Earlier releases did not report it.
    #[serde(default)]
    epoch: u64,
}

impl EarlierHead {
    /// Reads a saved `log/checkpoint`, or the JSON report of an audit.
    pub fn read(path: &Path, policies: &PolicyChain) -> Result<Self, Error> {
        Self::parse(&read_text(path)?, policies).map_err(|reason| {
            Error::usage("audit-since", format_args!("{} {reason}", path.display()))
                .hint("pass a saved log/checkpoint, or what `quorate audit --output json` printed")
        })
    }

    fn parse(text: &str, policies: &PolicyChain) -> Result<Self, String> {
        let of_origin = |origin: &str| {
            let known = policies.policies().filter(|policy| policy.origin_text() == origin);
            let known: Vec<&Policy> = known.collect();
            if known.is_empty() { Err(format!("is of another log, {origin}")) } else { Ok(known) }
        };
        if let Ok(checkpoint) = Checkpoint::parse(&format!("{}\n", text.trim())) {
            let mut candidates = of_origin(&checkpoint.origin)?.into_iter();
            let signer =
                candidates.find(|one| verify_checkpoint(one, &Strict, &checkpoint).is_ok());
            let signer = signer.ok_or("has no valid signatures of a quorum")?;
            let epoch = MembershipLine::epoch_of(signer).unwrap_or(Epoch(0));
            return Ok(Self { head: checkpoint.head, epoch, is_met: None });
        }
        let report = serde_json::from_str::<ReportJson>(text).ok().filter(|report| report.verified);
        let head = report.as_ref().and_then(|report| {
            let root = STANDARD.decode(&report.root).ok()?.try_into().ok()?;
            Some(Head { size: report.size, root: Digest(root) })
        });
        let (report, head) =
            report.zip(head).ok_or("is neither a signed head nor a passed audit")?;
        of_origin(&report.origin)?;
        Ok(Self { head, epoch: Epoch(report.epoch), is_met: None })
    }

    /// Follows the audited log. It must see every size.
    pub(crate) fn observe(&mut self, log: &Frontier) {
        if log.size() == self.head.size {
            self.is_met = Some(log.root() == self.head.root);
        }
    }

    /// Judges a log of this size, which has passed all other checks.
    pub(crate) fn judge(
        &self,
        size: u64,
        policies: &PolicyChain,
    ) -> crate::finding::AuditResult<()> {
        let earlier = self.head.size;
        let mut reason = match self.is_met {
            Some(true) => return Ok(()),
            Some(false) => format!("the first {earlier} entries are not those of the earlier head"),
            None if size < earlier => format!("the log has {size} entries, but had {earlier}"),
            None => {
                let message =
                    format!("the archive begins after the earlier head's {earlier} entries");
                return Err(Error::usage("audit-since", message).into());
            }
        };
        let recoveries = policies.proofs().filter(|proof| proof.is_recovery());
        let mut ends = recoveries.map(|proof| &proof.certificate);
        if let Some(end) =
            ends.find(|end| end.record.epoch >= self.epoch && end.head.size <= earlier)
        {
            let (epoch, first, last) = (end.record.epoch.next(), end.head.size - 1, earlier - 1);
            reason +=
                &format!("; the recovery in epoch {epoch} has dropped entries {first} to {last}");
        }
        Err(Finding::new("audit-rollback", reason).into())
    }
}
