//! Tells an operator everything that a proposal changes. Vote and TLS keys are in no policy.

use super::url_text;
use crate::{
    config::Config,
    member::{Member, MemberFile},
};
use quorate_replica::epochs::approval::required_members;

/// Lists the differences between the current epoch and a checked next one, one in each line.
#[must_use]
pub fn describe(config: &Config, after: &Config) -> Vec<String> {
    let mut lines = Vec::new();
    for Member { id, name, keys, .. } in config.members() {
        if after.member_with(&keys.cosign).is_none() {
            lines.push(format!("remove {id} {name}"));
        }
    }
    for new in listed(after) {
        let old = listed(config).iter().find(|it| it.cosign.eq_ignore_ascii_case(&new.cosign));
        let changed =
            details(new).into_iter().filter(|it| old.is_none_or(|old| !details(old).contains(it)));
        let changed: Vec<_> =
            changed.map(|(field, value)| format!("  {field:<11}{value}")).collect();
        if !changed.is_empty() {
            lines.push(format!("{} r{} {}", old.map_or("add", |_| "change"), new.id, new.name));
            lines.extend(changed);
        }
    }
    if lines.is_empty() {
        lines.push("keep all members".to_owned());
    }
    let new_urls = after.public_urls().iter().skip(config.public_urls().len());
    lines.extend(new_urls.map(|it| format!("serve {}", url_text(it))));
    let required = required_members(after.policy());
    let exempt = after.committee().replicas().filter(|it| !required.contains(it));
    lines.extend(exempt.map(|id| format!("begin without {id}")));
    lines
}

/// The members without this operator's own addresses for them.
fn listed(config: &Config) -> &[MemberFile] {
    config.membership().map_or(&config.file().members, |it| &it.members)
}

fn details(member: &MemberFile) -> Vec<(&'static str, &String)> {
    let MemberFile { address, gateway, operations, vote, cosign, log, tls, .. } = member;
    let mut all = vec![("address", address), ("gateway", gateway)];
    all.extend(operations.iter().map(|it| ("operations", it)));
    all.extend([("vote", vote), ("cosign", cosign), ("log", log), ("tls", tls)]);
    all
}
