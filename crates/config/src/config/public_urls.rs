//! Checks the URLs, aliases and origins through which clients reach the service.

use super::{ConfigError, ConfigFile, invalid, without_port};
use quorate_proof::PublicUrl;

/// Returns `public_urls`, or a default derived from `name` and the gateways. The result must be
/// equal on all replicas and sequencers, because their instances' responses depend on it.
pub(crate) fn resolve(file: &ConfigFile) -> Result<Vec<PublicUrl>, ConfigError> {
    if file.public_urls.is_empty() {
        return Ok(default_urls(file));
    }
    let parse = |(i, url): (usize, &String)| {
        let form = "expected http://HOST or https://HOST, with an optional port";
        PublicUrl::parse(url).ok_or_else(|| invalid(format!("public_urls[{i}]"), url, form))
    };
    file.public_urls.iter().enumerate().map(parse).collect()
}

fn default_urls(file: &ConfigFile) -> Vec<PublicUrl> {
    // `sequencers` does not count, because it would change what existing chains' programs see.
    let sequencers = file.layer2_sequencers.iter().map(|sequencer| &sequencer.gateway);
    urls_with(file, sequencers)
}

/// Returns the value of `public_urls` for a new chain, which includes all its gateways.
pub(crate) fn all_urls(file: &ConfigFile) -> Vec<String> {
    let urls = urls_with(file, file.sequencers.iter());
    urls.iter().map(|it| format!("{}://{}", it.scheme(), it.authority)).collect()
}

fn urls_with<'a>(
    file: &'a ConfigFile,
    sequencers: impl Iterator<Item = &'a String>,
) -> Vec<PublicUrl> {
    let gateways = file.members.iter().map(|member| &member.gateway).chain(sequencers);
    let gateways: Vec<_> = gateways.filter_map(|url| PublicUrl::parse(url)).collect();
    let uses_tls = gateways.iter().any(|gateway| gateway.is_by_tls);
    let mut urls: Vec<_> = PublicUrl::new(uses_tls, &file.name).into_iter().collect();
    for gateway in gateways {
        let is_local = without_port(&gateway.authority) == "127.0.0.1";
        let hosts = [Some(without_port(&file.name)), is_local.then_some("localhost")];
        let named = hosts.into_iter().flatten().filter_map(|host| {
            PublicUrl::new(gateway.is_by_tls, &format!("{host}:{}", gateway.port()))
        });
        let named: Vec<_> = named.collect();
        for url in std::iter::once(gateway).chain(named) {
            if !urls.contains(&url) {
                urls.push(url);
            }
        }
    }
    urls
}

pub(super) fn check_aliases(aliases: &[String]) -> Result<(), ConfigError> {
    for (i, alias) in aliases.iter().enumerate() {
        if alias.contains('@') || alias.parse::<http::uri::Authority>().is_err() {
            return Err(invalid(format!("aliases[{i}]"), alias, "expected HOST or HOST:PORT"));
        }
    }
    Ok(())
}

impl ConfigFile {
    /// Returns the origins that CORS allows, as a gateway takes them.
    pub fn allowed_origins(&self) -> Vec<String> {
        let origins = self.cors_origins.iter().filter(|origin| *origin != IGNORED_ORIGIN);
        origins.map(|origin| if origin == ANY_ORIGIN { "*" } else { origin }.to_owned()).collect()
    }

    /// Returns the warning for a file that expects `*` to allow all pages.
    pub fn ignored_origin_warning(&self) -> Option<&'static str> {
        self.cors_origins.iter().any(|origin| origin == IGNORED_ORIGIN).then_some(
            "\"*\" in `cors_origins` no longer lets other sites' pages call this service. List \
             their origins, or write \"any\" if the service is meant for every web page",
        )
    }
}

const ANY_ORIGIN: &str = "any";

/// `init` wrote this into every file up to 0.8.0, so it shows no decision.
const IGNORED_ORIGIN: &str = "*";

/// Checks that each origin is `any` or has the exact form that browsers send: scheme, host and any
/// non-default port, in lower case and without a trailing slash.
pub(super) fn check_origins(origins: &[String]) -> Result<(), ConfigError> {
    let is_origin = |text: &str| {
        let host = ["https://", "http://"].iter().find_map(|scheme| text.strip_prefix(scheme));
        let authority = host.and_then(|host| host.parse::<http::uri::Authority>().ok());
        let default_port = if text.starts_with("https") { 443 } else { 80 };
        !text.contains('@')
            && text.bytes().all(|byte| !byte.is_ascii_uppercase())
            && authority.is_some_and(|authority| authority.port_u16() != Some(default_port))
    };
    let is_valid = |text: &str| [ANY_ORIGIN, IGNORED_ORIGIN].contains(&text) || is_origin(text);
    match origins.iter().enumerate().find(|(_, origin)| !is_valid(origin)) {
        Some((i, origin)) => {
            let form =
                "expected any, or an origin as browsers send it, such as https://app.example";
            Err(invalid(format!("cors_origins[{i}]"), origin, form))
        }
        None => Ok(()),
    }
}
