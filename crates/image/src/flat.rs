//! Reads a root that is one flat tar archive, as `docker export` writes it.

use super::{
    entries::{BYTES_MAX, Entries, refuse},
    stream::Section,
    tree::Tree,
};
use object::elf::{ELFMAG, EM_386, EM_AARCH64, EM_ARM, EM_X86_64, Machine};
use quorate_system::lookup::{Found, Lookup as _};
use quorate_version::rules::user::{HOSTS_FILE, USER_FILES};
use std::{
    env::consts::ARCH,
    fs::File,
    io::{self, Read as _},
    path::Path,
};

const EXPORT: &str = "`docker export \"$(docker create IMAGE)\" > root.tar`";
const SHELLS: [&str; 2] = ["bin/sh", "usr/bin/sh"];

pub(crate) struct FlatRoot {
    archive: File,
    tree: Tree,
}

impl FlatRoot {
    /// Reads only the headers, so a refusal is quick.
    pub(crate) fn read(path: &Path) -> io::Result<Self> {
        let metadata = path.metadata()?;
        if !metadata.is_file() {
            return refuse(format!("a root is one tar file, such as that of {EXPORT}"));
        }
        if metadata.len() > BYTES_MAX {
            return refuse(format!("it is larger than {} GiB", BYTES_MAX >> 30));
        }
        let archive = File::open(path)?;
        let whole = Section::whole(&archive)?;
        if let Some(tool) = whole.compressor()? {
            return refuse(format!("it is compressed; use `{tool} -dc FILE > root.tar`"));
        }
        let entries = Entries::read(whole, BYTES_MAX)?;
        entries.check_complete(metadata.len())?;
        let mut tree = Tree::of(entries)?;
        let has = |paths: [&str; 2]| {
            paths.iter().any(|path| !matches!(tree.find(Path::new(path)), Found::Nothing))
        };
        if !has(SHELLS) {
            if has(["manifest.json", "oci-layout"]) {
                return refuse(format!("it has layers; pass it with --image, or use {EXPORT}"));
            }
            return refuse("it lacks bin/sh, which runs the program's command line");
        }
        for (path, text) in USER_FILES.into_iter().chain([HOSTS_FILE]) {
            tree.generate(path.into(), text)?;
        }
        Ok(Self { archive, tree })
    }

    /// Refuses a root whose shell is for another processor.
    pub(crate) fn check_processor(&self) -> io::Result<()> {
        let own = if ARCH == "aarch64" { [EM_AARCH64, EM_ARM] } else { [EM_X86_64, EM_386] };
        for path in SHELLS {
            let mut header = [0; 20];
            if let Some(mut shell) = self.tree.open(&self.archive, Path::new(path))?
                && shell.read_exact(&mut header).is_ok()
                && header.starts_with(&ELFMAG)
                && !own.contains(&Machine(u16::from_le_bytes([header[18], header[19]])))
            {
                return refuse(format!(
                    "its {path} is for another processor; build it with `--platform linux/{}`",
                    crate::root::platform()
                ));
            }
        }
        Ok(())
    }

    pub(crate) fn write(&self, to: &Path) -> io::Result<()> {
        self.tree.write(&self.archive, to)
    }
}
