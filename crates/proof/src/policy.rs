//! The trust root: one C2SP tlog-policy, with nested groups, or a bundle of such policies.

pub(crate) mod bundle;
pub mod comments;
pub(crate) mod read_quorum;
mod sites;

pub use sites::sites_policy;

use crate::{
    key::{KeyError, KeyKind, VerifierKey},
    origin::{GroupOrigin, Origin},
    shard::{GroupId, Shard},
    strict::is_sound_key,
    tenant::TenantRule,
    text::number,
    tree::sha256,
};
use quorate_types::{Committee, Digest, PublicKey};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
};
use thiserror::Error;

/// The maximum nesting depth of groups. A group of witnesses has depth 1.
pub const NESTING_MOST: usize = 32;

/// The maximum length of a policy, in bytes.
pub const POLICY_BYTES_MOST: usize = 1 << 20;

/// The keys and the quorum that a client trusts to sign log heads. Replica `i` has the `i`-th log
/// key and the `i`-th witness key.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Policy {
    text: String,
    origin: Origin,
    origin_text: String,
    logs: Vec<VerifierKey>,
    witnesses: Vec<VerifierKey>,
    groups: Vec<Group>,
    quorum: Member,
    in_quorum: Vec<bool>,
    /// The group of replicas that serves a shard. `groups` are C2SP's groups of witnesses.
    group: Option<GroupId>,
    shard: Option<Shard>,
    /// Empty, unless this is a bundle.
    parts: Vec<Policy>,
    #[cfg(feature = "aggregate")]
    pub(crate) aggregate_keys: crate::aggregate::CheckedKeys,
}

#[derive(Clone, Debug, Eq, PartialEq)]
struct Group {
    threshold: usize,
    members: Vec<Member>,
    depth: usize,
}

/// A member of a group, as an index into the list of witnesses or of groups.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Member {
    Witness(usize),
    Group(usize),
}

/// Why a text is not a valid policy. The number in a variant is a line number, counted from 1.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
pub enum PolicyError {
    /// The text is longer than [`POLICY_BYTES_MOST`] bytes.
    #[error("the policy has more than 1 MiB")]
    TooLong,
    /// The text has no final newline, or has a control character.
    #[error("the policy has a control character or no final newline")]
    Text,
    /// The line is not a well-formed `log`, `witness`, `group` or `quorum` line. With 0, the
    /// policies of several groups do not begin with their first line.
    #[error("{}", describe_line(*.0))]
    Line(usize),
    /// The verifier key is invalid.
    #[error("line {0}: {1}")]
    Key(usize, KeyError),
    /// A witness line has a log key, or a log line has a cosigner key.
    #[error("line {0}: a key of the wrong type")]
    KeyKind(usize),
    /// The key has small order, is not canonically encoded, or is not a curve point.
    #[error("line {0}: a weak key")]
    WeakKey(usize),
    /// An earlier line has the same public key, with any name and type, or the same name and id.
    #[error("line {0}: a duplicate key")]
    SameKey(usize),
    /// The log's name is not a valid origin, or differs from that of an earlier log.
    #[error("line {0}: the log's name is not an origin, or does not fit those of the other logs")]
    Origin(usize),
    /// The name of a witness, group or cosigner is a duplicate, or is `none`.
    #[error("line {0}: a duplicate or reserved name")]
    Name(usize),
    /// A group or the quorum refers to a name that no earlier line defines.
    #[error("line {0}: an unknown name, or `none`")]
    Unknown(usize),
    /// The member already belongs to a group.
    #[error("line {0}: the member already belongs to a group")]
    MemberTwice(usize),
    /// The threshold is not between 1 and the number of members.
    #[error("line {0}: the threshold must be between 1 and the number of members")]
    Threshold(usize),
    /// Groups are nested more than [`NESTING_MOST`] deep.
    #[error("line {0}: groups nest too deeply")]
    Nesting(usize),
    /// There are more than [`Committee::MOST`] witnesses, logs or groups.
    #[error("line {0}: more than {most} lines of this kind", most = Committee::MOST)]
    TooMany(usize),
    /// The policy has a second `quorum` line.
    #[error("line {0}: a second quorum")]
    SecondQuorum(usize),
    /// The policy has no `log` line.
    #[error("the policy names no log")]
    NoLog,
    /// The policy has no `quorum` line.
    #[error("the policy names no quorum")]
    NoQuorum,
}

fn describe_line(number: usize) -> String {
    match number {
        0 => "`quorate-groups/1` must be the first line, without spaces".to_owned(),
        _ => format!("line {number} is not a valid log, witness, group or quorum line"),
    }
}

impl PolicyError {
    /// The stable error code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::TooLong => "policy-too-long",
            Self::Text | Self::Line(_) => "policy-malformed",
            Self::Key(_, error) => error.code(),
            Self::KeyKind(_) => "key-type",
            Self::WeakKey(_) => "key-weak",
            Self::SameKey(_) => "key-twice",
            Self::Origin(_) => "policy-origin",
            Self::Name(_) => "policy-name",
            Self::Unknown(_) => "policy-unknown-name",
            Self::MemberTwice(_) => "policy-member-twice",
            Self::Threshold(_) => "policy-threshold",
            Self::Nesting(_) => "policy-nesting",
            Self::TooMany(_) => "policy-too-many",
            Self::SecondQuorum(_) | Self::NoQuorum => "policy-quorum",
            Self::NoLog => "policy-no-log",
        }
    }
}

impl Policy {
    /// Parses a policy or a bundle. [`Self::text`] reproduces the text byte for byte.
    ///
    /// # Errors
    /// [`PolicyError`] for the first problem, with its line number if it has one.
    pub fn parse(text: &str) -> Result<Self, PolicyError> {
        if text.len() > POLICY_BYTES_MOST {
            return Err(PolicyError::TooLong);
        }
        let control = |c: char| c.is_ascii_control() && c != '\t' && c != '\n';
        if text.contains(control) || !text.ends_with('\n') {
            return Err(PolicyError::Text);
        }
        if bundle::is_bundle(text) {
            bundle::parse(text)
        } else {
            let is_misplaced = || text.lines().any(|it| it.trim() == bundle::FIRST_LINE.trim());
            Parser::parse(text, 0)
                .map_err(|it| if is_misplaced() { PolicyError::Line(0) } else { it })
        }
    }

    /// The text that was parsed.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns the SHA-256 of the text, which a policy entry in the log records.
    #[must_use]
    pub fn digest(&self) -> Digest {
        sha256(self.text.as_bytes())
    }

    /// The origin that all logs share.
    #[must_use]
    pub fn origin(&self) -> &Origin {
        &self.origin
    }

    /// The origin as text, which is the first line of every head.
    #[must_use]
    pub fn origin_text(&self) -> &str {
        &self.origin_text
    }

    /// The log keys, in the order of their lines.
    #[must_use]
    pub fn logs(&self) -> &[VerifierKey] {
        &self.logs
    }

    /// The cosigner keys, in the order of their lines.
    #[must_use]
    pub fn witnesses(&self) -> &[VerifierKey] {
        &self.witnesses
    }

    /// Whether its keys are for development only.
    #[must_use]
    pub fn is_development(&self) -> bool {
        self.origin.is_development()
    }

    /// Returns the indices of the witnesses that count towards the quorum.
    pub fn quorum_witnesses(&self) -> impl Iterator<Item = usize> + '_ {
        let witnesses = self.in_quorum.iter().enumerate();
        witnesses.filter_map(|(index, &counts)| counts.then_some(index))
    }

    /// Whether the signers satisfy the quorum. `signed[i]` says whether witness `i` signed.
    #[must_use]
    pub fn is_satisfied(&self, signed: &[bool]) -> bool {
        is_member_satisfied(self.quorum, signed, &self.satisfied_groups(signed))
    }

    fn satisfied_groups(&self, signed: &[bool]) -> Vec<bool> {
        let mut satisfied: Vec<bool> = Vec::with_capacity(self.groups.len());
        // A group refers only to earlier groups, so one pass evaluates all of them.
        for group in &self.groups {
            let counts = |member: &&Member| is_member_satisfied(**member, signed, &satisfied);
            let count = group.members.iter().filter(counts).count();
            satisfied.push(count >= group.threshold);
        }
        satisfied
    }
}

fn is_member_satisfied(member: Member, signed: &[bool], satisfied: &[bool]) -> bool {
    match member {
        Member::Witness(index) => signed.get(index).copied().unwrap_or(false),
        Member::Group(index) => satisfied.get(index).copied().unwrap_or(false),
    }
}

/// The state of the parser after the lines so far.
#[derive(Default)]
struct Parser {
    line_number: usize,
    origin: Option<(Origin, Option<GroupId>)>,
    logs: Vec<VerifierKey>,
    witnesses: Vec<VerifierKey>,
    groups: Vec<Group>,
    names: BTreeMap<String, Definition>,
    cosigners: BTreeSet<String>,
    keys: BTreeSet<PublicKey>,
    key_ids: BTreeSet<(String, [u8; 4])>,
    quorum: Option<Member>,
}

#[derive(Clone, Copy)]
struct Definition {
    member: Member,
    in_group: bool,
}

impl Parser {
    /// Parses one policy, which follows `offset` lines of its file.
    fn parse(text: &str, offset: usize) -> Result<Policy, PolicyError> {
        let mut parser = Self { line_number: offset, ..Self::default() };
        let lines = text.strip_suffix('\n').ok_or(PolicyError::Text)?;
        lines.split('\n').try_for_each(|line| parser.line(line))?;
        let mut policy = parser.finish(text)?;
        if let Some(group) = policy.group {
            let rule = TenantRule::of_policy(text).map_err(|it| PolicyError::Line(offset + it))?;
            if group.bits() > 0 {
                policy.shard =
                    Some(Shard { group, rule: rule.ok_or(PolicyError::Line(offset + 1))? });
            }
        }
        Ok(policy)
    }

    fn line(&mut self, line: &str) -> Result<(), PolicyError> {
        self.line_number += 1;
        let items: Vec<&str> = line.split([' ', '\t']).filter(|item| !item.is_empty()).collect();
        match items[..] {
            [] => Ok(()),
            [first, ..] if first.starts_with('#') => Ok(()),
            ["log", key] | ["log", key, _] => self.log(key),
            ["witness", name, key] | ["witness", name, key, _] => self.witness(name, key),
            ["group", name, threshold, ref members @ ..] if !members.is_empty() => {
                self.group(name, threshold, members)
            }
            ["quorum", name] => self.quorum(name),
            _ => Err(PolicyError::Line(self.line_number)),
        }
    }

    fn log(&mut self, key: &str) -> Result<(), PolicyError> {
        let key = self.key(key, KeyKind::Log)?;
        let origin = match GroupOrigin::parse(&key.name) {
            Some(GroupOrigin { base, group }) => (base, Some(group)),
            None => {
                (Origin::parse(&key.name).map_err(|_| PolicyError::Origin(self.line_number))?, None)
            }
        };
        if *self.origin.get_or_insert_with(|| origin.clone()) != origin {
            return Err(PolicyError::Origin(self.line_number));
        }
        self.check_count(self.logs.len())?;
        self.logs.push(key);
        Ok(())
    }

    fn witness(&mut self, name: &str, key: &str) -> Result<(), PolicyError> {
        let key = self.key(key, KeyKind::Cosigner)?;
        if !self.cosigners.insert(key.name.clone()) {
            return Err(PolicyError::Name(self.line_number));
        }
        self.check_count(self.witnesses.len())?;
        self.name(name, Member::Witness(self.witnesses.len()))?;
        self.witnesses.push(key);
        Ok(())
    }

    /// Parses a key, and checks that it is valid, has the expected type and is not a duplicate.
    fn key(&mut self, text: &str, kind: KeyKind) -> Result<VerifierKey, PolicyError> {
        let key =
            VerifierKey::parse(text).map_err(|error| PolicyError::Key(self.line_number, error))?;
        if key.kind != kind {
            return Err(PolicyError::KeyKind(self.line_number));
        }
        if !is_sound_key(&key.key) {
            return Err(PolicyError::WeakKey(self.line_number));
        }
        // A signature line identifies its key by name and id, so that pair must be unique.
        let is_new_id = self.key_ids.insert((key.name.clone(), key.id));
        if !self.keys.insert(key.key) || !is_new_id {
            return Err(PolicyError::SameKey(self.line_number));
        }
        Ok(key)
    }

    fn name(&mut self, name: &str, member: Member) -> Result<(), PolicyError> {
        let definition = Definition { member, in_group: false };
        if name == "none" || self.names.insert(name.to_owned(), definition).is_some() {
            return Err(PolicyError::Name(self.line_number));
        }
        Ok(())
    }

    fn group(&mut self, name: &str, threshold: &str, members: &[&str]) -> Result<(), PolicyError> {
        let threshold = match threshold {
            "any" => 1,
            "all" => members.len(),
            text => number(text)
                .and_then(|number| usize::try_from(number).ok())
                .filter(|number| (1..=members.len()).contains(number))
                .ok_or(PolicyError::Threshold(self.line_number))?,
        };
        let members = members
            .iter()
            .map(|member| {
                let definition =
                    self.names.get_mut(*member).ok_or(PolicyError::Unknown(self.line_number))?;
                if std::mem::replace(&mut definition.in_group, true) {
                    return Err(PolicyError::MemberTwice(self.line_number));
                }
                Ok(definition.member)
            })
            .collect::<Result<Vec<_>, _>>()?;
        let depth = 1 + members.iter().map(|&member| self.depth(member)).max().unwrap_or(0);
        if depth > NESTING_MOST {
            return Err(PolicyError::Nesting(self.line_number));
        }
        self.check_count(self.groups.len())?;
        self.name(name, Member::Group(self.groups.len()))?;
        self.groups.push(Group { threshold, members, depth });
        Ok(())
    }

    fn depth(&self, member: Member) -> usize {
        match member {
            Member::Witness(_) => 0,
            Member::Group(index) => self.groups.get(index).map_or(0, |group| group.depth),
        }
    }

    fn quorum(&mut self, name: &str) -> Result<(), PolicyError> {
        let member = self.names.get(name).ok_or(PolicyError::Unknown(self.line_number))?.member;
        match self.quorum.replace(member) {
            None => Ok(()),
            Some(_) => Err(PolicyError::SecondQuorum(self.line_number)),
        }
    }

    fn check_count(&self, lines: usize) -> Result<(), PolicyError> {
        let has_room = lines < usize::from(Committee::MOST);
        if has_room { Ok(()) } else { Err(PolicyError::TooMany(self.line_number)) }
    }

    fn finish(self, text: &str) -> Result<Policy, PolicyError> {
        let (origin, group) = self.origin.ok_or(PolicyError::NoLog)?;
        let quorum = self.quorum.ok_or(PolicyError::NoQuorum)?;
        let mut in_quorum = vec![false; self.witnesses.len()];
        let mut members = vec![quorum];
        // The loop ends because each name belongs to at most one group.
        while let Some(member) = members.pop() {
            match member {
                Member::Witness(index) => {
                    if let Some(counts) = in_quorum.get_mut(index) {
                        *counts = true;
                    }
                }
                Member::Group(index) => {
                    let group = self.groups.get(index);
                    members.extend(group.into_iter().flat_map(|group| group.members.iter()));
                }
            }
        }
        Ok(Policy {
            text: text.to_owned(),
            origin_text: self.logs.first().map(|it| it.name.clone()).unwrap_or_default(),
            origin,
            logs: self.logs,
            witnesses: self.witnesses,
            groups: self.groups,
            quorum,
            in_quorum,
            group,
            shard: None,
            parts: Vec::new(),
            #[cfg(feature = "aggregate")]
            aggregate_keys: Default::default(),
        })
    }
}

/// Writes a policy in which any `threshold` of the replicas form a quorum.
///
/// `members` has (cosigner name, cosigner key, log key) for each replica, in order.
#[must_use]
pub fn flat_policy(
    origin: &Origin,
    members: &[(String, PublicKey, PublicKey)],
    threshold: usize,
) -> String {
    threshold_policy(origin, members, threshold)
}

/// Like [`flat_policy`], for one of a chain's groups. The lines of its [`TenantRule`] come first.
#[must_use]
pub fn group_policy(
    origin: &GroupOrigin,
    members: &[(String, PublicKey, PublicKey)],
    threshold: usize,
) -> String {
    threshold_policy(origin, members, threshold)
}

fn threshold_policy(
    origin: &impl ToString,
    members: &[(String, PublicKey, PublicKey)],
    threshold: usize,
) -> String {
    let mut out = key_lines(origin, members);
    let _ = write!(out, "group replicas {threshold}");
    for replica in 0..members.len() {
        let _ = write!(out, " r{replica}");
    }
    out.push_str("\nquorum replicas\n");
    out
}

fn key_lines(origin: &impl ToString, members: &[(String, PublicKey, PublicKey)]) -> String {
    let mut out = String::with_capacity(256 * members.len());
    let name = origin.to_string();
    for (_, _, log) in members {
        let key = VerifierKey::new(name.clone(), KeyKind::Log, *log);
        let _ = writeln!(out, "log {key}");
    }
    for (replica, (cosigner, key, _)) in members.iter().enumerate() {
        let key = VerifierKey::new(cosigner.clone(), KeyKind::Cosigner, *key);
        let _ = writeln!(out, "witness r{replica} {key}");
    }
    out
}
