//! Loads a client's signing key.

use crate::{Exit, Failure};
use quorate_client::RequestSigner;
use quorate_crypto::{KeyError, Role, SecretKey};
use std::path::Path;

/// Returns the signer for a key file that `quorate keygen` created.
pub(crate) fn request_signer(path: &Path) -> Result<RequestSigner, Failure> {
    SecretKey::read(path, Role::Client).map(signer_of).map_err(key_failure)
}

/// Returns a signer that uses this key.
pub(crate) fn signer_of(key: SecretKey) -> RequestSigner {
    RequestSigner::new(key.public(), move |message| key.sign(message))
}

/// Turns a key error into a failure: exit code 1 for an operating system error, otherwise 2.
pub(crate) fn key_failure(error: KeyError) -> Failure {
    let exit = match error {
        KeyError::Io { .. } | KeyError::Randomness(_) | KeyError::Lock { .. } => Exit::Failed,
        _ => Exit::Usage,
    };
    let failure = Failure { exit, ..Failure::failed(error.code(), &error) };
    match error {
        KeyError::Missing { role: Role::Client, .. } => {
            failure.hint("`quorate keygen FILE` creates one")
        }
        _ => failure,
    }
}
