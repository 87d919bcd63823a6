//! `quorate policy`: shows, pins and forgets trusted policies, and derives one for a gateway.

mod chain;
mod for_gateway;

use crate::{
    Console, Exit, Failure,
    arguments::parse_url,
    files,
    runtime::block_on,
    trust::{self, PolicyArgument, pin_failure},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_client::{Ground, Pins};
#[cfg(target_os = "linux")]
use quorate_config::AnswerRules;
use quorate_gateway::AnswerStatus;
use quorate_proof::{Policy, digest_value, receipt::layer_members};
use serde::Serialize;
use std::path::PathBuf;

#[derive(clap::Subcommand)]
pub(crate) enum PolicyCommand {
    /// Show the trusted policy for a gateway, or the policy in a file
    #[cfg(target_os = "linux")]
    Show(Show),
    /// Trust a policy for a gateway from now on, replacing any pinned one
    Pin(Pin),
    /// Forget the policy that is pinned for a gateway
    Forget(Forget),
    /// Print the policy with only one gateway's log key, for C2SP tools that require all log keys
    ForGateway(for_gateway::ForGateway),
    /// Print the policies of all epochs, verified from the one that you trust
    Chain(chain::Chain),
}

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate policy show --policy policy.txt\n  \
    quorate policy show http://127.0.0.1:7400")]
pub(crate) struct Show {
    #[command(flatten)]
    policy: PolicyArgument,
    /// Print only the text of the policy
    #[arg(long)]
    raw: bool,
    /// Show a policy that trusts only this site, and verifies the responses of its gateways
    #[arg(long, value_name = "NAME")]
    site: Option<String>,
    #[command(flatten)]
    group: crate::groups::GroupChoice,
    /// The gateway's URL
    url: Option<String>,
}

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  quorate policy pin policy.txt http://127.0.0.1:7400")]
pub(crate) struct Pin {
    /// The policy file
    file: PathBuf,
    /// The gateway's URL
    url: String,
}

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  quorate policy forget http://127.0.0.1:7400")]
pub(crate) struct Forget {
    /// The gateway's URL
    url: String,
}

#[derive(Serialize)]
struct PolicyReport<'a> {
    origin: &'a str,
    name: &'a str,
    chain: String,
    fault_model: &'static str,
    development: bool,
    digest: String,
    /// `file`, `pinned` or `served`.
    source: &'static str,
    file: Option<PathBuf>,
    /// The parts of a response that proofs cover or omit, where they differ from the default.
    answers: AnswerStatus,
    replicas: Vec<Replica<'a>>,
    /// The names of layer 2's sequencers.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    sequencers: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    groups: Vec<String>,
    text: &'a str,
}

#[derive(Serialize)]
struct Replica<'a> {
    name: &'a str,
    cosigner_key: String,
    /// Whether its signature counts towards the quorum.
    in_quorum: bool,
}

impl PolicyCommand {
    pub(crate) fn run(self, console: &Console) -> Result<Exit, Failure> {
        match self {
            #[cfg(target_os = "linux")]
            Self::Show(show) => show.run(console),
            Self::Pin(pin) => pin.run(console),
            Self::Forget(forget) => forget.run(console),
            Self::ForGateway(command) => command.run(console),
            Self::Chain(command) => command.run(console),
        }
    }
}

#[cfg(target_os = "linux")]
impl Show {
    fn run(self, console: &Console) -> Result<Exit, Failure> {
        let (policy, ground) = match (&self.url, self.policy.given()) {
            (_, Some(path)) => (trust::read_policy(&path)?, Some(Ground::Given(path))),
            (Some(url), None) => {
                let (text, url) = (url, parse_url(url)?);
                files::check_is_url(text)?;
                match self.policy.find_if_any(&url.endpoint)? {
                    Some(trusted) => (trusted.policy, Some(trusted.ground)),
                    None => {
                        let served = block_on(self.policy.served(&url.endpoint))?;
                        (served.map_err(|failure| files::note_missing_path(text, failure))?, None)
                    }
                }
            }
            (None, None) => {
                return Err(Failure::usage("policy-needed", "there is no policy to show")
                    .hint("pass a gateway's URL, or a file with --policy or $QUORATE_POLICY"));
            }
        };
        let policy = match &self.site {
            None if self.group.group.is_some() => self.group.select(&policy, None)?,
            None => policy,
            Some(name) => {
                let site = policy
                    .of_site(&name.to_ascii_lowercase())
                    .and_then(|it| Policy::parse(&it).ok());
                site.ok_or_else(|| crate::sites::unknown(name, &policy.site_names()))?
            }
        };
        if self.raw {
            if ground.is_none() {
                console.note("note: only the gateway vouches for this policy");
            }
            Policy::parse(policy.text()).map_err(|error| {
                Failure::usage(error.code(), error).hint("use the chain file itself, or --group")
            })?;
            console.bytes(policy.text().as_bytes());
            return Ok(Exit::Done);
        }
        let answers = AnswerRules::from_policy(policy.parts().first().unwrap_or(&policy).text())
            .map_err(|error| Failure::failed(error.code(), error).hint("--raw shows the text"))?;
        let answers_text = answers.to_string();
        let report = PolicyReport::new(&policy, ground, &answers);
        console.result(&report, report.text(&answers_text));
        Ok(Exit::Done)
    }
}

impl Pin {
    fn run(self, console: &Console) -> Result<Exit, Failure> {
        let policies = crate::policies::read(&self.file)?;
        let url = parse_url(&self.url)?;
        let pins = Pins::of_user().map_err(pin_failure)?;
        pins.replace_with_chain(&url.endpoint, &policies).map_err(pin_failure)?;
        print_result(console, "pinned", &pins.path(&url.endpoint), true);
        Ok(Exit::Done)
    }
}

impl Forget {
    fn run(self, console: &Console) -> Result<Exit, Failure> {
        let url = parse_url(&self.url)?;
        let pins = Pins::of_user().map_err(pin_failure)?;
        let existed = pins.forget(&url.endpoint).map_err(pin_failure)?;
        print_result(console, "forgotten", &pins.path(&url.endpoint), existed);
        Ok(Exit::Done)
    }
}

fn print_result(console: &Console, action: &str, pin: &std::path::Path, done: bool) {
    let text = if done { &format!("{action}: {}", pin.display()) } else { "nothing was pinned" };
    console.result(&serde_json::json!({ action: done, "file": pin.to_string_lossy() }), text);
}

#[cfg(target_os = "linux")]
impl<'a> PolicyReport<'a> {
    fn new(policy: &'a Policy, ground: Option<Ground>, answers: &AnswerRules) -> Self {
        let (source, file) = match ground {
            Some(Ground::Given(path)) => ("file", Some(path)),
            Some(Ground::Pinned(path)) => ("pinned", Some(path)),
            None => ("served", None),
        };
        let replicas = policy.parts().iter().flat_map(|part| {
            let mut in_quorum = vec![false; part.witnesses().len()];
            part.quorum_witnesses().for_each(|index| in_quorum[index] = true);
            part.witnesses().iter().zip(in_quorum)
        });
        Self {
            origin: policy.origin_text(),
            name: &policy.origin().name,
            chain: policy.origin().chain.to_string(),
            fault_model: policy.model_name(),
            development: policy.is_development(),
            digest: digest_value(&policy.digest()),
            source,
            file,
            answers: answers.status(),
            replicas: replicas
                .map(|(key, in_quorum)| Replica {
                    name: &key.name,
                    cosigner_key: STANDARD.encode(key.key.0),
                    in_quorum,
                })
                .collect(),
            sequencers: layer_members(policy.text())
                .into_iter()
                .flatten()
                .map(|it| it.name)
                .collect(),
            groups: crate::groups::names(policy),
            text: policy.text(),
        }
    }

    fn text(&self, answers: &str) -> String {
        let keys = if self.development { "for development only" } else { "as listed" };
        let from = match (&self.file, self.source) {
            (Some(file), source) => format!("{} ({source})", file.display()),
            (None, _) => "served by the gateway itself; not confirmed".to_owned(),
        };
        format!(
            "origin:      {}\nfault model: {}\nkeys:        {keys}\nanswers:     {answers}\n\
             digest:      {}\nsource:      {from}\n\n{}",
            self.origin,
            self.fault_model,
            self.digest,
            self.text.trim_end()
        )
    }
}
