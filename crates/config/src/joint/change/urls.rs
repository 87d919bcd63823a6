//! Public URLs that a proposal adds. They count from its epoch on, so old requests keep theirs.

use super::{Change, url_text};
use crate::config::{Config, ConfigError, epochs::refused};
use quorate_proof::PublicUrl;

/// The URLs that proposals have added so far.
pub(super) fn added(config: &Config) -> &[String] {
    config.membership().map_or(&[], |membership| &membership.added_urls)
}

/// The URLs that a change adds, in their canonical form.
pub(super) fn proposed(change: &Change) -> Result<Vec<String>, ConfigError> {
    let Change::Renew { public_urls, .. } = change else { return Ok(Vec::new()) };
    public_urls.iter().map(|text| Ok(url_text(&parse(text)?))).collect()
}

pub(super) fn check(config: &Config, after: &Config) -> Result<(), ConfigError> {
    let Some(new) = added(after).strip_prefix(added(config)) else {
        return Err(refused("it drops or reorders the added URLs"));
    };
    for text in new {
        if !config.layer2().is_empty() || after.policy().group().is_some() {
            return Err(refused(
                "with groups or layer 2, stop all members and append the URL to `public_urls`",
            ));
        }
        let url = parse(text)?;
        let count = after.public_urls().iter().filter(|other| **other == url).count();
        if config.public_urls().contains(&url) || count != 1 {
            return Err(refused(format!("the URL {text:?} must be new, and be listed once")));
        }
    }
    Ok(())
}

fn parse(text: &str) -> Result<PublicUrl, ConfigError> {
    PublicUrl::parse(text).ok_or_else(|| {
        refused(format!("{text:?} is not http://HOST or https://HOST, with an optional port"))
    })
}
