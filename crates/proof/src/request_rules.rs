//! The rules by which a request names its signer, and excludes unsigned headers.
//!
//! A chain has them if its policy has the line `# quorate-requests/1`. They are not a version of
//! the [chain rules](crate::chain_rules), because earlier verifiers check no headers under a
//! version that they do not know.
//!
//! - A signed request has the header [`SIGNER`], and an unsigned one does not. So the service sees
//!   the signer, and proofs and receipts bind it.
//! - A signature with the tag [`COMPLETE`] forbids the headers that it does not cover.
//!
//! Gateways bring a request into this form, and replicas refuse any other.

use crate::{
    CommentKind,
    as_sent::{Tolerance, is_for_gateway},
    client_signature::{complete_components, signer_of},
    passing::{Bindings, FieldRules},
    public_url::FORWARDED,
    request_check::{RequestFault, check_request_under},
    text::push_base64,
    verify::{SentRequest, VerifyError},
};
use quorate_types::{PublicKey, Request};

/// The request header that holds the `keyid` of the client's signature.
pub const SIGNER: &str = "quorate-signer";

/// The `tag` of a signature that covers all of its request's headers.
pub const COMPLETE: &str = "quorate-complete";

/// The version of a chain's rules for signed requests.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub enum RequestRules {
    /// The chain has no such rules, so its proofs say nothing about the signer.
    #[default]
    None,
    /// Version 1, for new chains.
    V1,
}

impl RequestRules {
    /// Returns the rules that a policy's text names.
    #[must_use]
    pub fn of_policy(text: &str) -> Self {
        if CommentKind::REQUESTS.find(text).any(|it| it.rest == "1") {
            Self::V1
        } else {
            Self::None
        }
    }

    /// Returns the policy line that names these rules.
    #[must_use]
    pub fn policy_line(self) -> &'static str {
        match self {
            Self::None => "",
            Self::V1 => "# quorate-requests/1\n",
        }
    }

    /// Drops the headers that a request's signature forbids, and names its signer.
    pub fn complete(self, rules: FieldRules<'_>, request: &mut Request) {
        let Self::V1 = self else { return };
        let Some(signature) = &request.signature else { return };
        let fields = &mut request.fields;
        if let Some(signed) = complete_components(signature) {
            fields.retain(|(name, value)| is_allowed(rules, &signed, name, value));
        }
        let position =
            fields.partition_point(|(name, _)| rules.is_covered(name) || **name < *SIGNER);
        fields.insert(position, (SIGNER.to_owned(), key_id(&signature.key)));
    }

    /// Checks that a request has the form required for ordering. It does not verify signatures.
    ///
    /// # Errors
    /// As for [`FieldRules::check_request`]. [`RequestFault::Uncovered`] also names a header that
    /// breaks these rules.
    pub fn check(self, rules: FieldRules<'_>, request: &Request) -> Result<(), RequestFault> {
        if self == Self::V1 {
            let signature = request.signature.as_ref();
            if request.field(SIGNER) != signature.map(|it| key_id(&it.key)).as_deref() {
                return Err(RequestFault::Uncovered(SIGNER.to_owned()));
            }
            let mut headers = request.fields.iter();
            if let Some(signed) = signature.and_then(complete_components)
                && let Some((name, _)) =
                    headers.find(|it| !is_allowed(rules, &signed, &it.0, &it.1))
            {
                return Err(RequestFault::Uncovered(name.clone()));
            }
        }
        check_request_under(request, rules, self)
    }

    /// Checks that the service saw the signer of the request that was sent, or none.
    pub(crate) fn check_signer(
        self,
        sent: &SentRequest,
        bound: &Bindings<'_>,
    ) -> Result<(), VerifyError> {
        match self == Self::None
            || bound.has(SIGNER, signer_of(sent).as_ref().map(key_id).as_deref())
        {
            true => Ok(()),
            false => Err(VerifyError::Unbound(SIGNER.to_owned())),
        }
    }
}

/// Whether a request with a complete signature may have a header. Clients do not know which headers
/// a service covers, so a covered one that they never sign has to pass. The proof shows its value.
///
/// Logs depend on this, and so on [`INCIDENTAL`](crate::as_sent::INCIDENTAL).
fn is_allowed(rules: FieldRules<'_>, signed: &[&str], name: &str, value: &str) -> bool {
    signed.contains(&name)
        || matches!(name, FORWARDED | SIGNER)
        || is_for_gateway(name, value)
        || rules.is_covered(name) && !Tolerance::default().is_essential(name, value)
}

fn key_id(key: &PublicKey) -> String {
    let mut text = String::new();
    push_base64(&mut text, &key.0);
    text
}
