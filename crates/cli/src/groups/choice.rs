//! Selects one group's part of a policy.

use crate::Failure;
use quorate_proof::{GroupId, GroupOrigin, Origin, Policy, PolicyChain, PolicyTree, SentRequest};

/// The option of commands that work on one log.
#[derive(clap::Args)]
pub(crate) struct GroupChoice {
    /// In a chain with groups, the one that is meant, such as g01
    #[arg(long, value_name = "NAME")]
    pub(crate) group: Option<String>,
}

impl GroupChoice {
    /// Like [`Self::select`], with all known epochs.
    pub(crate) fn select_chain(
        &self,
        tree: PolicyTree,
        origin: Option<&str>,
    ) -> Result<PolicyChain, Failure> {
        let parts = Vec::from_iter(tree.chains().iter().map(PolicyChain::newest));
        Ok(tree.chains()[self.position(&parts, origin)?].clone())
    }

    /// Returns the named part of a policy, or else its only one, or else the one with `origin`.
    pub(crate) fn select(&self, policy: &Policy, origin: Option<&str>) -> Result<Policy, Failure> {
        Ok(policy.parts()[self.position(&Vec::from_iter(policy.parts()), origin)?].clone())
    }

    /// A half selects its parent, whose log it continues.
    fn position(&self, parts: &[&Policy], origin: Option<&str>) -> Result<usize, Failure> {
        let named = self.group.as_ref().and_then(|it| GroupId::parse(&it.to_ascii_lowercase()));
        let actual = origin.and_then(|it| group_of(parts, it));
        let find = |group: GroupId| parts.iter().position(|it| it.group_or_root().overlaps(group));
        let part = match (&self.group, parts) {
            (Some(_), _) => named
                .filter(|group| {
                    actual.is_some_and(|it| it.is_within(*group))
                        || parts.iter().any(|it| it.group() == Some(*group))
                })
                .map(|it| it.max(actual.unwrap_or(it)))
                .and_then(find),
            (None, [_]) => Some(0),
            (None, _) => actual.and_then(find),
        };
        if let Some((named, actual)) = named.zip(actual)
            && !named.overlaps(actual)
        {
            return Err(Failure::not_verified(
                "origin-differs",
                format!("this belongs to {actual}, not to {named}"),
            ));
        }
        let names = Vec::from_iter(parts.iter().filter_map(|it| Some(it.group()?.to_string())));
        part.ok_or_else(|| match (names.join(", "), origin) {
            (names, _) if names.is_empty() => {
                Failure::usage("group-needed", "this policy has no groups").hint("omit --group")
            }
            (_, Some(origin)) if self.group.is_none() => Failure::not_verified(
                "origin-differs",
                format!("{origin} is no group of this policy"),
            ),
            (names, _) => {
                Failure::usage("group-needed", format!("this policy has the groups {names}"))
                    .hint("name one of them with --group")
            }
        })
    }
}

/// Returns the group of a log, if it belongs to the chain of these policies.
pub(crate) fn group_of(parts: &[&Policy], origin: &str) -> Option<GroupId> {
    let plain = || Some(GroupOrigin { base: Origin::parse(origin).ok()?, group: GroupId::ROOT });
    let GroupOrigin { base, group } = GroupOrigin::parse(origin).or_else(plain)?;
    parts.iter().any(|it| *it.origin() == base).then_some(group)
}

/// Returns the names of a policy's groups.
pub(crate) fn names(policy: &Policy) -> Vec<String> {
    policy.parts().iter().filter_map(|it| Some(it.group()?.to_string())).collect()
}

/// Returns the origin of the log that answers a request.
pub(crate) fn origin_for<'a>(policy: &'a Policy, sent: &SentRequest) -> &'a str {
    policy.for_request(sent).unwrap_or(policy).origin_text()
}
