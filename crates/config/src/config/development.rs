//! Recognises development chains, whose gateways publish every request.

use super::{ConfigFile, is_loopback, read_text, without_port};
use quorate_proof::PublicUrl;
use std::path::Path;

/// Returns whether a service's public name is reserved for development.
pub fn is_development_name(name: &str) -> bool {
    let host = without_port(name);
    host == "localhost" || host.ends_with(".localhost")
}

/// Returns whether a `quorate.toml` is for development, although its gateways are not all local.
pub fn is_public_development(path: &Path) -> bool {
    let file = read_text(path).and_then(|text| ConfigFile::parse(&text));
    file.is_ok_and(|file| file.development && !has_only_local_gateways(&file))
}

/// Behind a front end, only the names of a gateway show that it is public.
fn has_only_local_gateways(file: &ConfigFile) -> bool {
    let urls = file.members.iter().map(|member| &member.gateway).chain(&file.public_urls);
    let authorities = urls.filter_map(|url| Some(PublicUrl::parse(url)?.authority));
    let is_local = |name: String| is_development_name(&name) || is_loopback(without_port(&name));
    file.listen.gateway.ip().is_loopback() && authorities.chain(file.aliases.clone()).all(is_local)
}
