//! Stores the copy of the running version that an operator asks for.

use quorate_host::DEPLOY_MISSING;
use quorate_store::versions::ProgramVersions;
use quorate_types::{Digest, Refusal};
use quorate_version::FilesError;

/// Returns the copy, and whether it is new. If `expected` runs already, that is the result, so a
/// late operator does not begin another deployment.
pub(super) fn store(
    versions: &ProgramVersions,
    running: Option<Digest>,
    expected: &str,
) -> Result<(Digest, bool), Refusal> {
    let refusal = |error: FilesError| Refusal::new(400, error.code(), error.to_string());
    let Some(running) = running else {
        return Err(Refusal::new(503, "not-ready", "the program has not been started yet"));
    };
    let _lock = versions.lock().map_err(refusal)?;
    if !versions.derive(&running).map_err(refusal)? {
        let detail =
            format!("first deploy the running version {running} here, by its original command");
        return Err(Refusal::new(409, DEPLOY_MISSING, detail));
    }
    if running.to_string() == expected {
        return Ok((running, false));
    }
    let (copy, is_new) = versions.add_again(&running).map_err(refusal)?;
    if !expected.is_empty() && copy.to_string() != expected {
        let detail = format!("that is not the next copy of the running version, {running}");
        return Err(Refusal::new(409, "deploy-outdated", detail));
    }
    Ok((copy, is_new))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_store::Store;

    #[test]
    fn an_operator_who_names_the_copy_gets_no_other() {
        let folder = tempfile::tempdir().unwrap();
        let versions = Store::at(folder.path()).versions();
        let [first, other] = ["one", "two"].map(|line| versions.add(line, None).unwrap().0);
        let (copy, _) = store(&versions, Some(first), "").unwrap();
        let named = |running| store(&versions, running, &copy.to_string());
        for running in [first, copy] {
            assert_eq!(named(Some(running)).unwrap(), (copy, false));
        }
        for (running, code) in [
            (Some(other), "deploy-outdated"),
            (Some(Digest::ZERO), DEPLOY_MISSING),
            (None, "not-ready"),
        ] {
            assert_eq!(named(running).unwrap_err().code, code);
        }
    }
}
