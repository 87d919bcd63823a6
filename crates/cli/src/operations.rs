//! Sends an operator's requests to the operations listeners of replicas and sequencers.

use crate::{
    Console, Failure,
    arguments::parse_url,
    files, groups, http,
    own_member::{self, LOCAL_GATEWAY},
    sites, status,
    trust::{CacertArgument, transport_hint},
};
use quorate_client::{Endpoint, plain};
use quorate_gateway::Status;
use quorate_types::{Committee, ReplicaId, Tally};
use serde::{Serialize, de::DeserializeOwned};
use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

/// A rehearsal replays the log since the last checkpoint, which no limit bounds. The listener is on
/// this machine, so its end closes the connection.
const REQUEST_TIMEOUT: Duration = Duration::MAX;

/// The arguments that select the replicas.
#[derive(clap::Args)]
pub(crate) struct TargetArguments {
    /// The quorate.toml of this organisation's replica, which runs on this machine. `deploy` also
    /// takes a sequencer's, or one for each group [default without a URL: $QUORATE_CONFIG]
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) cacert: CacertArgument,
    /// Each command has its own argument for this gateway of a cluster on this machine.
    #[arg(skip)]
    pub(crate) url: Option<String>,
}

impl TargetArguments {
    /// Selects the operator's own member, unless the arguments select something. Says so, because
    /// the command may have been meant for a development cluster.
    pub(crate) fn default_to_own_member(&mut self, console: &Console) {
        if let Some(note) = self.default_to(own_member::config())
            && !console.is_json()
        {
            console.note(note);
        }
    }

    /// Returns the note to print, if it selected `own_config`.
    fn default_to(&mut self, own_config: Option<PathBuf>) -> Option<String> {
        if !self.config.is_empty() || self.url.is_some() {
            return None;
        }
        let config = own_config?;
        let note = format!("using ${} {}", own_member::VARIABLE, config.display());
        self.config.push(config);
        Some(note)
    }

    async fn status(&self) -> Result<Status, Failure> {
        let url = parse_url(self.url.as_deref().unwrap_or(LOCAL_GATEWAY))?;
        status::fetch(&self.cacert.authorities(), &url.endpoint).await
    }

    /// Returns the replicas of one group.
    pub(crate) async fn replicas(&self) -> Result<TargetReplicas, Failure> {
        match &self.config[..] {
            [] => TargetReplicas::from_cluster(&self.status().await?),
            [path] => TargetReplicas::from_config(path),
            _ => Err(Failure::usage("arguments", "this command takes only one --config")),
        }
    }

    /// Returns the replicas of each group, or why that group cannot be reached.
    pub(crate) async fn all_groups(&self) -> Result<Vec<Result<TargetReplicas, Failure>>, Failure> {
        // The ordering group has no program.
        let serves = |group: Option<&String>| group.is_none_or(|it| it != "order");
        if !self.config.is_empty() {
            let mut all = self
                .config
                .iter()
                .map(|it| TargetReplicas::from_config(it))
                .collect::<Result<Vec<_>, _>>()?;
            if all.iter().any(|it| serves(it.group.as_ref())) {
                all.retain(|it| serves(it.group.as_ref()));
            }
            return Ok(all.into_iter().map(Ok).collect());
        }
        let status = self.status().await?;
        let own = TargetReplicas::from_cluster(&status)?;
        let mut all = Vec::from_iter(serves(status.group.as_ref()).then_some(Ok(own)));
        for group in status
            .groups
            .iter()
            .filter(|it| Some(&it.name) != status.group.as_ref() && serves(Some(&it.name)))
        {
            let down = |code| {
                Failure::failed(
                    "deploy-unanswered",
                    format!("{} cannot be reached ({code})", group.name),
                )
            };
            let status = groups::status_of(&self.cacert.authorities(), group).await;
            all.push(status.map_err(down).and_then(|it| TargetReplicas::from_cluster(&it)));
        }
        Ok(all)
    }
}

/// The replicas that receive an operator's request.
pub(crate) struct TargetReplicas {
    /// Their group, if the chain has groups.
    pub(crate) group: Option<String>,
    /// Their operations listeners.
    pub(crate) operations: Vec<Endpoint>,
    /// Where the other members show their status.
    pub(crate) peers: Vec<Endpoint>,
    /// The key folder and the chain's origin, if requests must be signed.
    pub(crate) keys: Option<(PathBuf, String)>,
    /// The folder of an operator's own program, beside which its versions are.
    pub(crate) program_home: Option<PathBuf>,
    /// The committee, if the request goes to all replicas.
    committee: Option<Committee>,
    /// The replica of each listener, unless its site has no part in a quorum now.
    voters: Vec<Option<ReplicaId>>,
}

impl TargetReplicas {
    /// Returns the replica of a `quorate.toml`.
    fn from_config(path: &Path) -> Result<Self, Failure> {
        let config = files::load_config(path)?;
        let others = config.members().iter().filter(|member| member.id != config.me());
        Ok(Self {
            peers: others
                .filter_map(|member| Some(parse_url(&member.gateway).ok()?.endpoint))
                .collect(),
            operations: vec![listener(config.file().listen.operations)?],
            keys: Some((config.keys(), config.policy().origin_text().to_owned())),
            program_home: config.program().map(|plan| plan.home.clone()),
            committee: None,
            group: config.policy().group().map(|it| it.to_string()),
            voters: vec![Some(config.me())],
        })
    }

    /// Returns all replicas of the development cluster or group that a status describes.
    fn from_cluster(status: &Status) -> Result<Self, Failure> {
        let others = status.peers.iter().map(|peer| peer.operations.as_ref());
        let all: Option<Vec<_>> = [status.operations.as_ref()].into_iter().chain(others).collect();
        let Some(all) = all.filter(|_| status.development) else {
            let message =
                "this is not a development cluster, so one command cannot act for all replicas";
            return Err(Failure::usage("deploy-config", message)
                .hint("each organisation runs it with --config and its own quorate.toml"));
        };
        let operations = all.into_iter().map(|url| parse_url(url).map(|url| url.endpoint));
        let committee = sites::committee(status).ok_or_else(|| {
            Failure::failed("config-no-quorum", "the status describes no valid cluster")
        })?;
        let is_silent =
            |id| status.sites.iter().any(|it| it.silent_ms.is_some() && it.replicas.contains(&id));
        let ids = [status.replica].into_iter().chain(status.peers.iter().map(|peer| peer.id));
        let operations: Vec<_> = operations.collect::<Result<_, _>>()?;
        Ok(Self {
            peers: operations.clone(),
            operations,
            keys: None,
            program_home: None,
            group: status.group.clone(),
            committee: Some(committee),
            voters: ids.map(|id| (!is_silent(id)).then_some(ReplicaId(id))).collect(),
        })
    }

    /// Whether a replica that is down may be left out.
    pub(crate) fn has_several(&self) -> bool {
        self.operations.len() > 1
    }

    /// Returns a listener's replica, if it can get an acceptance ordered.
    pub(crate) fn voter(&self, endpoint: &Endpoint) -> Option<ReplicaId> {
        *self.voters.get(self.operations.iter().position(|it| it == endpoint)?)?
    }

    /// Fails with `code` unless enough replicas are reached.
    pub(crate) fn check_enough<'a>(
        &self,
        reached: impl Iterator<Item = &'a Endpoint>,
        code: &'static str,
    ) -> Result<(), Failure> {
        let Some(committee) = self.committee else { return Ok(()) };
        if Tally::of(committee, reached.filter_map(|it| self.voter(it))).is_quorum() {
            return Ok(());
        }
        let quorum = sites::quorum_text(committee);
        Err(Failure::failed(code, format!("{quorum} must accept, but too few are reachable")))
    }
}

/// Returns the endpoint of a configured operations listener.
pub(crate) fn listener(address: SocketAddr) -> Result<Endpoint, Failure> {
    Endpoint::parse(&address.to_string())
        .map_err(|error| Failure::usage("config-value", format!("{address}: {error}")))
}

/// Posts a request to an operations listener, and returns the parsed response.
pub(crate) async fn post<T: DeserializeOwned>(
    endpoint: &Endpoint,
    path: &str,
    request: &impl Serialize,
) -> Result<T, Failure> {
    let body =
        serde_json::to_vec(request).map_err(|error| Failure::failed("deploy-malformed", error))?;
    let response = plain(endpoint, http::json_call("POST", path, body), REQUEST_TIMEOUT)
        .await
        .map_err(|error| {
            Failure::failed(error.code(), format!("{endpoint}: {error}"))
                .hint(transport_hint(&error))
        })?;
    if response.status != 200 {
        return Err(http::unexpected(endpoint, &response));
    }
    serde_json::from_slice(&response.body)
        .map_err(|error| Failure::failed("answer-unexpected", format!("{endpoint}: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Args as _, FromArgMatches as _};

    #[test]
    fn the_own_member_is_selected_and_named_only_without_another_target() {
        let select = |arguments: &[&str], url: Option<&str>| {
            let command = TargetArguments::augment_args(clap::Command::new("deploy"));
            let matches = command.no_binary_name(true).get_matches_from(arguments);
            let mut target = TargetArguments::from_arg_matches(&matches).unwrap();
            target.url = url.map(str::to_owned);
            (target.default_to(Some("own.toml".into())), target.config)
        };
        let note = "using $QUORATE_CONFIG own.toml".to_owned();
        assert_eq!(select(&[], None), (Some(note), vec!["own.toml".into()]));
        assert_eq!(select(&["--config", "other.toml"], None), (None, vec!["other.toml".into()]));
        assert_eq!(select(&[], Some("http://127.0.0.1:7401")), (None, vec![]));
    }
}
