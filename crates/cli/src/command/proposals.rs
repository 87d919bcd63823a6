//! `quorate proposals`: shows the open changes of members, and what they wait for.

use crate::{
    Console, Exit, Failure,
    arguments::parse_url,
    members::{fetch, printable},
    own_member,
    runtime::block_on,
    status,
    trust::CacertArgument,
};
use quorate_client::Authorities;
use quorate_gateway::proposals::{OpenProposal, Proposals};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How long the awaited members may take to give their reasons.
const ASK_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  quorate proposals https://a.example:7400\n\n\
    This is one replica's view, without a proof. Ask your own.")]
pub(crate) struct ProposalsCommand {
    #[command(flatten)]
    cacert: CacertArgument,
    /// A gateway or an operations listener [default: the member that $QUORATE_CONFIG names, or else
    /// `http://127.0.0.1:7400`]
    url: Option<String>,
}

impl ProposalsCommand {
    pub(crate) fn run(self, console: &Console) -> Result<Exit, Failure> {
        let endpoint = own_member::endpoint(self.url.as_deref(), own_member::config().as_deref())?;
        let authorities = self.cacert.authorities();
        let mut page = block_on(fetch(&authorities, &endpoint))??;
        block_on(ask_for_reasons(&authorities, &mut page))?;
        let mut lines =
            vec![format!("epoch {}, open proposals: {}", page.epoch, page.proposals.len())];
        lines.extend(page.proposals.iter().flat_map(describe).map(|it| printable(&it)));
        let deployment = block_on(status::fetch(&authorities, &endpoint))??.deployment;
        if let Some(deployment) = deployment.as_ref().filter(|status| !status.accepted.is_empty()) {
            lines.push(format!(
                "\nwaiting version: {}",
                printable(&status::acceptances_text(deployment))
            ));
            lines.push("to accept it, run `quorate deploy` with the same options".to_owned());
        }
        let mut json = serde_json::json!(page);
        json["deployment"] = serde_json::json!(deployment);
        console.result(&json, lines.join("\n"));
        Ok(Exit::Done)
    }
}

async fn ask_for_reasons(authorities: &Authorities, page: &mut Proposals) {
    let deadline = Instant::now() + ASK_TIMEOUT;
    for OpenProposal { proposal, waiting, .. } in &mut page.proposals {
        for member in waiting.iter_mut().filter(|it| it.reason.is_none()) {
            if let Some(Ok(url)) = member.gateway.as_deref().map(parse_url)
                && let Ok(Ok(theirs)) =
                    timeout_at(deadline, fetch(authorities, &url.endpoint)).await
            {
                member.reason = theirs
                    .proposals
                    .into_iter()
                    .find(|it| it.proposal == *proposal)
                    .and_then(|it| it.reason);
            }
        }
    }
}

fn describe(open: &OpenProposal) -> Vec<String> {
    let names = |ids: &[u16]| match ids {
        [] => "nobody".to_owned(),
        _ => ids.iter().map(|id| format!("r{id}")).collect::<Vec<_>>().join(", "),
    };
    let mut lines = vec![String::new(), format!("proposal {}", open.proposal)];
    lines.extend(open.changes.iter().cloned());
    lines.extend(open.warnings.iter().map(|text| format!("warning: {text}")));
    lines.extend(open.reason.clone().filter(|_| open.changes.is_empty()));
    lines.push(format!("accepted:  {} ({} are needed)", names(&open.accepted), open.needed));
    lines.push(format!("ready:     {}", names(&open.ready)));
    let unknown = if open.accepted.len() < open.needed {
        "too few have accepted"
    } else {
        "no reason is known"
    };
    for member in &open.waiting {
        lines.push(format!(
            "not ready: r{}{}: {}",
            member.replica,
            member.name.as_ref().map(|name| format!(" ({name})")).unwrap_or_default(),
            member.reason.as_deref().unwrap_or(unknown)
        ));
    }
    lines
}
