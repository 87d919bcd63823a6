//! The name of an image, as Docker reads it: `[REGISTRY/]REPOSITORY[:TAG][@sha256:HEX]`.

use quorate_types::Digest;
use quorate_version::parse_digest;
use std::{fmt, net::IpAddr};

const DEFAULT_REGISTRY: &str = "docker.io";
const BYTES_MAX: usize = 512;

#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Reference {
    /// A host, perhaps with a port.
    registry: String,
    pub(crate) repository: String,
    tag: String,
    pub(crate) digest: Option<Digest>,
}

fn is_word(text: &str, marks: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '_' || first == '[')
        && text.chars().all(|letter| letter.is_ascii_alphanumeric() || marks.contains(letter))
}

/// Whether a host, perhaps with a port, is this machine.
pub(crate) fn is_loopback(authority: &str) -> bool {
    let has_port = |(_host, port): &(&str, &str)| port.parse::<u16>().is_ok();
    let host = authority.rsplit_once(':').filter(has_port).map_or(authority, |(host, _port)| host);
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || address.is_ok_and(|address| address.is_loopback())
}

impl Reference {
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        const INVALID: &str = "expected [REGISTRY/]NAME[:TAG][@sha256:HEX], with the name in lower \
            case; is a variable in it unset?";
        let (name, digest) = match text.split_once("@sha256:") {
            Some((name, hex)) => (name, Some(parse_digest(hex).ok_or(INVALID)?)),
            None => (text, None),
        };
        let is_registry = |first: &str| first.contains(['.', ':']) || first == "localhost";
        let (registry, rest) = match name.split_once('/') {
            Some(("index.docker.io", rest)) => (DEFAULT_REGISTRY, rest),
            Some((first, rest)) if is_registry(first) => (first, rest),
            _ => (DEFAULT_REGISTRY, name),
        };
        let (path, tag) = rest.split_once(':').unwrap_or((rest, "latest"));
        if text.len() > BYTES_MAX
            || !is_word(registry, ".-:[]")
            || !is_word(tag, "._-")
            || !path.split('/').all(|part| is_word(part, "._-"))
            || path.contains(char::is_uppercase)
        {
            return Err(INVALID);
        }
        let is_official = registry == DEFAULT_REGISTRY && !path.contains('/');
        let repository = if is_official { format!("library/{path}") } else { path.to_owned() };
        Ok(Self { registry: registry.to_ascii_lowercase(), repository, tag: tag.into(), digest })
    }

    /// Returns the host of its registry's interface.
    pub(crate) fn host(&self) -> &str {
        if self.registry == DEFAULT_REGISTRY { "registry-1.docker.io" } else { &self.registry }
    }

    /// Returns the name under which `docker login` keeps the credentials for it.
    pub(crate) fn login(&self) -> &str {
        if self.registry == DEFAULT_REGISTRY {
            "https://index.docker.io/v1/"
        } else {
            &self.registry
        }
    }

    /// Returns the name of its manifest in that repository.
    pub(crate) fn version(&self) -> String {
        self.digest.map_or_else(|| self.tag.clone(), |digest| format!("sha256:{digest}"))
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mark = if self.digest.is_some() { '@' } else { ':' };
        write!(out, "{}/{}{mark}{}", self.registry, self.repository, self.version())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{prelude::*, test_runner::RngSeed};

    #[test]
    fn a_name_is_completed_as_by_docker() {
        let pinned = format!("a/b:1@sha256:{}", "1".repeat(64));
        for (written, complete) in [
            ("postgres", "docker.io/library/postgres:latest"),
            ("gitea/gitea:1.22", "docker.io/gitea/gitea:1.22"),
            ("Example.org:5000/a/b:V1", "example.org:5000/a/b:V1"),
            ("localhost/a", "localhost/a:latest"),
            (&pinned, &format!("docker.io/a/b@sha256:{}", "1".repeat(64))),
        ] {
            assert_eq!(Reference::parse(written).unwrap().to_string(), complete);
        }
        for invalid in ["", "a:", "-a", "Shop", "a/../b", "a?b", "user:pw@host/a", "a@sha256:1"] {
            assert!(Reference::parse(invalid).is_err(), "{invalid}");
        }
        assert!(["127.0.0.1:5", "[::1]:5", "[::1]", "localhost"].into_iter().all(is_loopback));
        assert!(!is_loopback("localhost.example") && !is_loopback("127.0.0.1:1@a.example"));
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn a_complete_name_means_itself(text in "[a-bA./:_-]{1,12}") {
            if let Ok(reference) = Reference::parse(&text) {
                prop_assert_eq!(Reference::parse(&reference.to_string()), Ok(reference));
            }
        }
    }
}
