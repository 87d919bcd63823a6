//! Collects the responses of an audit's instance that differ from the log, until the log shows that
//! operators accepted them.

use crate::{
    Error,
    finding::{AuditResult, Finding},
};
use quorate_proof::PolicyChain;
use quorate_replica::{
    acceptance::Acceptances,
    difference::{Difference, Parts},
};
use quorate_types::{Exchange, Index, Request};

/// How many differences may wait for an acceptance later in the log.
const PENDING_MAX: usize = 250_000;

/// How many acceptances a report lists.
const LISTED_MAX: usize = 20;

/// The differences found so far. An acceptance follows the entries that it covers, so the verdict
/// must wait for the end of the log.
pub(crate) struct Differences {
    acceptances: Acceptances,
    /// The differences that are not accepted yet, with their requests' methods and paths.
    pending: Vec<(Difference, Request)>,
    /// How many differences a quorum has accepted.
    pub(crate) accepted: u64,
}

impl Differences {
    pub(crate) fn new(policies: &PolicyChain) -> Self {
        Self { acceptances: Acceptances::of_chain(policies), pending: Vec::new(), accepted: 0 }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Records a difference. Fails if too many are pending.
    pub(crate) fn add(&mut self, difference: Difference, request: &Request) -> AuditResult<()> {
        let request = Request { body: Default::default(), fields: Vec::new(), ..request.clone() };
        self.pending.push((difference, request));
        if self.pending.len() > PENDING_MAX { self.check_all_accepted() } else { Ok(()) }
    }

    /// Drops the differences that this entry accepts, if it is an acceptance.
    pub(crate) fn observe(&mut self, entry: Index, exchange: &Exchange) {
        if self.acceptances.read(entry, exchange) {
            let (before, acceptances) = (self.pending.len(), &self.acceptances);
            self.pending
                .retain(|(it, request)| !acceptances.is_accepted(it.entry, request, it.parts));
            self.accepted += (before - self.pending.len()) as u64;
        }
    }

    /// Fails with the first difference that is not accepted.
    pub(crate) fn check_all_accepted(&self) -> AuditResult<()> {
        let Some((difference, _)) = self.pending.first() else { return Ok(()) };
        // A failed instance says nothing about the log.
        if difference.parts == Parts::NO_ANSWER {
            let message = format!("entry {}: {}", difference.entry, difference.detail);
            return Err(Error::failed("audit-upstream", message).into());
        }
        Err(finding(difference).into())
    }

    /// Returns the first response from this entry on that differs.
    pub(crate) fn first_since(&self, first: Index) -> Option<Finding> {
        let mut differences = self.pending.iter().map(|(difference, _)| difference);
        differences.find(|one| one.entry >= first && one.parts != Parts::NO_ANSWER).map(finding)
    }
}

fn finding(Difference { entry, detail, .. }: &Difference) -> Finding {
    let reason = format!("the fresh instance answers differently from the log: {detail}");
    Finding::at(entry.0, "audit-upstream-differs", reason)
}

/// Describes the acceptances in a log, as notes for the report.
pub(crate) fn notes(acceptances: &Acceptances) -> Vec<String> {
    let mut all: Vec<_> = acceptances.all().collect();
    all.sort_by_key(|(_, entry, _)| *entry);
    let listed = all.iter().take(LISTED_MAX).map(|(replica, entry, scope)| {
        let (parts, first) = (scope.parts, scope.entry);
        let note =
            format!("entry {entry}: {replica} accepts a difference ({parts}) at entry {first}");
        if scope.methods.is_empty() {
            return note;
        }
        let (methods, path, through) = (scope.methods.join(","), &scope.path, scope.through);
        format!("{note}, and for {methods} under {path:?} through entry {through}")
    });
    let more = all.len().checked_sub(LISTED_MAX).filter(|more| *more > 0);
    listed.chain(more.map(|more| format!("{more} more acceptances follow"))).collect()
}
