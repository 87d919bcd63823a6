//! Explains what is wrong with a gateway's TLS certificate, and how to fix it.

use rustls::CertificateError;

/// Describes the error in one sentence without a full stop.
pub(crate) fn describe(error: &CertificateError) -> String {
    use CertificateError as E;
    match error {
        E::Expired | E::ExpiredContext { .. } => {
            "it has expired; its operator has to renew it, unless this machine's clock is wrong"
                .to_owned()
        }
        E::NotValidYet | E::NotValidYetContext { .. } => {
            "it is not valid yet; check this machine's clock".to_owned()
        }
        E::UnknownIssuer => "no trusted certificate authority issued it".to_owned(),
        E::NotValidForName => "it is not valid for the URL's host".to_owned(),
        E::NotValidForNameContext { expected, presented } => {
            // The library formats the names as `DnsName("a.example")`.
            let unquote = |name: &String| name.split('"').nth(1).unwrap_or(name).to_owned();
            let names: Vec<_> = presented.iter().map(unquote).collect();
            let names = if names.is_empty() { "no host".to_owned() } else { names.join(", ") };
            format!("it is valid for {names}, but not for {}", expected.to_str())
        }
        E::BadEncoding => "it is malformed".to_owned(),
        E::BadSignature => "its issuer's signature is invalid".to_owned(),
        E::Revoked => "its issuer has revoked it".to_owned(),
        E::InvalidPurpose | E::InvalidPurposeContext { .. } => {
            "it is not a server certificate".to_owned()
        }
        E::Other(other) => {
            let inner = other.to_string();
            if inner.contains("CaUsedAsEndEntity") {
                return "it is a CA certificate, which a server cannot use; the gateway needs \
                        one with `CA:FALSE` (openssl: -addext basicConstraints=critical,CA:FALSE)"
                    .to_owned();
            }
            format!("it cannot be checked ({inner})")
        }
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::{OtherError, pki_types::ServerName};
    use std::sync::Arc;

    #[derive(Debug)]
    struct Inner(&'static str);

    impl std::fmt::Display for Inner {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str(self.0)
        }
    }

    impl std::error::Error for Inner {}

    #[test]
    fn descriptions_use_plain_words_instead_of_the_librarys_names() {
        let other = |name| CertificateError::Other(OtherError(Arc::new(Inner(name))));
        let name = CertificateError::NotValidForNameContext {
            expected: ServerName::try_from("a.example").unwrap(),
            presented: vec!["DnsName(\"b.example\")".to_owned()],
        };
        assert_eq!(describe(&name), "it is valid for b.example, but not for a.example");
        for error in [other("CaUsedAsEndEntity"), other("x"), CertificateError::UnknownIssuer] {
            let reason = describe(&error);
            assert!(!reason.contains("Other") && !reason.contains("EndEntity"), "{reason}");
            assert!(reason.starts_with(char::is_lowercase), "{reason}");
        }
    }
}
