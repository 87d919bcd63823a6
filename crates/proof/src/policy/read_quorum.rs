//! Counts the signers of a read, for replicas and for clients (rule `read-signers`).
//!
//! # Rule `read-signers`
//!
//! A `current` read must see every proven write, and all that earlier `current` reads saw. So its
//! signers must share a correct replica with theirs. That takes a quorum in every site, or all
//! replicas where there are only 2f + 1. A read with `after=N` needs f + 1 signers of one site, and
//! a log index of at least N.

use super::{Member, Policy};
use crate::receipt::layer_members;
use quorate_types::{
    Committee, FaultModel,
    bug::{Bug, seeded},
};

/// The signers that reads need under one policy.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ReadQuorum {
    /// The name and the witnesses of each trusted site. A chain without sites has one, unnamed.
    sites: Vec<(Option<String>, Vec<usize>)>,
    /// How many sites the chain has. A client's policy may name fewer.
    site_count: usize,
    site: Committee,
}

impl ReadQuorum {
    /// Returns `None` if a policy accepts no read proof: it has other thresholds than
    /// `quorate init` writes, or a layer 2. For groups, pass the policy of one group.
    #[must_use]
    pub fn of(policy: &Policy) -> Option<Self> {
        let Member::Group(top) = policy.quorum else { return None };
        if !policy.parts.is_empty() || !layer_members(policy.text()).is_ok_and(|it| it.is_empty()) {
            return None;
        }
        let declared = policy.sites_line();
        let top = policy.groups.get(top)?;
        let site_count: u16 = match declared {
            None => 1,
            Some(text) if text.starts_with(['0', '+']) => return None,
            Some(text) => text.parse().ok()?,
        };
        let is_any_site = declared.is_some() && top.threshold == 1;
        let trusted = if is_any_site { &top.members[..] } else { &[policy.quorum] };
        let mut sites = Vec::new();
        let mut common = None;
        for member in trusted {
            let Member::Group(number) = *member else { return None };
            let group = policy.groups.get(number)?;
            let site =
                Committee::new(group.members.len().try_into().ok()?, policy.origin.model).ok()?;
            if group.threshold != site.quorum() || *common.get_or_insert(site) != site {
                return None;
            }
            let witnesses = group.members.iter().map(|it| match it {
                Member::Witness(index) => Some(*index),
                Member::Group(_) => None,
            });
            let name = declared.and_then(|_| policy.lines_of("group").nth(number));
            sites.push((name.map(|it| it.1.to_owned()), witnesses.collect::<Option<_>>()?));
        }
        Some(Self { sites, site_count: site_count.into(), site: common? })
    }

    /// The number of the chain's replicas. They sign it, so a shorter policy lowers no threshold.
    #[must_use]
    pub fn replicas(&self) -> usize {
        self.site_count * self.site.n()
    }

    /// Whether the witnesses with these indices prove a `current` read, or else an `after` read.
    pub fn is_met(&self, is_current: bool, has_signed: impl Fn(usize) -> bool) -> bool {
        if !is_current || seeded(Bug::ReadQuorumSmall) {
            return self.sites_with(self.site.one_correct(), has_signed).next().is_some();
        }
        // Two majorities may share only a Byzantine replica, and any one site can prove a write.
        let needed = match self.site.model() {
            FaultModel::Bft => self.site.quorum(),
            FaultModel::Hybrid => self.site.n(),
        };
        self.sites.len() == self.site_count
            && self.sites_with(needed, has_signed).count() == self.site_count
    }

    /// Returns the first site that proves an `after` read, if the chain has sites.
    pub(crate) fn proving_site(&self, has_signed: impl Fn(usize) -> bool) -> Option<String> {
        self.sites_with(self.site.one_correct(), has_signed).next()?.clone()
    }

    fn sites_with(
        &self,
        needed: usize,
        has_signed: impl Fn(usize) -> bool,
    ) -> impl Iterator<Item = &Option<String>> {
        let count = move |members: &[usize]| members.iter().filter(|it| has_signed(**it)).count();
        self.sites.iter().filter(move |it| count(&it.1) >= needed).map(|it| &it.0)
    }
}
