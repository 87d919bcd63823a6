//! Continues a chain from a backup, with new members only. They exchange their cosignatures as
//! files.
//!
//! The data comes from the backup, but the sequencers, the secret and the destinations come from
//! the newest known epoch. Losing writes must not undo a removal.

use super::{assemble, extended_urls, has_secret, id_of, listed, members::new_entry, settings};
use crate::{
    config::{Config, ConfigError, ConfigFile, Layer2Membership, MembershipConfig, read_text},
    init::InitError,
    member::{named_keys, parse_key, parse_members},
    secrets::save_common_secret,
};
use quorate_crypto::{CommonSecret, ReplicaKeys};
use quorate_proof::{
    EpochProof, GroupId, NextEpoch, PolicyChain, PolicyTree, SignatureCheck as _, Strict,
    cosignature_message, epochs::EpochKind, head_text,
};
use quorate_replica::{checkpoints::PackedState, epochs::forced::end_after};
use quorate_types::{Cosignature, Epoch, Signature, StableCertificate};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

/// The end slot that all new members must cosign.
pub struct Recovery {
    tree: PolicyTree,
    chain: PolicyChain,
    before: Config,
    after: Config,
    next: NextEpoch,
    end: StableCertificate,
    secrets: Vec<CommonSecret>,
    /// The newest known epoch, and the hash of its secret.
    newest: (Epoch, Option<String>),
}

/// The file `recovery.txt`.
#[derive(Deserialize, Serialize)]
struct SignedFile {
    recovery: String,
    member: String,
    /// The size of the backup's log, to explain a difference.
    entries: u64,
    signature: String,
}

impl Recovery {
    /// `chain` is the old configuration's, with what the backup adds. `last` is verified under it.
    pub fn new(
        old: Config,
        chain: &PolicyChain,
        last: &StableCertificate,
        state: Option<PackedState>,
        members: &[PathBuf],
        secrets: &[PathBuf],
    ) -> Result<Self, InitError> {
        // The first proposal lists the first members, which a later member's file does not.
        let first_change = chain.proofs().next().map(|it| it.next.clone());
        let configs = MembershipConfig::all(chain)?;
        let (newest, newest_epoch) = (configs.last(), chain.epoch());
        let chain = chain.up_to(last.head.size);
        if last.last_entry.starts_with("quorate-policy/") && chain.first_index().0 != last.head.size
        {
            return Err(invalid(
                "the backup ends in a change of members; use the chain with it as \
             the old policy.txt",
            )
            .into());
        }
        if chain.group() != old.policies().group() {
            return Err(invalid(
                "the backup ends before the split, so its successor would own both \
 halves",
            )
            .into());
        }
        let tree = PolicyTree::clone(&old.pinned_chain()).replacing(chain.clone());
        let old = old.with_tree(tree.clone(), first_change)?;

        if chain.group() == GroupId::ORDER {
            return Err(invalid(
                "the ordering group must never go back, because groups have executed its order",
            )
            .into());
        }
        let mut members =
            members.iter().map(|it| new_entry(&old, it)).collect::<Result<Vec<_>, _>>()?;
        members.sort_by(|a, b| (&a.site, &a.name).cmp(&(&b.site, &b.name)));
        (0..).zip(&mut members).for_each(|(id, member)| member.id = id);
        let secrets = read_secrets(&old, secrets, &configs)?;
        let membership = MembershipConfig {
            public_urls: extended_urls(&old, &members)?,
            added_urls: super::urls::added(&old).to_vec(),
            secret: secrets.last().map(|it| it.hash().to_string()),
            recovers: Some(starting_point(last, state)),
            settings: settings::of(old.local_file()),
            members,
            previous: listed(&old),
            restarts: super::restart::is_possible(&old),
            draw: None,
            lost: String::new(),
            replacement: None,
            rewinds: false,
            layer2: newest
                .map_or_else(|| Layer2Membership::of(&old), |config| config.layer2.clone()),
            group: old.membership().and_then(|it| it.group.clone()),
            outbox: newest.and_then(|config| config.outbox.clone()),
        };
        let next = assemble(&old, EpochKind::Recover, [(membership, BTreeSet::new())])?;
        let after = old.with_successor(&next.successors[0])?;
        check_new_keys(&old, &configs, &after)?;
        let newest = (newest_epoch, newest.and_then(|config| config.secret.clone()));
        let end = end_after(last, chain.epoch(), &next)
            .ok_or_else(|| invalid("the backup's certificate is malformed"))?;
        Ok(Self { tree, chain, before: old, after, next, end, secrets, newest })
    }

    /// The old members' configuration at the backup's last head.
    #[must_use]
    pub fn before(&self) -> &Config {
        &self.before
    }

    /// The newest epoch that the old members' files and the backup know.
    #[must_use]
    pub fn newest_epoch(&self) -> Epoch {
        self.newest.0
    }

    /// Lists what the recovery takes from that epoch instead of the backup's.
    #[must_use]
    pub fn carried_over(&self) -> Vec<String> {
        let (before, after) = (&self.before, &self.after);
        let mut lines =
            [super::sequencers::describe(before, after), super::outbox::describe(before, after)]
                .concat();
        if self.secrets.len() > before.secrets().len().max(1) {
            lines.push("use the newer common secret from the next start on".to_owned());
        }
        lines
    }

    /// Warns if the program goes back to a secret that a later epoch has replaced.
    #[must_use]
    pub fn secret_warning(&self) -> Option<String> {
        let (epoch, Some(hash)) = &self.newest else { return None };
        if self.secrets.last()?.hash().to_string() == *hash {
            return None;
        }
        let cause = if self.before.membership().is_none() {
            "the backup is from epoch 0".to_owned()
        } else {
            format!("no --secret file is a copy of keys/secret-{hash}/common.key")
        };
        Some(format!(
            "the program gets a secret that was replaced by epoch {epoch}, because {cause}; \
             afterwards, run `quorate propose renew --new-secret`"
        ))
    }

    /// Compares the first secret with a backup's note, because no policy of epoch 0 names it.
    pub fn check_first_secret(&self, hash: &str) -> Result<(), ConfigError> {
        if self.before.membership().is_none()
            && self.secrets.first().is_some_and(|secret| secret.hash().to_string() != hash)
        {
            return Err(invalid("--secret is not the common.key of the backup's cluster"));
        }
        Ok(())
    }

    /// The name under which operators compare it.
    #[must_use]
    pub fn id(&self) -> String {
        id_of(&self.next)
    }

    /// Returns the text of `recovery.txt` for the member in a folder.
    pub fn sign(&self, dir: &Path) -> Result<String, InitError> {
        let keys = ReplicaKeys::read(&dir.join("keys"))?;
        let own = self.after.members().iter().find(|it| it.keys == keys.public());
        let own = own.ok_or_else(|| {
            invalid(format!("no --member file has the keys in {}", dir.display()))
        })?;
        let signature = keys.cosigner().cosign(&self.message()).to_string();
        let file = SignedFile {
            recovery: self.id(),
            member: own.name.clone(),
            entries: self.entries(),
            signature,
        };
        Ok(toml::to_string(&file).map_err(invalid)?)
    }

    /// Returns the chain with the recovery, given all members' files.
    pub fn complete(&self, files: &[PathBuf]) -> Result<PolicyTree, ConfigError> {
        let mut signed = BTreeMap::new();
        for path in files {
            let cosignature = self
                .read_signed(&read_text(path)?)
                .map_err(|it| invalid(format!("{}: {it}", path.display())))?;
            signed.insert(cosignature.replica, cosignature);
        }
        if let Some(missing) = self.after.members().iter().find(|it| !signed.contains_key(&it.id)) {
            return Err(invalid(format!("the recovery.txt of {} is missing", missing.name)));
        }
        let (mut chain, cosignatures) = (self.chain.clone(), signed.into_values().collect());
        let certificate = StableCertificate { cosignatures, ..self.end.clone() };
        chain.push(EpochProof { certificate, next: self.next.clone() }, &Strict)?;
        Ok(self.tree.clone().replacing(chain.up_to(u64::MAX)))
    }

    /// Copies the program's secrets into a new member's folder.
    pub fn save_secrets(&self, config: &Config) -> Result<(), InitError> {
        for secret in &self.secrets {
            let folder = config.secret_folder(&secret.hash().to_string(), config.secrets().first());
            if CommonSecret::read(&folder).ok().as_ref() != Some(secret) {
                save_common_secret(secret, &folder)?;
            }
        }
        Ok(())
    }

    fn read_signed(&self, text: &str) -> Result<Cosignature, String> {
        let file: SignedFile = toml::from_str(text).map_err(|error| error.message().to_owned())?;
        if file.entries != self.entries() {
            return Err(format!(
                "its backup has {} entries, but yours has {}",
                file.entries,
                self.entries()
            ));
        }
        if file.recovery != self.id() {
            return Err(
                "it has another ID; all must use the same state, and the same --config, --member \
                 and --secret files, and the same old policy.txt"
                    .to_owned(),
            );
        }
        let member = self
            .after
            .members()
            .iter()
            .find(|it| it.name == file.member)
            .ok_or("it names no new member")?;
        let signature = parse_signature(&file.signature)
            .filter(|it| Strict.check(&member.keys.cosign, &self.message(), it));
        Ok(Cosignature {
            replica: member.id,
            signature: signature.ok_or("its signature is invalid")?,
        })
    }

    fn entries(&self) -> u64 {
        self.end.head.size - 1
    }

    fn message(&self) -> Vec<u8> {
        cosignature_message(
            &head_text(self.chain.newest().origin_text(), &self.end.head),
            self.end.record.time.seconds(),
        )
    }
}

/// Names the settings that an old member chose for itself, and that a new file lacks. They are not
/// copied, because the old file may be another organisation's.
#[must_use]
pub fn settings_left_behind(old: &ConfigFile, new: &ConfigFile) -> Vec<&'static str> {
    // `init` has listed the old gateways, which no longer exist.
    let is_gateway = |alias: &String| {
        old.members.iter().any(|member| member.gateway.ends_with(&format!("://{alias}")))
    };
    let mut own_aliases = old.aliases.iter().filter(|alias| !is_gateway(alias));
    let differences = [
        ("aliases", own_aliases.any(|alias| !new.aliases.contains(alias))),
        ("cors_origins", old.allowed_origins() != new.allowed_origins()),
        ("counter_socket", old.counter_socket != new.counter_socket),
        ("counter_user", old.counter_user != new.counter_user),
        ("copy.start_timeout_ms", old.instance.start_timeout_ms != new.instance.start_timeout_ms),
        ("[limits]", old.limits != new.limits),
        ("[log]", old.log != new.log),
        ("[snapshots]", old.snapshots != new.snapshots),
        ("[tls]", old.tls.is_some() && new.tls.is_none()),
    ];
    differences.into_iter().filter(|(_, differs)| *differs).map(|(name, _)| name).collect()
}

fn check_new_keys(
    old: &Config,
    configs: &[MembershipConfig],
    after: &Config,
) -> Result<(), InitError> {
    let mut used: BTreeSet<_> = named_keys(old.members()).map(|it| it.1).collect();
    for members in configs.iter().flat_map(|it| [&it.previous, &it.members]) {
        used.extend(named_keys(&parse_members(members)?).map(|it| it.1));
    }
    if named_keys(after.members()).any(|it| used.contains(&it.1)) {
        return Err(invalid("every member needs new keys, from `quorate member new`").into());
    }
    Ok(())
}

/// Names the head and the program's state, so that the recovery's ID covers both.
fn starting_point(last: &StableCertificate, state: Option<PackedState>) -> String {
    let state = state.map(|state| format!(" {} {}", state.next, state.digest));
    format!("{} {}{}", last.head.size, last.head.root, state.unwrap_or_default())
}

/// Returns all secrets of a program, oldest first. No backup holds them.
fn read_secrets(
    old: &Config,
    files: &[PathBuf],
    configs: &[MembershipConfig],
) -> Result<Vec<CommonSecret>, InitError> {
    if old.program().is_none() || !has_secret(old) {
        return Ok(Vec::new());
    }
    let given =
        files.iter().cloned().map(CommonSecret::read_file).collect::<Result<Vec<_>, _>>()?;
    let missing = |folder: &Path| {
        let advice = if given.is_empty() {
            "pass it with --secret"
        } else {
            "pass it with --secret, where no file matches it so far"
        };
        invalid(format!(
            "the program needs a copy of an old member's {}; {advice}",
            folder.strip_prefix(old.folder()).unwrap_or(folder).join("common.key").display()
        ))
    };
    let first = configs.first().and_then(|config| config.secret.clone());
    let hashes = old.membership().map_or(Vec::from_iter(first), |_| old.secrets());
    if hashes.is_empty() && given.len() > 1 {
        let message = "only the first secret is known; get a newer old policy.txt, or pass only \
                       keys/common.key with --secret, and agree on a new secret afterwards";
        return Err(invalid(message).into());
    }
    if hashes.is_empty() {
        return if given.len() == 1 { Ok(given) } else { Err(missing(&old.keys()).into()) };
    }

    let is_known = |secret: &CommonSecret| {
        configs.iter().any(|config| config.secret == Some(secret.hash().to_string()))
    };
    let unknown = files.iter().zip(&given).find(|(_, secret)| !is_known(secret));
    let find = |hash: &String| {
        given
            .iter()
            .find(|it| it.hash().to_string() == *hash)
            .cloned()
            .ok_or_else(|| missing(&old.secret_folder(hash, hashes.first())).into())
    };
    let mut secrets = hashes.iter().map(find).collect::<Result<Vec<_>, InitError>>()?;
    if let Some((path, _)) = unknown {
        return Err(invalid(format!(
            "no known epoch names the secret in {}; get a newer old policy.txt, or leave the file \
             out, and run `quorate propose renew --new-secret` afterwards",
            path.display()
        ))
        .into());
    }
    // The first config names the secret of epoch 0, so a recovery of that epoch must keep it.
    if old.membership().is_some()
        && let Some(MembershipConfig { secret: Some(newest), .. }) = configs.last()
        && !hashes.contains(newest)
    {
        secrets.extend(find(newest));
    }
    Ok(secrets)
}

fn parse_signature(hex: &str) -> Option<Signature> {
    let (first, second) = hex.split_at_checked(64)?;
    [parse_key(first)?.0, parse_key(second)?.0].concat().try_into().ok().map(Signature)
}

fn invalid(reason: impl ToString) -> ConfigError {
    ConfigError::Referenced { code: "recovery-invalid", message: reason.to_string() }
}
