//! `--relay`. It is each operator's own, so no Compose file and no other member can set it.

use crate::{Console, Failure, files};
use quorate_config::{Config, MailTable, RelayUrl};
use std::{collections::BTreeMap, path::Path};

const PASSWORD_FILE: &str = "relay.password";

#[derive(clap::Args)]
pub(crate) struct RelayArgument {
    /// For a program with --mail: your organisation's own mail server, as smtp://USER@HOST:587 or
    /// smtps://USER@HOST:465. The password goes into relay.password, beside quorate.toml
    #[arg(long, value_name = "URL")]
    relay: Option<String>,
}

impl RelayArgument {
    /// Refuses a malformed URL without repeating it, because it may have a password.
    pub(crate) fn check(&self) -> Result<Option<RelayUrl>, Failure> {
        let parsed = self.relay.as_deref().map(str::parse).transpose();
        parsed.map_err(|reason| Failure::usage("arguments", format!("--relay: {reason}")))
    }

    /// Adds it to a new configuration.
    pub(crate) fn write_to(&self, config: &Path) -> Result<(), Failure> {
        let Some(url) = self.check()? else { return Ok(()) };
        let password_file = url.user.map(|_user| PASSWORD_FILE.into());
        let table = MailTable { relay: self.relay.clone(), password_file, cacert: None };
        let added = toml::to_string(&BTreeMap::from([("mail", table)]));
        let added = added.map_err(|error| Failure::usage("arguments", error))?;
        // A repeated `join` finds its own file.
        if files::load_config(config)?.relay().is_some() {
            return Ok(());
        }
        files::write(config, format!("{}\n{added}", files::read_text(config)?))
    }

    /// Says where the password belongs.
    pub(crate) fn note_password(&self, console: &Console) {
        if self.check().is_ok_and(|url| url.is_some_and(|url| url.user.is_some()))
            && !console.is_json()
        {
            console.note(format_args!(
                "note: write the relay's password into {PASSWORD_FILE}, beside quorate.toml, with \
                 mode 600"
            ));
        }
    }

    pub(crate) fn differs_from(&self, config: &Config) -> bool {
        self.relay.is_some() && self.relay != config.file().mail.relay
    }
}
