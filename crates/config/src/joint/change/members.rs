//! Applies a change to the list of members.

use super::{Change, has_secret};
use crate::{
    config::{Config, epochs::refused},
    init::InitError,
    joint::roster::Roster,
    member::{MemberFile, aggregate::EndorsedKey},
};
use quorate_crypto::KeyError;
use quorate_proof::{GroupId, aggregate::has_keys};
use quorate_types::ReplicaId;
use std::path::Path;

/// Returns the next members. The last one takes the id of a removed one.
pub(super) fn apply(
    config: &Config,
    change: &Change,
    mut members: Vec<MemberFile>,
) -> Result<Vec<MemberFile>, InitError> {
    let position = |id: &ReplicaId| {
        config
            .committee()
            .contains(*id)
            .then_some(id.position())
            .ok_or_else(|| refused(format!("there is no member {id}")))
    };
    match change {
        Change::Renew { address: Some(address), .. } => {
            members[position(&config.me())?].address.clone_from(address)
        }
        Change::Renew { .. }
        | Change::Split(_)
        | Change::Outbox(_)
        | Change::Lost(..)
        | Change::Sequencer { .. }
        | Change::LayerVersion(_) => {}
        Change::Replace { replica, member } => {
            let (place, new) = (&mut members[position(replica)?], new_entry(config, member)?);
            *place = MemberFile { site: new.site.or(place.site.take()), ..new };
        }
        Change::Add(_) | Change::Remove(_) if config.committee().has_sites() => {
            return Err(
                refused("all sites have one size; use add-site, remove-site or replace").into()
            );
        }
        Change::Site { leaves, members: files } => {
            let (names, size) = (config.site_names(), config.committee().site().n());
            let find = |name: &String| {
                names
                    .iter()
                    .position(|it| it.eq_ignore_ascii_case(name))
                    .ok_or_else(|| refused(format!("there is no site {name}")))
            };
            let old = leaves.as_ref().map(find).transpose()?;
            let mut new =
                files.iter().map(|it| new_entry(config, it)).collect::<Result<Vec<_>, _>>()?;
            new.iter_mut()
                .for_each(|it| it.site = it.site.take().or(old.map(|old| names[old].clone())));
            members.splice(
                old.map_or(members.len()..members.len(), |it| it * size..(it + 1) * size),
                new,
            );
        }
        Change::Add(files) => {
            for file in files {
                members.push(new_entry(config, file)?);
            }
        }
        Change::Remove(ids) => {
            for id in ids.iter().rev() {
                members.swap_remove(position(id)?);
            }
        }
        Change::Aggregate(files) => super::aggregate::apply(config, files, &mut members)?,
        Change::Rotate => rotate(config, &mut members[position(&config.me())?])?,
    }
    (0..).zip(&mut members).for_each(|(id, member)| member.id = id);
    Ok(members)
}

pub(super) fn new_entry(config: &Config, path: &Path) -> Result<MemberFile, InitError> {
    let public = Roster::read_replica(path)?;
    if let Some(group) = public
        .group
        .as_ref()
        .filter(|it| GroupId::parse(it).is_none_or(|it| !config.policies().group().is_within(it)))
    {
        return Err(refused(format!("{} was made for the group {group}", public.name)).into());
    }
    let entry = public.to_entry(0, &config.file().name);
    if config.file().members.iter().any(|it| it.cosign.eq_ignore_ascii_case(&entry.cosign)) {
        return Err(refused(format!(
            "{} is a member already; `quorate member new` makes new keys",
            entry.name
        ))
        .into());
    }
    Ok(MemberFile {
        aggregate: has_keys(config.policy()).then(|| public.aggregate_key()).transpose()?,
        counter_identity: public.counter_identity,
        share: entry.share.filter(|_| has_secret(config)),
        ..entry
    })
}

fn rotate(config: &Config, own: &mut MemberFile) -> Result<(), KeyError> {
    let keys = super::rotation::next_keys(config)?;
    own.aggregate = own.aggregate.take().map(|_| EndorsedKey::of(&keys.cosign).to_string());
    let keys = keys.public();
    own.renews = Some(std::mem::replace(&mut own.cosign, keys.cosign.to_string()));
    [own.vote, own.log, own.tls] = [keys.vote, keys.log, keys.tls].map(|it| it.to_string());
    Ok(())
}
