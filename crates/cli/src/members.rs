//! What the commands that change members share.

use crate::{Console, Exit, Failure, files, http, operations, status};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_client::{Authorities, Endpoint};
use quorate_config::{
    Config, ConfigError, Participation,
    joint::change::{Accepted, check_next, describe, id_of, shared_keys, warnings},
};
use quorate_gateway::proposals::Proposals;
use quorate_proof::NextEpoch;
use quorate_replica::epochs::{Approvals, approval::REQUEST_BYTES_MAX};
use quorate_system::clock::wall_clock;
use quorate_types::{ReplicaId, Wire as _};
use quorate_version::Profile;
use serde_json::json;
use std::path::Path;

mod ring;

pub(crate) use ring::needs_rewind;

const KEYS_STAY: &str = "a member that leaves can still sign for its organisation's people, until \
    a quorum deploys a version whose `users` lack its keys";

fn removes_member(config: &Config, after: &[Config]) -> bool {
    let names = |config: &Config| {
        Vec::from_iter(config.policy().witnesses().iter().map(|witness| witness.name.clone()))
    };
    let staying = Vec::from_iter(after.iter().flat_map(names));
    names(config).iter().any(|name| !staying.contains(name))
}

fn has_users(status: &quorate_gateway::Status) -> bool {
    let rules = status.instance.as_ref().and_then(|instance| instance.rules.as_ref());
    rules.is_some_and(|rules| Profile::of_names(&rules.agree).is_ok_and(|it| it.users.is_some()))
}

/// The replica of the operator who runs the command.
pub(crate) struct OwnReplica {
    pub(crate) config: Config,
    listener: Endpoint,
}

impl OwnReplica {
    pub(crate) fn load(path: &Path) -> Result<Self, Failure> {
        Self::of(files::load_config(path)?)
    }

    pub(crate) fn of(config: Config) -> Result<Self, Failure> {
        if config.is_retired() {
            return Err(Failure::usage("retired", "this member was removed from the cluster"));
        }
        if !matches!(config.participation(), Participation::Member(_)) {
            return Err(Failure::usage(
                "join-unlisted",
                "a new member has no say before its epoch",
            ));
        }
        Ok(Self { listener: operations::listener(config.file().listen.operations)?, config })
    }

    pub(crate) async fn proposals(&self) -> Result<Proposals, Failure> {
        fetch(&Authorities::of_system(), &self.listener).await
    }

    pub(crate) async fn status(&self) -> Result<quorate_gateway::Status, Failure> {
        status::fetch(&Authorities::of_system(), &self.listener).await
    }

    /// Checks a proposal, prints what it changes, and lets the replica approve it.
    pub(crate) async fn accept(
        &self,
        next: &NextEpoch,
        lose_blocks: u64,
        console: &Console,
    ) -> Result<Exit, Failure> {
        let config = &self.config;
        let after = check_next(config, next).map_err(refusal)?;
        let status = self.status().await?;
        let connected =
            status.peers.iter().filter(|peer| peer.connected).map(|peer| ReplicaId(peer.id));
        let mut warnings = warnings(config, &after, &Vec::from_iter(connected));
        if config.policy().group().is_some()
            && let Ok(known) =
                crate::policies::served(&self.listener, &Authorities::of_system()).await
        {
            warnings.extend(shared_keys(config, &after, &known));
        }
        if let (None, Some(shard)) = (config.policy().shard(), after[0].policy().shard()) {
            match crate::groups::traffic::Traffic::read(config, &shard.rule) {
                Ok(traffic) => warnings.extend(traffic.refused_text()),
                Err(failure) => {
                    warnings.push(format!("the log is unreadable: {}", failure.message))
                }
            }
        }
        if removes_member(config, &after) && has_users(&status) {
            warnings.push(KEYS_STAY.to_owned());
        }
        warnings.extend(ring::review(config, &after[0], lose_blocks).await?);
        if let Some(other) = Accepted::read(config, wall_clock()).filter(|it| it != next) {
            warnings.push(format!("this withdraws your acceptance of {}", id_of(&other)));
        }
        Accepted::write(config, next, wall_clock())
            .map_err(|error| Failure::file(&Accepted::path(config), &error))?;
        let (id, changes) = (id_of(next), describe(config, &after));
        let (epoch, needed) = (config.policies().epoch().next().0, config.committee().quorum_min());
        let json = json!({
            "proposal": id, "epoch": epoch, "changes": changes, "needed": needed,
            "decided": false, "warnings": warnings,
        });
        let lines = Vec::from_iter(changes.iter().map(|line| printable(line)));
        console.result(&json, format_args!("proposal {id}\n{}", lines.join("\n")));
        if !console.is_json() {
            warnings
                .iter()
                .for_each(|text| console.note(format_args!("warning: {}", printable(text))));
            console.note(format_args!(
                "accepted. Epoch {epoch} begins when this ID is accepted at {needed} replicas, and \
                 its members are ready"
            ));
        }
        Ok(Exit::Done)
    }
}

fn refusal(error: ConfigError) -> Failure {
    Failure::usage(error.code(), error)
}

/// Fetches the open proposals from a gateway or an operations listener.
pub(crate) async fn fetch(
    authorities: &Authorities,
    endpoint: &Endpoint,
) -> Result<Proposals, Failure> {
    let response = http::get(authorities, endpoint, "/.well-known/quorate/proposals").await?;
    match response.status {
        200 => serde_json::from_slice(&response.body)
            .map_err(|error| Failure::failed("answer-unexpected", format!("{endpoint}: {error}"))),
        _ => Err(http::unexpected(endpoint, &response)),
    }
}

/// Keeps another member's text from controlling the terminal.
pub(crate) fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}

/// Reads the `approvals` of an open proposal.
pub(crate) fn decode(approvals: &str) -> Option<Approvals> {
    Approvals::from_wire(&STANDARD.decode(approvals).ok()?, REQUEST_BYTES_MAX).ok()
}
