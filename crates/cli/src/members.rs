//! What the commands that change members share.

use crate::{Console, Exit, Failure, files, http, operations, status};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_client::{Authorities, Endpoint};
use quorate_config::{
    Config, ConfigError, Participation,
    joint::change::{Accepted, check_next, concentrations, describe, draw, id_of},
};
use quorate_gateway::{Status, proposals::Proposals};
use quorate_proof::NextEpoch;
use quorate_replica::epochs::{
    Approvals,
    approval::{REQUEST_BYTES_MAX, is_quorum, required_members},
    staying,
};
use quorate_system::clock::wall_clock;
use quorate_types::{FaultModel, Wire};
use serde_json::json;
use std::path::Path;

mod ring;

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
        config.check_changeable().map_err(refusal)?;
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

    /// Checks a proposal, prints what it changes, and lets the replica approve it.
    pub(crate) async fn accept(
        &self,
        next: &NextEpoch,
        lose_blocks: u64,
        console: &Console,
    ) -> Result<Exit, Failure> {
        let config = &self.config;
        let after = check_next(config, next).map_err(refusal)?;
        let status = status::fetch(&Authorities::of_system(), &self.listener).await?;
        let mut warnings = match &after[..] {
            [only] => warnings(config, only, &status),
            halves => split_warnings(config, halves),
        };
        if draw::is_omitted(config, &after) {
            warnings.push(
                "this group has placed members by a draw before, but this proposal has none"
                    .to_owned(),
            );
        }
        if draw::seed_of(&after).is_some() {
            warnings.push(
                "check that the seed appeared after the keys. A draw is final: if a \
             member does not become ready, keep the seed and use --without"
                    .to_owned(),
            );
        }
        warnings.extend(ring::review(config, &after[0], lose_blocks).await?);
        for id in self.proposals().await?.needs_upgrade {
            warnings.push(format!(
                "r{id} runs an earlier release: upgrade it, or stop it if it leaves"
            ));
        }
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
        console.result(&json, format_args!("proposal {id}\n{}", changes.join("\n")));
        if !console.is_json() {
            warnings.iter().for_each(|it| console.note(format_args!("warning: {it}")));
            console.note(format_args!(
                "accepted. Epoch {epoch} begins when this ID is accepted at {needed} replicas, and \
                 its members are ready"
            ));
        }
        Ok(Exit::Done)
    }
}

fn warnings(config: &Config, after: &Config, status: &Status) -> Vec<String> {
    let mut all = concentrations(after);
    let staying = after.members().iter().filter(|it| config.member_with(&it.keys.cosign).is_some());
    let staying_count = staying.count();
    if config.program().is_some()
        && config.layer2().is_empty()
        && staying_count < config.members().len()
    {
        all.push(
            "whoever held the old keys knows the programs' secret; afterwards, run `propose \
         renew --new-secret`"
                .to_owned(),
        );
    }
    if config.policies().end().is_none() {
        all.push("releases up to 0.4.0 cannot open the replicas' data afterwards".to_owned());
    }

    all.extend(released_clients(config, after).map(str::to_owned));
    for removed in config.members().iter().filter(|it| after.member_with(&it.keys.cosign).is_none())
    {
        let id = removed.id;

        let runs = id == config.me() || status.peers.iter().any(|it| it.id == id.0 && it.connected);
        if runs
            && after.committee() == config.committee()
            && !required_members(after.policy()).contains(&id)
        {
            all.push(format!(
                "{id} still runs, and its place is empty until the new member has joined"
            ));
        }
    }
    if config.committee().model() == FaultModel::Hybrid && staying_count < config.members().len() {
        all.push(
            "keep the leaving member's data until it has retired: if the next epoch stalls, \
         `quorate restore --keep-votes` needs its backup"
                .to_owned(),
        );
    }
    if required_members(after.policy()).len() == after.committee().quorum() {
        all.push(
            "until the exempt members have joined, one more fault stops the cluster".to_owned(),
        );
    }
    all
}

fn split_warnings(config: &Config, halves: &[Config]) -> Vec<String> {
    let mut all = Vec::new();
    for half in halves {
        all.extend(
            concentrations(half)
                .iter()
                .map(|it| format!("in {}, {it}", half.policy().group_or_root())),
        );
    }
    all.push(
        "afterwards, give clients the new policy: those of releases up to 0.4.0 need it, and \
 with an older one, a half that has its keys can forge the other's responses"
            .to_owned(),
    );
    if config.committee().model() == FaultModel::Hybrid {
        all.push(
            "a half's only holder of the last writes may be faulty; if it stalls, give \
         `quorate restore --keep-votes` a backup of the other half"
                .to_owned(),
        );
    }
    all.extend(quorate_config::joint::change::restart::split_warning(config, halves));
    if config.program().is_some() {
        all.push(
            "both halves know the programs' secret; afterwards, run `propose renew \
         --new-secret` in \
 each"
                .to_owned(),
        );
    }
    all
}

/// Says whether clients that follow no changes can keep the first policy.
fn released_clients(config: &Config, after: &Config) -> Option<&'static str> {
    let first = config.policies().first();
    let lasts = first.origin_text() == after.policy().origin_text()
        && !after.committee().has_sites()
        && after.layer2().is_empty()
        && is_quorum(first, staying(first, after.policy()).into_keys());
    let is_changed = after.policy().witnesses() != config.policy().witnesses()
        || after.layer2_seats() != config.layer2_seats();
    is_changed.then_some(match lasts {
        true => {
            "clients of releases up to 0.4.0 can keep the first policy, but only at the \
         first members' gateways, and while a quorum of those is up"
        }
        false => "clients of releases up to 0.4.0 need the new policy afterwards",
    })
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
        404 => Err(Failure::failed(
            "members-needs-upgrade",
            format!("{endpoint} is no replica of a release that changes members"),
        )),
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
