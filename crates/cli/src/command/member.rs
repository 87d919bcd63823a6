//! `quorate member`: creates one organisation's keys, and its public files.

use crate::{Console, Exit, Failure, Program, setup::failure};
use quorate_config::{NewMember, joint::change::aggregate::ExportedKey, new_member, new_sequencer};
use serde_json::json;
use std::path::PathBuf;

#[derive(clap::Subcommand)]
pub(crate) enum MemberCommand {
    /// Create an organisation's keys, and the public file that the others need
    New(New),
    /// Print a current member's public key for `propose aggregate`
    #[command(after_help = "Examples:\n  \
        quorate member export --config replica/quorate.toml > b.toml")]
    Export {
        /// Your replica's quorate.toml
        #[arg(long, value_name = "FILE")]
        #[arg(env = crate::own_member::VARIABLE, hide_env_values = true)]
        config: PathBuf,
    },
}

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate member new --name org-a.example/r0 --host a.example --dir replica\n  \
    quorate member new --sequencer --name org-a.example/s0 --host seq.a.example \\\n    \
    --dir sequencer\n  \
    quorate init --name shop.example --dir replica --member replica/member.toml \\\n    \
    --member b.toml --member c.toml --member d.toml\n\n\
    The keys stay in DIR/keys. DIR/member.toml contains nothing secret: give it to the other\n\
    organisations. Use it for only one cluster.")]
pub(crate) struct New {
    /// Create a sequencer of layer 2 instead of a replica. A new chain has two, or none
    #[arg(long)]
    sequencer: bool,
    /// The member's name. A replica's name appears with its signatures in every proof
    #[arg(long)]
    name: String,
    /// The replica's site, for --engine steward. Each site needs independent operators
    #[arg(long, value_name = "NAME", conflicts_with = "sequencer")]
    site: Option<String>,
    /// The replica's group: g0 or g1 with two groups; g00, g01, g10 or g11 with four
    #[arg(long, value_name = "NAME", conflicts_with_all = ["sequencer", "site"])]
    group: Option<String>,
    /// The host at which clients and the other members reach it
    #[arg(long)]
    host: String,
    /// The port of its gateway. Operations use this port + 100, and links this port + 200
    #[arg(long, default_value_t = 7400)]
    port: u16,
    /// The public URL of its gateway, if a front end gives it a different one
    #[arg(long, value_name = "URL")]
    gateway: Option<String>,
    /// The address of its links, if the other members must use a different one
    #[arg(long, value_name = "HOST:PORT")]
    address: Option<String>,
    /// The folder of this organisation's replica or sequencer
    #[arg(long)]
    dir: PathBuf,
}

impl MemberCommand {
    pub(crate) fn run(self, program: &Program, console: &Console) -> Result<Exit, Failure> {
        match self {
            Self::New(new) => new.run(program, console),
            Self::Export { config } => {
                let key = ExportedKey::of(&crate::files::load_config(&config)?)
                    .map_err(|error| failure(&error))?;
                console.result(&json!(key), key.text().trim_end());
                Ok(Exit::Done)
            }
        }
    }
}

impl New {
    fn run(self, program: &Program, console: &Console) -> Result<Exit, Failure> {
        let Self { sequencer, name, site, group, host, port, gateway, address, dir } = self;
        let member = NewMember { name, site, group, host, port, gateway, address, dir };
        let create = if sequencer { new_sequencer } else { new_member };
        let file = create(&member).map_err(|error| failure(&error))?;
        if console.is_json() {
            console.json(&json!({ "member": file.to_string_lossy() }));
            return Ok(Exit::Done);
        }
        console.line(format_args!("member    {}", file.display()));
        console.note(format_args!(
            "give this file to the other organisations, and get theirs; then all run\n  \
             {} init --name NAME --dir DIR --member FILE --member FILE ..\n\
             and add the file from `pack`, or their service's options; the default is `kv`",
            program.name()
        ));
        if member.group.is_some() {
            console.note("with --by and the files of all groups, once for each of their folders");
        }
        console.note("for a cluster that exists, the next step is `join` or `recover` instead");
        Ok(Exit::Done)
    }
}
