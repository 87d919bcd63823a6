//! Checks that members know a deployment's edition, and warns of what a deployment may lose.

use crate::{Console, Failure, arguments::parse_url, status};
use quorate_client::{Authorities, Endpoint};
use quorate_gateway::{NewVersion, ProgramRules};
use quorate_host::DEPLOY_MISSING;
use quorate_sandbox::OUTSIDE_CALL;
use quorate_version::{Profile, ProfileChange};
use std::collections::BTreeSet;

const LAST_OLD_SWITCH: &str = "warning: this deployment revives deleted files that the version \
    ships, and resets file times and modes, one last time";
const AFTER_EDITION_0: &str = "warning: after this deployment, replace the secrets that Python or \
    Node scripts have drawn; see `quorate explain program-old-edition`";
const FROM_EDITION_2: &str = "warning: from edition 2 on, a GET that never ends restores all \
    instances, unless `read_routes` names it; and with `namespaces`, the user is `quorate`";
const FROM_EDITION_3: &str = "warning: from edition 3 on, a checkpoint or deployment waits until \
    the program exits on SIGTERM without an error; check that with `quorate doctor determinism`";
const FROM_EDITION_4: &str = "warning: from edition 4 on, only the first process gets the stop \
    signal, and the crash of a server ends the program. An edition cannot be lowered, so make a \
    backup, and run `quorate doctor determinism` first";
const FROM_EDITION_5: &str = "warning: from edition 5 on, X-Forwarded-For names one distant \
    address for all clients";
const FROM_EDITION_6: &str = "warning: from edition 6 on, an image's visitors come from a public \
    address, so a framework that trusts only private proxies must trust 192.88.99.1. All members \
    must be upgraded before a quorum accepts this, and an edition cannot be lowered";
const OWN_NETWORK: &str = "warning: from edition 5 on, `namespaces` includes a network that \
    nothing leaves. Images reach each other by name, and no longer at localhost, so each server \
    must listen on 0.0.0.0";
const ENDED_CALL: &str =
    "warning: this call will fail, unless it goes to one of the program's images";
const IMAGES_FROM_EDITION_4: &str = "warning: from edition 4 on, an image runs as its own user, \
    unless you pass --user 1000. It no longer gets TZ=UTC, LANG=C.UTF-8 and TMPDIR=/quorate/tmp, \
    unless --env-file has them. If /tmp is a volume, temporary files then enter the state";

const NO_FILES: &str = "the running version has files, but this one has none, so it may not start; \
    name its folder with --files. To take an acceptance back, deploy the running version";

pub(super) fn change_of(new: &NewVersion) -> ProfileChange {
    ProfileChange::split(&new.run).unwrap_or_default().0
}

/// Warns if a version without files would replace one that has some.
pub(super) async fn warn_of_lost_files(members: &[Endpoint], new: &NewVersion, console: &Console) {
    // An image brings its own code.
    if new.files.is_some() || new.again.is_some() || change_of(new).image.is_some() {
        return;
    }
    for member in members {
        let status = status::fetch_document(&Authorities::of_system(), member).await;
        if status.is_ok_and(|status| has_files(&status)) {
            return console.warning("program-no-files", NO_FILES);
        }
    }
}

/// Warns if an image that exposes these ports would inherit another one.
pub(super) async fn warn_of_kept_port(
    replicas: &[Endpoint],
    authorities: &Authorities,
    exposed: &[u16],
    console: &Console,
) {
    for replica in replicas {
        let Ok(status) = status::fetch(authorities, replica).await else { continue };
        let rules = status.instance.and_then(|instance| instance.rules);
        if let Some(warning) = rules.and_then(|rules| kept_port_warning(&rules.agree, exposed)) {
            return console.warning("program-options", &warning);
        }
    }
}

fn kept_port_warning(running: &[String], exposed: &[u16]) -> Option<String> {
    let kept = Profile::of_names(running).ok()?.image?.port?;
    if exposed.is_empty() || exposed.contains(&kept) {
        return None;
    }
    Some(format!(
        "this version keeps --service-port {kept}, but the image exposes {exposed:?}; if it does \
         not listen on {kept}, deploy it with --service-port before a quorum accepts this"
    ))
}

/// Reads the status of a replica or of a sequencer.
fn has_files(status: &serde_json::Value) -> bool {
    let instance = if status::is_sequencer(status) { "instance" } else { "copy" };
    status[instance]["rules"]["has_files"] == true
}

/// Checks the replicas and their sequencers, and warns of those that cannot be reached. Returns
/// whether a replica lacks a deployed version.
pub(super) async fn check_replicas(
    replicas: &[Endpoint],
    authorities: &Authorities,
    new: &NewVersion,
    console: &Console,
) -> Result<bool, Failure> {
    let asked = &change_of(new);
    let mut lacks_version = false;
    let mut notes = BTreeSet::new();
    let mut sequencers = BTreeSet::new();
    for endpoint in replicas {
        let Ok(status) = status::fetch(authorities, endpoint).await else {
            notes.extend(unchecked(endpoint, asked));
            continue;
        };
        if status.is_public {
            let message = format!("{endpoint} does not take you for its operator");
            return Err(Failure::failed("deploy-config", message).hint(
                "run this on the replica's machine or in its container, as its user or root",
            ));
        }
        sequencers.extend(status.layer2.into_iter().flat_map(|it| it.sequencers).map(|it| it.url));
        if let Some(instance) = status.instance.filter(|it| it.version.is_some()) {
            lacks_version |= instance.code.as_deref() == Some(DEPLOY_MISSING);
            notes.extend(check(endpoint, instance.rules, asked)?);
        }
    }
    if may_be_unknown(asked) {
        for url in sequencers.iter().filter_map(|url| parse_url(url).ok()) {
            notes.extend(check_sequencer(&url.endpoint, authorities, asked).await?);
        }
    }
    if new.again.is_some() {
        notes.insert("warning: state that the program holds only in memory is lost".to_owned());
    }
    if !console.is_json() {
        notes.iter().for_each(|note| console.note(note));
    }
    Ok(lacks_version)
}

/// Checks a sequencer. Returns the notes for its operator.
pub(super) async fn check_sequencer(
    endpoint: &Endpoint,
    authorities: &Authorities,
    asked: &ProfileChange,
) -> Result<Vec<String>, Failure> {
    let Ok(report) = status::fetch_sequencer(authorities, endpoint).await else {
        return Ok(unchecked(endpoint, asked).into_iter().collect());
    };
    report.instance.map_or(Ok(Vec::new()), |it| check(endpoint, it.rules, asked))
}

/// A member that is down must not block a deployment, so this is only a warning.
fn unchecked(member: &Endpoint, asked: &ProfileChange) -> Option<String> {
    may_be_unknown(asked).then(|| {
        format!(
            "warning: {member} cannot be reached, so its release may not know this edition; \
             upgrade it before it gets the version"
        )
    })
}

/// Whether a member of the previous release could not run a version with these rules.
fn may_be_unknown(asked: &ProfileChange) -> bool {
    asked.edition >= Profile::NEWEST.edition
}

fn check(
    member: &Endpoint,
    rules: Option<ProgramRules>,
    asked: &ProfileChange,
) -> Result<Vec<String>, Failure> {
    let Some(rules) = rules else { return Ok(Vec::new()) };
    if rules.edition_max < asked.edition {
        let message = format!("{member} runs a release without edition {}", asked.edition);
        return Err(Failure::failed("program-old-edition", message)
            .hint("upgrade all replicas and sequencers first"));
    }
    let last = Profile::of_names(&rules.agree).unwrap_or_default();
    let running = last.edition;
    let mechanisms = asked.mechanisms.clone().apply(Some(last.mechanisms.clone()));
    let next = Profile { edition: running.max(asked.edition), ..Profile::NEWEST }
        .with(mechanisms.unwrap_or_default(), Vec::new());
    let gains_network = next.has_own_network() && !last.has_own_network();
    let notes = rules.warnings.into_iter().map(|warning| match warning.code.as_str() {
        "program-old-folder-rules" if asked.folder => LAST_OLD_SWITCH.to_owned(),
        "program-old-edition" if asked.edition > running => {
            notes_on_raising(running, asked.edition, asked.image.is_some())
        }
        // No rehearsal can show which calls that network will end.
        OUTSIDE_CALL if gains_network => {
            format!("{ENDED_CALL}: {}", warning.reason.split(';').next().unwrap_or_default())
        }
        _ => format!("warning: {warning}"),
    });
    Ok(notes.chain(gains_network.then(|| OWN_NETWORK.to_owned())).collect())
}

fn notes_on_raising(from: u8, to: u8, has_image: bool) -> String {
    let notes = [
        AFTER_EDITION_0,
        FROM_EDITION_2,
        FROM_EDITION_3,
        FROM_EDITION_4,
        FROM_EDITION_5,
        FROM_EDITION_6,
    ];
    let notes = notes.into_iter().zip(1..).chain(has_image.then_some((IMAGES_FROM_EDITION_4, 4)));
    let passed = notes.filter(|(_, edition)| from < *edition && *edition <= to);
    Vec::from_iter(passed.map(|(note, _)| note)).join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_gateway::Audience;
    use quorate_sandbox::Notice;
    use serde_json::{from_value, json};

    #[test]
    fn a_raise_has_the_note_of_each_edition_that_it_passes() {
        assert_eq!(notes_on_raising(0, 2, false), [AFTER_EDITION_0, FROM_EDITION_2].join("\n"));
        assert_eq!(notes_on_raising(2, 3, true), FROM_EDITION_3);
        assert_eq!(notes_on_raising(3, 4, false), FROM_EDITION_4);
        assert_eq!(notes_on_raising(4, 5, true), FROM_EDITION_5);
        assert_eq!(notes_on_raising(5, 6, true), FROM_EDITION_6);
        assert!(notes_on_raising(3, 4, true).ends_with(IMAGES_FROM_EDITION_4));
    }

    #[test]
    fn a_raise_that_brings_a_network_names_the_calls_that_it_ends() {
        let call = Notice::OutsideCall("198.51.100.7:25".parse().unwrap());
        let notes = |agree: [&str; 2]| {
            let warnings = [call.warning(Audience::Operators)];
            let rules = json!({ "agree": agree, "edition_max": 5, "warnings": warnings });
            let asked = ProfileChange { edition: 5, ..ProfileChange::default() };
            check(&Endpoint::parse("127.0.0.1:1").unwrap(), from_value(rules).unwrap(), &asked)
                .unwrap()
        };
        let ended = format!("{ENDED_CALL}: the program tries to call 198.51.100.7:25");
        assert_eq!(notes(["namespaces", "edition-4"]), [&ended, OWN_NETWORK]);
        assert!(!notes(["trace", "edition-4"]).concat().contains("will fail"));
    }

    #[tokio::test]
    async fn a_member_that_gives_no_status_is_named_if_its_release_matters() {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = socket.local_addr().unwrap().to_string();
        let member = parse_url(&format!("http://{address}")).unwrap().endpoint;
        for (edition, is_named) in [(0, false), (5, false), (6, true)] {
            let asked = ProfileChange { edition, ..ProfileChange::default() };
            let notes = check_sequencer(&member, &Authorities::of_system(), &asked).await.unwrap();
            assert_eq!(notes.concat().contains(&address), is_named);
        }
    }

    #[test]
    fn a_kept_port_that_the_image_does_not_expose_gets_a_warning() {
        let running = ["image", "service-port-7070"].map(String::from);
        let warning = kept_port_warning(&running, &[6065]).unwrap();
        assert!(warning.contains("keeps --service-port 7070"), "{warning}");
        assert_eq!(kept_port_warning(&running, &[80, 7070]), None);
        assert_eq!(kept_port_warning(&running, &[]), None);
        assert_eq!(kept_port_warning(&running[..1], &[6065]), None);
    }
}
