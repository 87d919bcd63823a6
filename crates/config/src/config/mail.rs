//! `[mail]`: this operator's own mail server.

use super::{Config, ConfigFile, is_loopback, read_text};
use crate::error::{ConfigError, invalid};
use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};
use std::{path::PathBuf, str::FromStr};
use url::Url;

/// Where this member hands over the mail of a program with `--mail`. All keys are your own.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct MailTable {
    /// Your organisation's mail server, as `smtp://USER@HOST:587` or `smtps://USER@HOST:465`. The
    /// user is optional. `smtp://` requires STARTTLS, except on the loopback without `cacert`.
    pub relay: Option<String>,
    /// The file whose first line is that user's password. It is read for each connection.
    pub password_file: Option<PathBuf>,
    /// A PEM file with the relay's own certificate, or the only authorities to trust for it.
    pub cacert: Option<PathBuf>,
}

/// The URL of a relay.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct RelayUrl {
    /// Whether a connection begins with TLS.
    pub begins_with_tls: bool,
    /// The user, if there is a login.
    pub user: Option<String>,
    /// A name or an address, without brackets.
    pub host: String,
    /// The port.
    pub port: u16,
}

impl RelayUrl {
    /// Whether it is on this machine, where certificates are rarely valid.
    #[must_use]
    pub fn is_local(&self) -> bool {
        is_loopback(&self.host)
    }
}

/// No error quotes the text, which may have a password.
impl FromStr for RelayUrl {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let malformed = "expected smtp://USER@HOST:PORT or smtps://USER@HOST:PORT";
        let url = Url::parse(text).map_err(|_error| malformed)?;
        if url.password().is_some() {
            return Err("a URL is no place for a password; use `password_file` under [mail]");
        }
        let (begins_with_tls, usual_port) = match url.scheme() {
            "smtp" => (false, 587),
            "smtps" => (true, 465),
            _ => return Err(malformed),
        };
        let has_more = url.path().len() > 1 || url.query().is_some() || url.fragment().is_some();
        let host = url.host_str().filter(|host| !host.is_empty() && !has_more).ok_or(malformed)?;
        let user = percent_decode_str(url.username()).decode_utf8().map_err(|_error| malformed)?;
        Ok(Self {
            begins_with_tls,
            user: (!user.is_empty()).then(|| user.into_owned()),
            host: host.trim_matches(['[', ']']).to_ascii_lowercase(),
            port: url.port().unwrap_or(usual_port),
        })
    }
}

pub(super) fn parse_relay(file: &ConfigFile) -> Result<Option<RelayUrl>, ConfigError> {
    let Some(text) = &file.mail.relay else { return Ok(None) };
    let url: RelayUrl = text.parse().map_err(|reason| invalid("mail.relay", "..", reason))?;
    if url.user.is_some() != file.mail.password_file.is_some() {
        let reason = "a login needs both a user in `relay`, and `password_file`";
        return Err(invalid("mail.password_file", "..", reason));
    }
    Ok(Some(url))
}

impl Config {
    /// Returns this member's mail server, if it has one.
    pub fn relay(&self) -> Option<&RelayUrl> {
        self.relay.as_ref()
    }

    /// Reads the password for it.
    pub fn relay_password(&self) -> Result<String, ConfigError> {
        let Some(path) = &self.file.mail.password_file else { return Ok(String::new()) };
        Ok(read_text(&self.folder.join(path))?.lines().next().unwrap_or_default().to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_relay_has_a_usual_port_and_may_have_an_address_as_its_user_but_no_password() {
        for (text, begins_with_tls, user, host, port) in [
            ("smtp://Mail.Example", false, None, "mail.example", 587),
            ("SMTPS://shop@tea.example@mail/", true, Some("shop@tea.example"), "mail", 465),
            ("smtp://a%2Bb@[::1]:25", false, Some("a+b"), "::1", 25),
        ] {
            let user = user.map(str::to_owned);
            assert_eq!(
                text.parse(),
                Ok(RelayUrl { begins_with_tls, user, host: host.into(), port })
            );
        }
        for text in ["mail:25", "http://mail", "smtp://", "smtp://a:b@mail", "smtp://mail?tls=no"] {
            assert!(text.parse::<RelayUrl>().is_err(), "{text}");
        }
    }
}
