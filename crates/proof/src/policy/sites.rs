//! The policy of replicas in sites.
//!
//! ```text
//! # quorate-sites/1 3
//! group asia 3 r0 r1 r2 r3
//! group eu 3 r4 r5 r6 r7
//! group us 3 r8 r9 r10 r11
//! group sites any asia eu us
//! quorum sites
//! ```
//!
//! One site proves a response. A stable certificate needs a majority of the sites that the comment
//! counts, so a client may remove a lost site from the last group.

use super::{Member, Policy, key_lines};
use crate::{CommentKind, origin::Origin};
use quorate_types::PublicKey;
use std::fmt::Write as _;

/// The name of the group of all sites.
const ALL_SITES: &str = "sites";

/// Like [`flat_policy`](super::flat_policy), for members that form equal sites with these names,
/// one site after another. `threshold` members sign for a site.
#[must_use]
pub fn sites_policy(
    origin: &Origin,
    members: &[(String, PublicKey, PublicKey)],
    names: &[String],
    threshold: usize,
) -> String {
    let mut out = CommentKind::SITES.line(names.len()) + &key_lines(origin, members);
    for (site, name) in names.iter().enumerate() {
        let size = members.len() / names.len();
        let replicas: Vec<_> = (0..size).map(|it| format!("r{}", site * size + it)).collect();
        let _ = writeln!(out, "group {name} {threshold} {}", replicas.join(" "));
    }
    let _ = writeln!(out, "group {ALL_SITES} any {}\nquorum {ALL_SITES}", names.join(" "));
    out
}

impl Policy {
    pub(super) fn sites_line(&self) -> Option<&str> {
        CommentKind::SITES.values(&self.text).next()
    }

    /// Returns the lines that begin with a keyword, each with its second word.
    pub(super) fn lines_of(&self, keyword: &str) -> impl Iterator<Item = (&str, &str)> {
        self.text.lines().filter_map(move |line| {
            let mut words = line.split([' ', '\t']).filter(|word| !word.is_empty());
            words.next().filter(|first| *first == keyword)?;
            Some((line, words.next()?))
        })
    }

    /// Returns the names of the sites, in order. It is empty for a policy without sites.
    #[must_use]
    pub fn site_names(&self) -> Vec<&str> {
        let has_sites = self.sites_line().is_some();
        let names = self.lines_of("group").map(|(_, name)| name);
        names.filter(|name| has_sites && *name != ALL_SITES).collect()
    }

    /// Like [`Self::is_satisfied`], but with sites, a majority of them must have signed.
    #[must_use]
    pub fn is_global_quorum(&self, signed: &[bool]) -> bool {
        let Some(sites) = self.sites_line() else { return self.is_satisfied(signed) };
        let Some(sites) = crate::text::number(sites) else {
            return false;
        };
        let Member::Group(all) = self.quorum else {
            return false;
        };
        let satisfied = self.satisfied_groups(signed);
        let has_signed =
            |it: &&Member| matches!(it, Member::Group(site) if satisfied.get(*site) == Some(&true));
        self.groups
            .get(all)
            .is_some_and(|it| it.members.iter().filter(has_signed).count() as u64 > sites / 2)
    }

    /// Returns a policy without nested groups that trusts only one site, and verifies the responses
    /// of its gateways. Returns `None` if there is no such site.
    #[must_use]
    pub fn of_site(&self, name: &str) -> Option<String> {
        let mut groups = self.lines_of("group").zip(&self.groups);
        let ((group_line, _), group) = groups.find(|((_, it), _)| *it == name)?;
        let of_members = |keyword| {
            let lines = self.lines_of(keyword).enumerate();
            lines.filter(|(at, _)| group.members.contains(&Member::Witness(*at))).map(|it| it.1.0)
        };
        let comments = self.text.lines().filter(|line| line.starts_with('#'));
        let lines: Vec<_> =
            comments.chain(of_members("log")).chain(of_members("witness")).collect();
        let is_site = self.site_names().contains(&name);
        is_site.then(|| format!("{}\n{group_line}\nquorum {name}\n", lines.join("\n")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_site_proves_a_response_and_only_a_majority_of_sites_is_global() {
        let key = |it| {
            PublicKey(ed25519_dalek::SigningKey::from_bytes(&[it; 32]).verifying_key().to_bytes())
        };
        let members: Vec<_> = (0..12).map(|it| (format!("m{it}"), key(it), key(it + 50))).collect();
        let origin = Origin::parse("a.example/quorate/0123456789abcdef/bft").unwrap();
        let text = sites_policy(&origin, &members, &["a", "b", "c"].map(String::from), 3);
        let verdicts = |text: &str, signers: &[usize]| {
            let policy = Policy::parse(text).unwrap();
            let signed: Vec<_> = (0..12).map(|it| signers.contains(&it)).collect();
            (policy.is_satisfied(&signed), policy.is_global_quorum(&signed))
        };
        assert_eq!(verdicts(&text, &[0, 1, 4, 5, 8, 9]), (false, false));
        assert_eq!(verdicts(&text, &[0, 1, 2, 3, 4, 5, 8, 9]), (true, false));
        assert_eq!(verdicts(&text, &[0, 1, 2, 8, 9, 11]), (true, true));
        assert_eq!(verdicts(&text.replace("any a b c", "any a"), &[0, 1, 2]), (true, false));

        let policy = Policy::parse(&text).unwrap();
        let site = policy.of_site("b").unwrap();
        assert_eq!(Policy::parse(&site).unwrap().witnesses(), &policy.witnesses()[4..8]);
        assert_eq!(verdicts(&site, &[0, 1, 2, 3]), (true, false));
        assert_eq!((policy.of_site("sites"), policy.of_site("d")), (None, None));
    }
}
