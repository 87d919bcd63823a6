//! Chooses what a command trusts. The policy comes from `--policy`, `$QUORATE_POLICY` or a pin.
//! Certificate authorities come from `--cacert`, `$SSL_CERT_FILE`, or the system.

use crate::{Exit, Failure};
use quorate_client::{
    Authorities, Endpoint, PinError, Pins, TransportError, TrustError, Trusted, Url, served_policy,
    trusted_policy,
};
#[cfg(target_os = "linux")]
use quorate_config::Config;
use quorate_proof::{Policy, PolicyTree};
use std::path::{Path, PathBuf};

/// The trust options of commands that verify proofs.
#[derive(clap::Args, Clone, Debug, Default)]
pub(crate) struct PolicyArgument {
    /// The policy to trust [default: $QUORATE_POLICY, or the policy pinned for the URL's host and
    /// port]
    #[arg(long, value_name = "FILE")]
    pub(crate) policy: Option<PathBuf>,
    /// The certificate authorities to trust for https gateways, in PEM [default: $SSL_CERT_FILE, or
    /// the system's]
    #[arg(long, value_name = "FILE")]
    pub(crate) cacert: Option<PathBuf>,
}

/// The trust option of commands that never use a pinned policy.
#[derive(clap::Args)]
pub(crate) struct PolicyFile {
    /// The policy to trust [default: $QUORATE_POLICY]
    #[arg(long, value_name = "FILE")]
    pub(crate) policy: Option<PathBuf>,
}

impl PolicyFile {
    pub(crate) fn read(&self) -> Result<Policy, Failure> {
        self.read_chain()?.current().map_err(|error| Failure::usage(error.code(), error))
    }

    pub(crate) fn read_chain(&self) -> Result<PolicyTree, Failure> {
        let path = PolicyArgument { policy: self.policy.clone(), cacert: None }.given();
        let path = path.ok_or_else(|| {
            Failure::usage("policy-needed", "no policy was given")
                .hint("pass one with --policy or $QUORATE_POLICY")
        })?;
        quorate_client::read_chain(&path).map_err(pin_failure)
    }
}

/// The trust option of commands that contact gateways but verify no proof.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct CacertArgument {
    /// The certificate authorities to trust for https URLs, in PEM [default: $SSL_CERT_FILE, or the
    /// system's]
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,
}

impl CacertArgument {
    /// Returns the certificate authorities to trust.
    pub(crate) fn authorities(&self) -> Authorities {
        self.cacert.as_ref().map_or_else(Authorities::of_system, Authorities::of_file)
    }
}

impl PolicyArgument {
    /// Returns the policy file that the user named, by option or environment variable.
    pub(crate) fn given(&self) -> Option<PathBuf> {
        let environment = std::env::var_os("QUORATE_POLICY").filter(|path| !path.is_empty());
        self.policy.clone().or(environment.map(PathBuf::from))
    }

    /// Returns the certificate authorities to trust.
    pub(crate) fn authorities(&self) -> Authorities {
        self.cacert.as_ref().map_or_else(Authorities::of_system, Authorities::of_file)
    }

    /// Returns the policy to trust for an endpoint.
    pub(crate) fn find(&self, endpoint: &Endpoint) -> Result<Trusted, Failure> {
        let given = self.given();
        let pins = match &given {
            // A given policy needs no home folder.
            Some(_) => Pins::at(PathBuf::new()),
            None => Pins::of_user().map_err(pin_failure)?,
        };
        trusted_policy(given.as_deref(), &pins, endpoint).map_err(trust_failure)
    }

    /// Like [`Self::find`], for commands that verify nothing. Returns `None` if there is no policy.
    pub(crate) fn find_if_any(&self, endpoint: &Endpoint) -> Result<Option<Trusted>, Failure> {
        match self.find(endpoint) {
            Err(failure) if failure.code == "policy-needed" => Ok(None),
            found => found.map(Some),
        }
    }

    /// Fetches the policy that a gateway serves. Nothing vouches for it.
    pub(crate) async fn served(&self, endpoint: &Endpoint) -> Result<Policy, Failure> {
        served_policy(endpoint, &self.authorities()).await.map_err(trust_failure)
    }
}

/// Reads a policy file that the user named.
pub(crate) fn read_policy(path: &Path) -> Result<Policy, Failure> {
    quorate_client::read_policy(path).map_err(pin_failure)
}

/// Pins a development chain's policy for the URLs of a local gateway, until the result is dropped.
#[cfg(target_os = "linux")]
pub(crate) fn hold_pins(
    config: &Config,
    url: &str,
    port: u16,
) -> Result<Vec<quorate_client::HeldPin>, Box<dyn std::error::Error>> {
    let pins = Pins::of_user()?;
    let urls =
        [url.to_owned(), format!("localhost:{port}"), format!("{}:{port}", config.file().name)];
    let hold = |url: &String| Ok(pins.hold(&Url::parse(url)?.endpoint, config.pinned_policy())?);
    urls.iter().map(hold).collect()
}

/// Turns an error in a pin or policy file into a failure. An invalid policy gives exit code 3.
pub(crate) fn pin_failure(error: PinError) -> Failure {
    let failure = match error {
        PinError::NoText { .. } | PinError::Malformed { .. } => {
            Failure::not_verified(error.code(), &error)
        }
        PinError::Io { .. } if error.code() != "policy-file" => {
            Failure::not_verified(error.code(), &error)
        }
        PinError::NoHome | PinError::Io { .. } => Failure::failed(error.code(), &error),
    };
    match error {
        PinError::NoHome => {
            failure.hint("set $HOME; a command that verifies can use $QUORATE_POLICY instead")
        }
        _ => failure,
    }
}

/// Turns an unavailable or invalid policy into a failure.
pub(crate) fn trust_failure(error: TrustError) -> Failure {
    match error {
        TrustError::Pin(error) => pin_failure(error),
        TrustError::Needed(_) => Failure::usage(error.code(), &error).hint(
            "get policy.txt from the service's operators, and pass it with --policy, or run \
             `quorate policy pin`; a gateway could serve keys of its own",
        ),
        error => {
            let exit = if error.is_about_policy() { Exit::NotVerified } else { Exit::Failed };
            let failure = Failure { exit, ..Failure::failed(error.code(), &error) };
            match &error {
                TrustError::Transport { source, .. } => failure.hint(transport_hint(source)),
                _ => failure,
            }
        }
    }
}

/// Returns the hint for an unreachable gateway. Every command that prints it has `--cacert`.
pub(crate) fn transport_hint(error: &TransportError) -> &'static str {
    match error {
        TransportError::Untrusted(_) => {
            "pass its issuer with `--cacert FILE`; the certificate must name the URL's host"
        }
        TransportError::Authorities(_) => "pass the file with --cacert or $SSL_CERT_FILE",
        TransportError::Handshake(_) => "is it an http:// gateway?",
        TransportError::NoHttp => "a gateway with a certificate speaks TLS: write https:// instead",
        _ => "is it running? `quorate start` runs a member, and `quorate dev` a local cluster",
    }
}
