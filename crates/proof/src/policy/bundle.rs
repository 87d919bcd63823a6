//! The policies of all groups of a chain, in one file.
//!
//! ```text
//! quorate-groups/1
//! policy g0
//! ..
//! policy g1
//! ..
//! ```
//!
//! A *part* is the text between two `policy` lines. A bundle has no keys of its own, so code that
//! forgets to select a part verifies nothing.

use super::{Member, Parser, Policy, PolicyError};
use crate::{
    Trust,
    chain_rules::{self, ChainRules},
    shard::{self, GroupId, Shard},
    verify::SentRequest,
};
use quorate_types::FaultModel;
use std::{collections::BTreeSet, fmt::Write as _};

pub(super) const FIRST_LINE: &str = "quorate-groups/1\n";
const PART_LINE: &str = "policy ";

pub(super) fn is_bundle(text: &str) -> bool {
    text.starts_with(FIRST_LINE)
}

/// Returns the lines of a policy, or those of a bundle's first part.
pub(crate) fn own_lines(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.lines().skip(if is_bundle(text) { 2 } else { 0 });
    lines.take_while(|line| !line.starts_with(PART_LINE))
}

pub(super) fn parse(text: &str) -> Result<Policy, PolicyError> {
    parse_parts(text, false)
}

fn parse_parts(text: &str, may_share_keys: bool) -> Result<Policy, PolicyError> {
    let mut lines = text.split_inclusive('\n').zip(1..).skip(1).peekable();
    let mut parts = Vec::<Policy>::new();
    let mut keys = BTreeSet::new();
    let mut last = 2;
    while let Some((line, number)) = lines.next() {
        let name = line.strip_prefix(PART_LINE).ok_or(PolicyError::Line(number))?;
        let own = std::iter::from_fn(|| lines.next_if(|it| !it.0.starts_with(PART_LINE)));
        let part = Parser::parse(&own.map(|it| it.0).collect::<String>(), number)?;
        let is_named =
            part.group.is_some() && part.group == GroupId::parse(name.trim_end_matches('\n'));
        if !is_named || !belong_together(parts.first().unwrap_or(&part), &part) {
            return Err(PolicyError::Origin(number));
        }
        if !may_share_keys && !part.logs.iter().chain(&part.witnesses).all(|it| keys.insert(it.key))
        {
            return Err(PolicyError::SameKey(number));
        }
        parts.push(part);
        last = number;
    }
    let first = parts.first().ok_or(PolicyError::Line(last))?;
    let mut groups: Vec<_> = parts.iter().filter_map(Policy::group).collect();
    let has_order = groups.pop_if(|it| *it == GroupId::ORDER).is_some();
    if has_order != (first.origin.model != FaultModel::Bft) || !GroupId::is_partition(groups) {
        return Err(PolicyError::Origin(last));
    }
    Ok(Policy {
        #[cfg(feature = "aggregate")]
        aggregate_keys: Default::default(),
        text: text.to_owned(),
        origin: first.origin.clone(),
        origin_text: first.origin_text.rsplit_once('/').unwrap_or_default().0.to_owned(),
        logs: Vec::new(),
        witnesses: Vec::new(),
        groups: Vec::new(),
        quorum: Member::Witness(0),
        in_quorum: Vec::new(),
        group: None,
        shard: None,
        parts,
    })
}

pub(crate) fn belong_together(first: &Policy, part: &Policy) -> bool {
    let [rules, own] = [first, part].map(|it| chain_rules::versions(&it.text).collect::<Vec<_>>());
    let [one, other] = [first, part].map(|it| (it.origin.model, it.shard().map(|it| &it.rule)));
    (&first.origin.name, first.origin.chain) == (&part.origin.name, part.origin.chain)
        && matches!(own[..], [version] if version != ChainRules::V1.number().to_string())
        && rules == own
        && (one == other || part.group == Some(GroupId::ORDER))
}

fn bundle_text(parts: &[Policy]) -> String {
    let mut text = FIRST_LINE.to_owned();
    for part in parts {
        let _ = write!(text, "{PART_LINE}{}\n{}", part.group_or_root(), part.text);
    }
    text
}

impl Policy {
    /// Joins the policies of all groups, which must be in order.
    ///
    /// # Errors
    /// [`PolicyError`] if they do not belong together, or leave a tenant without an owner.
    pub fn bundle(parts: &[Self]) -> Result<Self, PolicyError> {
        Self::parse(&bundle_text(parts))
    }

    /// Like [`Self::bundle`], for parts that their groups have decided on. Two of them may list one
    /// key, because no group can prevent that, and a signature names its group's origin.
    pub(crate) fn bundle_verified(parts: &[Self]) -> Result<Self, PolicyError> {
        parse_parts(&bundle_text(parts), true)
    }

    /// The group whose policy this is. A bundle has none.
    #[must_use]
    pub fn group(&self) -> Option<GroupId> {
        self.group
    }

    /// Like [`Self::group`], but a cluster without groups counts as `g`.
    #[must_use]
    pub fn group_or_root(&self) -> GroupId {
        self.group.unwrap_or(GroupId::ROOT)
    }

    /// The requests that this group serves, unless it serves all.
    #[must_use]
    pub fn shard(&self) -> Option<&Shard> {
        self.shard.as_ref()
    }

    /// The policies in a bundle. Any other policy is its only part.
    #[must_use]
    pub fn parts(&self) -> &[Self] {
        if self.parts.is_empty() { std::slice::from_ref(self) } else { &self.parts }
    }

    /// Returns the part that may answer a request.
    #[must_use]
    pub fn for_request(&self, request: &SentRequest) -> Option<&Self> {
        let first = self.parts().first()?;
        let Some(Shard { rule, .. }) = first.shard() else { return Some(first) };
        self.for_tenant(&rule.tenant(&request.path, &request.fields)?)
    }

    /// Returns the part of the group that owns a tenant.
    #[must_use]
    pub fn for_tenant(&self, tenant: &[u8]) -> Option<&Self> {
        let hash = shard::hash(tenant);
        self.parts().iter().find(|part| part.group.is_none_or(|it| it.owns_hash(hash)))
    }

    /// Returns the part of the ordering group, which only chains of the engine `ring` have.
    #[must_use]
    pub fn ordering_part(&self) -> Option<&Self> {
        self.parts().last().filter(|part| part.group == Some(GroupId::ORDER))
    }

    /// The fault model as the origin spells it: `bft`, `hybrid` or `ring`.
    #[must_use]
    pub fn model_name(&self) -> &'static str {
        self.trust().name()
    }

    /// What the proofs under this policy rely on.
    #[must_use]
    pub fn trust(&self) -> Trust {
        Trust::new(self.origin.model, self.parts().iter().any(|it| it.group.is_some()))
    }

    /// Returns the part with this origin.
    #[must_use]
    pub fn for_origin(&self, origin: &str) -> Option<&Self> {
        self.parts().iter().find(|part| part.origin_text == origin)
    }
}
