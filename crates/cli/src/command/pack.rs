//! `quorate pack`: writes Compose files, with their images and mounted files, to one file.

use crate::{
    Console, Exit, Failure,
    setup::compose::{read, refusal},
};
use quorate_version::quote_for_shell;
use serde_json::json;
use std::{collections::BTreeMap, path::PathBuf};

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  quorate pack compose.yaml shop-2.version\n  \
    quorate pack compose.yaml production.yaml shop-2.version\n\n\
    `init`, `dev`, `deploy` and `doctor` take that file instead of the Compose files, and need\n\
    no registry. It holds all variables and secrets, so send it as you would send a password.")]
pub(crate) struct Pack {
    /// Compose files, of which later ones override earlier ones
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// The file to write
    #[arg(value_name = "NEW")]
    to: PathBuf,
    /// The file with the variables for those files [default: .env beside the first]
    #[arg(long, value_name = "FILE")]
    env_file: Option<PathBuf>,
}

impl Pack {
    pub(crate) fn run(self, console: &Console) -> Result<Exit, Failure> {
        let Self { files, to, mut env_file } = self;
        let Some(application) = read(&files, &mut env_file, console)? else {
            return Err(Failure::usage("arguments", "name a Compose file"));
        };
        application.check_has_volume().and_then(|()| application.pack(&to)).map_err(refusal)?;
        let images = application.images.iter();
        let ids =
            BTreeMap::from_iter(images.map(|(name, it)| (name, it.archive.id.hash().to_string())));
        let name = to.display().to_string();
        let lines = ids.iter().map(|(service, id)| format!("image     sha256:{id}  {service}\n"));
        let text = format!("{}packed    {name}", String::from_iter(lines));
        console.result(&json!({ "file": name, "images": ids }), text);
        if !console.is_json() {
            console.note(format_args!(
                "it holds all passwords, so send it privately. For a new cluster, each operator \
                 passes it to `init`. For a running one, each runs:\n  \
                 quorate deploy {} --config FILE",
                quote_for_shell(&name)
            ));
        }
        Ok(Exit::Done)
    }
}
