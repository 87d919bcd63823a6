//! Tells an operator everything that a proposal changes. Vote and TLS keys are in no policy.

use super::{listed, url_text};
use crate::{
    config::Config,
    member::{Member, MemberFile},
    settings::SettingDifference,
};
use quorate_proof::aggregate::has_keys;
use quorate_replica::epochs::approval::required_members;

/// Lists the differences between the current epoch and a checked next one, one in each line.
#[must_use]
pub fn describe(config: &Config, successors: &[Config]) -> Vec<String> {
    let mut lines = match successors {
        [only] => differences(config, only),
        halves => split(config, halves),
    };
    if let Some(membership) = successors.first().and_then(Config::membership) {
        let suggested = super::settings::differences(config.local_file(), &membership.settings);
        for SettingDifference { field, ours, theirs } in suggested {
            let [ours, theirs] =
                [ours, theirs].map(|value| value.unwrap_or_else(|| "not set".to_owned()));
            lines.push(format!("give new members {field} = {theirs}; yours is {ours}"));
        }
    }
    lines.extend(
        super::draw::seed_of(successors).map(|it| format!("follow the draw with the seed {it}")),
    );
    lines
}

fn split(config: &Config, successors: &[Config]) -> Vec<String> {
    let mut lines = vec!["split the group in two; this cannot be undone".to_owned()];
    if let Some(table) = successors.first().and_then(|it| it.file().groups.as_ref()) {
        lines.extend(table.by.iter().map(|it| format!("find the tenant by {it}")));
        lines.extend(table.shared.iter().map(|it| format!("serve {it} without a tenant")));
    }
    if has_keys(config.policy()) {
        lines.push("stop offering aggregate proofs".to_owned());
    }
    if successors.iter().any(super::restart::is_set) {
        lines.push("restart the program in each half, if it has checkpoints".to_owned());
    }
    for half in successors {
        let ids =
            half.members().iter().filter_map(|it| Some(config.predecessor(it)?.id.to_string()));
        lines.push(format!(
            "{} gets {}",
            half.policy().group_or_root(),
            Vec::from_iter(ids).join(", ")
        ));
        lines.extend(differences(config, half).iter().map(|it| format!("  {it}")));
    }
    lines
}

fn differences(config: &Config, after: &Config) -> Vec<String> {
    let (mut lines, is_whole) = (Vec::new(), config.policy().group() == after.policy().group());
    for Member { id, name, .. } in config.members().iter().filter(|_| is_whole) {
        if !after.members().iter().any(|it| config.predecessor(it).is_some_and(|old| old.id == *id))
        {
            lines.push(format!("remove {id} {name}"));
        }
    }
    let current = listed(config);
    for new in &listed(after) {
        let old = current.iter().find(|it| {
            new.renews.iter().chain([&new.cosign]).any(|key| it.cosign.eq_ignore_ascii_case(key))
        });
        lines.extend(
            old.filter(|it| it.id != new.id)
                .map(|old| format!("renumber r{} {} as r{}", old.id, new.name, new.id)),
        );
        let changed = changed_details(old, new);
        if !changed.is_empty() {
            lines.push(format!("{} r{} {}", old.map_or("add", |_| "change"), new.id, new.name));
            lines.extend(changed);
        }
    }
    lines.extend(super::sequencers::describe(config, after));
    lines.extend(super::lost::describe(config, after));
    if lines.is_empty() && is_whole {
        lines.push("keep all members".to_owned());
    }
    lines.extend(super::outbox::describe(config, after));
    lines.extend(misstated_members(&current, after));
    if has_keys(after.policy()) && !has_keys(config.policy()) {
        lines.push("offer aggregate proofs; a split would end them".to_owned());
    }
    let [old, new] = [config, after].map(Config::committee);
    if old != new {
        lines.push(format!(
            "tolerate {} faulty of {} members, instead of {} of {}",
            new.f(),
            new.n(),
            old.f(),
            old.n()
        ));
    }
    if config
        .membership()
        .zip(after.membership())
        .is_some_and(|(old, new)| old.secret != new.secret)
    {
        lines.push("use a new common secret from the next checkpoint or deployment on".to_owned());
    }
    let new_urls = after.public_urls().iter().skip(config.public_urls().len());
    lines.extend(new_urls.map(|it| format!("serve {}", url_text(it))));
    // A member that configures no URLs takes this list instead.
    if let Some(membership) = after.membership()
        && !after.public_urls().iter().map(url_text).eq(membership.public_urls.iter().cloned())
    {
        lines.push(format!("list the public URLs as {}", membership.public_urls.join(", ")));
    }
    let required = required_members(after.policy());
    let exempt = after.members().iter().filter(|member| !required.contains(&member.id));
    lines.extend(exempt.map(|Member { id, name, .. }| format!("begin without {id} {name}")));
    lines
}

fn changed_details(old: Option<&MemberFile>, new: &MemberFile) -> Vec<String> {
    let (old, new) = (old.map(details).unwrap_or_default(), details(new));
    let is_dropped = |field: &&str| new.iter().all(|(kept, _)| kept != field);
    let dropped =
        old.iter().map(|(field, _)| *field).filter(is_dropped).map(|field| (field, "none"));
    let changed = new
        .iter()
        .filter(|detail| !old.contains(detail))
        .map(|(field, value)| (*field, value.as_str()));
    changed.chain(dropped).map(|(field, value)| format!("  {field:<11}{value}")).collect()
}

/// A new member reaches the current ones as the proposal lists them.
fn misstated_members(current: &[MemberFile], after: &Config) -> Vec<String> {
    let (mut lines, next) = (Vec::new(), listed(after));
    for stated in after.membership().iter().flat_map(|membership| &membership.previous) {
        let changed = changed_details(current.get(usize::from(stated.id)), stated);
        if !changed.is_empty() && !next.contains(stated) {
            lines.push(format!("list the current r{} {} with", stated.id, stated.name));
            lines.extend(changed);
        }
    }
    lines
}

fn details(member: &MemberFile) -> Vec<(&'static str, &String)> {
    let MemberFile { address, gateway, operations, vote, cosign, log, tls, .. } = member;
    let mut all = vec![("address", address), ("gateway", gateway)];
    all.extend(member.site.iter().map(|it| ("site", it)));
    all.extend(member.counter_identity.iter().map(|it| ("counter", it)));
    all.extend(operations.iter().map(|it| ("operations", it)));
    all.extend([("vote", vote), ("cosign", cosign), ("log", log), ("tls", tls)]);
    all.extend(member.share.iter().map(|share| ("share", share)));
    all
}
