//! What the two policies of a split must be (rule `parent-appoints`).
//!
//! # Rule `parent-appoints`
//!
//! An epoch proof counts only if the same group or its parent has signed it, or if the ordering
//! group's policy names it. Otherwise a captured group could appoint itself for another's tenants.

use crate::{Policy, chain_rules::versions, policy::bundle::belong_together};
use quorate_types::FaultModel;
use std::collections::BTreeSet;

pub(super) fn check(parent: &Policy, children: [&Policy; 2]) -> Result<(), &'static str> {
    // In a group's origin, 2f + 1 members mean the engine `ring`.
    let may_split = parent.group().is_some() || parent.origin().model == FaultModel::Bft;
    let halves = match parent.group_or_root().children() {
        Some(halves) if may_split => halves,
        _ => return Err("this group cannot split"),
    };
    if children.map(Policy::group) != halves.map(Some)
        || children.iter().any(|it| it.origin() != parent.origin())
    {
        return Err("the next policies are not those of the group's two halves, in order");
    }
    let [first, second] = children;
    let keeps_rules = versions(parent.text()).eq(versions(first.text()))
        && belong_together(first, second)
        && (parent.shard().is_none() || belong_together(parent, first));
    if !keeps_rules {
        return Err("the halves must keep the group's tenant lines, and its rules of 2 or later");
    }
    let mut seen = BTreeSet::new();
    let mut keys = children.into_iter().flat_map(|it| it.logs().iter().chain(it.witnesses()));
    keys.all(|it| seen.insert(it.key)).then_some(()).ok_or("the halves share a key")
}
