//! `quorate man`: prints or writes the manual pages.

use crate::{Console, Exit, Failure, Program, files};
use clap_mangen::Man as Page;
use std::{
    fs,
    path::{Path, PathBuf},
};

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate man | man -l -\n  \
    quorate man --dir /usr/local/share/man/man1\n\n\
    Without --dir, prints the page for `quorate` itself. With it, writes a page for each\n\
    command: quorate.1, quorate-curl.1, quorate-fault-set.1 and so on.")]
pub(crate) struct Man {
    /// Write a page for each command into this folder, which is created if needed. Existing pages
    /// are replaced
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

impl Man {
    pub(crate) fn run(self, program: &Program, console: &Console) -> Result<Exit, Failure> {
        let mut quorate = program.arguments();
        // This names subcommands like `quorate-curl`, and gives each the global options.
        quorate.build();
        let Some(dir) = self.dir else {
            console.bytes(&render(quorate)?);
            return Ok(Exit::Done);
        };
        fs::create_dir_all(&dir).map_err(|error| Failure::file(&dir, &error))?;
        let mut written = Vec::new();
        write_pages(quorate, &dir, &mut written)?;
        let text = format!("{} pages in {}", written.len(), dir.display());
        console
            .result(&serde_json::json!({ "dir": dir.to_string_lossy(), "pages": written }), text);
        Ok(Exit::Done)
    }
}

/// Writes the page of a command and those of its subcommands.
fn write_pages(
    command: clap::Command,
    dir: &Path,
    written: &mut Vec<String>,
) -> Result<(), Failure> {
    for subcommand in command.get_subcommands() {
        // `help` would only repeat the page of each command.
        if !subcommand.is_hide_set() && subcommand.get_name() != "help" {
            write_pages(subcommand.clone(), dir, written)?;
        }
    }
    let name = command.get_display_name().unwrap_or(command.get_name()).to_owned();
    let file = format!("{name}.1");
    let path = dir.join(&file);
    files::write(&path, render(command)?)?;
    written.push(file);
    Ok(())
}

fn render(command: clap::Command) -> Result<Vec<u8>, Failure> {
    let mut page = Vec::new();
    Page::new(command)
        .render(&mut page)
        .map_err(|error| Failure::failed("file", format_args!("the manual page: {error}")))?;
    Ok(page)
}
