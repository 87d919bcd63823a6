//! Compares a new member's first version with the cluster's. A replay compares only responses, so
//! another program could store other data unnoticed.

use crate::{Console, Failure, files};
use quorate_gateway::ProgramRules;
use quorate_store::versions::{ProgramVersions, VersionHashes};
use quorate_types::{Digest, Index};
use quorate_version::{Profile, Version};
use std::path::Path;

pub(crate) const CODE: &str = "first-version-differs";

/// The result of a comparison.
#[derive(Debug, Eq, PartialEq)]
pub(crate) enum Comparison {
    Equal,
    /// The version may be right, for all that is known.
    Unclear(String),
    Different(String),
}

impl Comparison {
    /// Refuses a different version, unless it `is_allowed`.
    pub(crate) fn enforce(self, is_allowed: bool, console: &Console) -> Result<(), Failure> {
        match self {
            Self::Equal => {}
            Self::Different(reason) if !is_allowed => {
                let advice = "Pass the packed file or the options with which the cluster was \
                    created. --other-first-version overrides this, and may change stored data";
                return Err(Failure::usage(CODE, format!("{reason}. {advice}")));
            }
            Self::Different(reason) | Self::Unclear(reason) => console.warning(CODE, &reason),
        }
        Ok(())
    }
}

pub(crate) fn hash(version: &Version, files: Option<&Path>) -> Result<VersionHashes, Failure> {
    let scratch = files::create_temp_folder("quorate-version")?;
    let mut version = version.clone();
    version.files = files.map(Path::to_owned);
    let hashes = VersionHashes::of(&version, &scratch);
    files::remove_folder(&scratch);
    hashes.map_err(|error| Failure::failed(error.code(), error))
}

/// Compares with what a gateway's status says. That is unproven, so it only prevents accidents.
pub(crate) fn with_gateway(own: VersionHashes, rules: Option<ProgramRules>) -> Comparison {
    let parse = |text: Option<String>| quorate_version::parse_digest(&text?);
    let (version, files) = rules.map(|rules| (rules.first_version, rules.first_files)).unzip();
    let yours = format!("your first version is {}", own.version);
    match [version, files].map(|hash| parse(hash?)) {
        [Some(version), _] if version == own.version => Comparison::Equal,
        [_, Some(files)] if files != own.files => {
            Comparison::Different(format!("{yours}, but the cluster's has other files"))
        }
        [Some(version), _] => Comparison::Unclear(format!(
            "{yours}, but the cluster's is {version}, with another command line"
        )),
        [None, _] => Comparison::Unclear(format!(
            "{yours}. Gateways keep its hash private, so compare it with `copy.rules.first_version` \
             in another operator's `quorate status --output json`. With another command line or \
             other variables, your replica may store other data"
        )),
    }
}

/// Compares with a backup, whose log has `deployed` some versions.
pub(crate) fn with_backup(
    own: Digest,
    version: &Version,
    store: &ProgramVersions,
    deployed: &[(Index, Digest)],
) -> Comparison {
    // Backups up to 0.5.0 do not name the first version.
    let mut candidates = store.stored_first().map_or_else(|| store.all(), |first| vec![first]);
    let is_deployed = |version: &Digest| deployed.iter().any(|(_, other)| other == version);
    if !candidates.iter().all(is_deployed) {
        candidates.retain(|version| !is_deployed(version));
    }
    if candidates == [own] {
        return Comparison::Equal;
    }
    if candidates.is_empty() || candidates.contains(&own) {
        return Comparison::Unclear(format!("the backup does not show whether {own} came first"));
    }
    let folders = candidates.iter().map(|version| store.folder(version).display().to_string());
    let mut reason = format!(
        "your first version is {own}, but the backup's is {}, which has its `line` and its `files`",
        Vec::from_iter(folders).join(" or ")
    );
    if let [first] = &candidates[..]
        && let Ok(stored) = store.get(first)
    {
        reason = format!("{reason}. {}", first_difference(version, &stored));
    }
    Comparison::Different(reason)
}

/// Names the first part in which the backup's version differs.
fn first_difference(own: &Version, stored: &Version) -> String {
    let Profile { root, image, .. } = stored.profile();
    match (stored.differences(own).first(), root) {
        (None, _) if own.text() == stored.text() => "Only the files differ".to_owned(),
        (None | Some(&"--run"), _) => "The line differs".to_owned(),
        (Some(&"--root"), None) => "It has no root".to_owned(),
        (Some(&("--root" | "--image")), Some(id)) => match image {
            Some(_) => format!("It has the image sha256:{id}"),
            None => format!("It has another root, whose archive has the SHA-256 {id}"),
        },
        (Some(option), _) => format!("It has another {option}"),
    }
}

#[cfg(test)]
mod tests {
    use super::{Comparison::*, *};
    use crate::console::OutputFormat;
    use quorate_store::Store;
    use quorate_types::Wire as _;
    use std::fs;

    fn version(text: &str) -> Version {
        Version::parse(text.to_owned()).unwrap()
    }

    fn hash(text: &str, files: Option<&Path>) -> Result<VersionHashes, Failure> {
        super::hash(&version(text), files)
    }

    #[test]
    fn a_backup_shows_other_files_another_argument_and_a_later_version() {
        let home = tempfile::tempdir().unwrap();
        let app = tempfile::tempdir().unwrap();
        let store = Store::at(home.path()).versions();
        let own = |line| hash(line, Some(app.path())).unwrap().version;
        assert!(matches!(with_backup(own("run"), &version("run"), &store, &[]), Unclear(_)));
        let [first, later] =
            ["run", "run 2"].map(|line| store.add(line, Some(app.path())).unwrap().0);
        let deployed = [(Index(5), later)];
        assert_eq!(with_backup(own("run"), &version("run"), &store, &deployed), Equal);
        for line in ["run 2", "run 3"] {
            assert!(matches!(
                with_backup(own(line), &version(line), &store, &deployed),
                Different(_)
            ));
        }
        assert!(matches!(with_backup(later, &version("run 2"), &store, &[]), Unclear(_)));
        fs::write(store.path().join("first"), first.to_wire()).unwrap();
        assert!(matches!(with_backup(later, &version("run 2"), &store, &[]), Different(_)));
        fs::write(app.path().join("price"), "120").unwrap();
        for is_allowed in [false, true] {
            let result = with_backup(own("run"), &version("run"), &store, &[])
                .enforce(is_allowed, &Console::new(OutputFormat::Text));
            assert_eq!(result.is_ok(), is_allowed);
        }
    }

    #[test]
    fn a_gateway_shows_other_files_and_only_warns_of_another_command_line() {
        let first = hash("run", None).unwrap();
        let app = tempfile::tempdir().unwrap();
        let version = first.version.to_string();
        let files = first.files.to_string();
        let status = serde_json::json!({
            "agree": [], "warnings": [], "first_version": version, "first_files": files,
        });
        let compare = |line| {
            with_gateway(
                hash(line, Some(app.path())).unwrap(),
                serde_json::from_value(status.clone()).ok(),
            )
        };
        assert_eq!(compare("run"), Equal);
        assert!(matches!(
            (compare("/bin/run"), with_gateway(first, None)),
            (Unclear(_), Unclear(_))
        ));
        fs::write(app.path().join("price"), "120").unwrap();
        assert!(matches!(compare("run"), Different(_)));
        let public = serde_json::json!({ "agree": [], "warnings": [], "first_files": files });
        let in_public = |own| with_gateway(own, serde_json::from_value(public.clone()).ok());
        assert!(matches!(in_public(first), Unclear(text) if text.contains(&version)));
        assert!(matches!(in_public(hash("run", Some(app.path())).unwrap()), Different(_)));
    }

    #[test]
    fn a_refusal_names_the_part_that_differs() {
        let home = tempfile::tempdir().unwrap();
        let hash = "ab".repeat(32);
        let store = Store::at(home.path()).versions();
        store.add("run", None).unwrap();
        let rooted = Profile { root: Some(hash.clone()), ..Profile::default() }.join("run");
        for (own, part) in [("run", "files differ"), ("walk", "line differs"), (&rooted, "no root")]
        {
            let found = with_backup(Digest::ZERO, &version(own), &store, &[]);
            assert!(matches!(&found, Different(reason) if reason.ends_with(part)), "{found:?}");
        }
        assert!(first_difference(&version("run"), &version(&rooted)).ends_with(&hash));
    }
}
