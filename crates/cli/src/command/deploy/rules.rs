//! Checks that members know the rules of `--agree`, and warns of what a deployment may lose.

use crate::{Console, Failure, arguments::parse_url, status};
use quorate_client::{Authorities, Endpoint};
use quorate_gateway::ProgramRules;
use std::collections::BTreeSet;

/// Checks the replicas and their sequencers, as far as they can be reached.
pub(super) async fn check_replicas(
    replicas: &[Endpoint],
    authorities: &Authorities,
    agrees: bool,
    console: &Console,
) -> Result<(), Failure> {
    let (mut notes, mut sequencers) = (BTreeSet::new(), BTreeSet::new());
    for endpoint in replicas {
        let Ok(status) = status::fetch(authorities, endpoint).await else { continue };
        sequencers.extend(status.layer2.into_iter().flat_map(|it| it.sequencers).map(|it| it.url));
        if let Some(instance) = status.instance.filter(|it| it.version.is_some()) {
            notes.extend(check(endpoint, instance.rules, agrees)?);
        }
    }
    for url in sequencers.iter().filter(|_| agrees).filter_map(|url| parse_url(url).ok()) {
        check_sequencer(&url.endpoint, authorities, agrees).await?;
    }
    if !console.is_json() {
        notes.iter().for_each(|note| console.note(note));
    }
    Ok(())
}

/// Checks a sequencer, if it can be reached. Returns the notes for its operator.
pub(super) async fn check_sequencer(
    endpoint: &Endpoint,
    authorities: &Authorities,
    agrees: bool,
) -> Result<Vec<String>, Failure> {
    let report = status::fetch_sequencer(authorities, endpoint).await.ok();
    report.and_then(|it| it.instance).map_or(Ok(Vec::new()), |it| check(endpoint, it.rules, agrees))
}

fn check(
    member: &Endpoint,
    rules: Option<ProgramRules>,
    agrees: bool,
) -> Result<Vec<String>, Failure> {
    if agrees && rules.is_none() {
        let message = format!("{member} runs a release that does not know `--agree`");
        return Err(Failure::failed("program-old-folder-rules", message)
            .hint("upgrade all replicas and sequencers first"));
    }
    let warnings = rules.into_iter().flat_map(|it| it.warnings);
    let notes = warnings.map(|warning| match warning.code.as_str() {
        "program-old-folder-rules" if agrees => "warning: this deployment revives deleted files \
            that the version ships, and resets file times and modes, one last time"
            .to_owned(),
        _ => format!("warning: {warning}"),
    });
    Ok(notes.collect())
}
