//! The options with which a proxy signs for an organisation's people.

use crate::{Failure, keys};
use http::HeaderName;
use quorate_client::RequestSigner;
use quorate_gateway::SignOn;
use quorate_proof::users::{always_passes, check_further_header};
use std::path::PathBuf;

#[derive(clap::Args)]
pub(super) struct SigningArguments {
    /// Sign the requests of your organisation's people with this key from `quorate keygen`, for a
    /// version with `users`. Only your sign-on proxy may be able to connect
    #[arg(long, value_name = "FILE", requires = "user_header")]
    #[arg(conflicts_with_all = ["accept_first_answer", "incidental"])]
    sign: Option<PathBuf>,
    /// The header in which your sign-on proxy names the person. It must overwrite that header in
    /// every request
    #[arg(long, value_name = "NAME", requires = "sign")]
    user_header: Option<HeaderName>,
    /// A further header that is signed and passed on, as in `headers` of `users`. It may be
    /// repeated
    #[arg(long, value_name = "NAME", requires = "sign")]
    pass_header: Vec<HeaderName>,
    /// A header that the program does not need, such as one that your sign-on adds. A write with an
    /// unknown header is refused otherwise. It may be repeated
    #[arg(long, value_name = "NAME", requires = "sign")]
    drop_header: Vec<HeaderName>,
}

impl SigningArguments {
    pub(super) fn is_given(&self) -> bool {
        self.sign.is_some()
    }

    /// Returns `None` without `--sign`. `origins` are the values of `--origin`.
    pub(super) fn read(
        &self,
        origins: &[String],
    ) -> Result<Option<(RequestSigner, SignOn)>, Failure> {
        let Some((key, header)) = self.sign.as_ref().zip(self.user_header.clone()) else {
            return Ok(None);
        };
        let refuse = |reason: String| Failure::usage("proxy-setting", reason);
        // Any page can open a frame whose origin is `null`.
        if let Some(origin) = origins.iter().find(|origin| ["*", "null"].contains(&origin.as_str()))
        {
            return Err(refuse(format!(
                "with --origin '{origin}', every web page could act as your people"
            )));
        }
        if always_passes(header.as_str()) {
            return Err(refuse(format!("browsers send {header}, so it cannot name a person")));
        }
        for name in &self.pass_header {
            check_further_header(name.as_str(), header.as_str()).map_err(refuse)?;
        }
        let sign_on = SignOn::new(header, self.pass_header.clone(), origins.to_vec())
            .dropping(self.drop_header.clone());
        Ok(Some((keys::request_signer(key)?, sign_on)))
    }
}
