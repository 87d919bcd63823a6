//! Recognises development chains, whose gateways publish every request while they are all local.

use super::{ConfigFile, is_loopback, read_text, without_port};
use quorate_proof::PublicUrl;
use std::path::Path;

/// Returns whether a service's public name is reserved for development.
pub fn is_development_name(name: &str) -> bool {
    let host = without_port(name);
    host == "localhost" || host.ends_with(".localhost")
}

impl ConfigFile {
    /// Whether the gateways show anybody the requests, the responses and the program's output.
    pub fn publishes_requests(&self) -> bool {
        self.development && has_only_local_gateways(self)
    }

    /// Reads a file for its warnings. Whatever loads it reports its errors.
    pub fn peek(path: &Path) -> Option<Self> {
        read_text(path).and_then(|text| Self::parse(&text)).ok()
    }
}

/// Behind a front end, only the names of a gateway show that it is public.
fn has_only_local_gateways(file: &ConfigFile) -> bool {
    let urls = file.members.iter().map(|member| &member.gateway).chain(&file.public_urls);
    let authorities = urls.filter_map(|url| Some(PublicUrl::parse(url)?.authority));
    let is_local = |name: String| is_development_name(&name) || is_loopback(without_port(&name));
    file.listen.gateway.ip().is_loopback() && authorities.chain(file.aliases.clone()).all(is_local)
}
