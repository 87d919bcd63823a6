//! What a program needs beside the system, found from what its operator gave: the command line, the
//! program's files, and `PATH` with the other variables that say where tools are installed.

use super::{super::super::files, SHARED, Sandbox, beginning, entries, real};
use std::{
    collections::BTreeSet,
    env::split_paths,
    ffi::{OsStr, OsString},
    os::unix::fs::{FileTypeExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

/// Variables that name folders of tools or libraries.
const VARIABLES: [&str; 4] = ["LD_LIBRARY_PATH", "VIRTUAL_ENV", "JAVA_HOME", "NODE_PATH"];

/// Where version and package managers keep interpreters in a home folder. Their shims find these
/// by themselves, so no link or variable leads there.
const MANAGED: &[&str] = &[
    ".asdf",
    ".gem",
    ".local/bin",
    ".local/lib",
    ".local/share/gem",
    ".local/share/mise",
    ".local/share/pipx",
    ".local/share/pnpm",
    ".local/share/uv/python",
    ".nodenv",
    ".pyenv",
    ".rbenv",
    ".rustup",
    ".volta",
];

/// Folders in a home folder that have a `bin`, and credentials beside it.
const MIXED: [&str; 3] = [".cargo", ".config", ".local/share"];

/// Folders that hold the files of many. None is opened just because something in it is needed.
const WIDE: [&str; 9] =
    ["/home", "/media", "/mnt", "/opt", "/root", "/run", "/srv", "/var/backups", "/var/lib"];

/// What is opened of an installation whose folder is too wide.
const PARTS: [&str; 5] = ["bin", "lib", "lib64", "libexec", "pyvenv.cfg"];

/// What interpreters look for in all folders above a program.
const ABOVE: [&str; 4] = ["node_modules", "package.json", ".python-version", ".tool-versions"];

/// Endings of files that load other files from beside them.
const SCRIPTS: [&str; 11] = ["cjs", "dll", "jar", "js", "mjs", "php", "pl", "py", "rb", "sh", "ts"];

/// What marks the top folder of a project, which holds templates and the like.
const PROJECTS: [&str; 2] = ["package.json", "pyproject.toml"];

/// The most paths that are looked at, and the most bytes that are read of a script.
const PATHS_MAX: usize = 40_000;
const SCRIPT_BYTES_MAX: u64 = 16 << 10;

/// The paths that a program needs, as it would spell them.
#[derive(Debug, Default)]
pub(super) struct Needs {
    /// Software.
    pub(super) installed: BTreeSet<PathBuf>,
    /// Anything else, which may hold files of Quorate.
    pub(super) named: BTreeSet<PathBuf>,
}

struct Search {
    needs: Needs,
    wide: Vec<PathBuf>,
    commands: Vec<PathBuf>,
    files: Option<PathBuf>,
    /// What is needed, and was not looked at yet.
    pending: Vec<PathBuf>,
    /// What may be a script, and was not read yet.
    scripts: Vec<PathBuf>,
}

impl Needs {
    pub(super) fn of(
        sandbox: &Sandbox,
        line: &str,
        variable: impl Fn(&str) -> Option<OsString>,
    ) -> Self {
        let list = |name| -> Vec<_> {
            let value = variable(name).unwrap_or_default();
            split_paths(&value).filter(|path| path.is_absolute()).collect()
        };
        let in_home = |names: &[&str]| -> Vec<_> {
            let home = sandbox.user_folders.home.iter();
            home.flat_map(|home| names.iter().map(|name| home.join(name))).collect()
        };
        let wide = WIDE.iter().chain(&SHARED).map(PathBuf::from).chain(in_home(&MIXED));
        let mut search = Search {
            needs: Self { installed: in_home(MANAGED).into_iter().collect(), ..Self::default() },
            wide: wide.chain([sandbox.user_folders.temporary.clone()]).map(real).collect(),
            commands: list("PATH"),
            files: sandbox.files.as_ref().map(real),
            pending: VARIABLES.into_iter().chain(["PATH"]).flat_map(list).collect(),
            scripts: Vec::new(),
        };
        for settings in entries(Path::new("/etc/ld.so.conf.d")) {
            search.pending.extend(paths_in(&text(&settings)));
        }
        in_home(&[".local"]).iter().for_each(|prefix| search.editable_packages(prefix));
        search.command_line(line);
        search.program_files();
        search.above(&real(&sandbox.home));
        let (mut seen, mut read) = (BTreeSet::new(), BTreeSet::new());
        while seen.len() + read.len() < PATHS_MAX {
            if let Some(script) = search.scripts.pop() {
                if read.insert(real(&script)) {
                    search.script(&script);
                }
            } else if let Some(path) = search.pending.pop() {
                if seen.insert(path.clone()) {
                    search.look_at(&path);
                }
            } else {
                break;
            }
        }
        search.needs
    }
}

impl Search {
    /// Notes the absolute paths in a command line, and the commands and scripts that it names.
    fn command_line(&mut self, line: &str) {
        self.pending.extend(paths_in(line));
        for word in words(line).filter(|word| !word.starts_with(['/', '-'])) {
            let commands = self.commands.iter().map(|folder| folder.join(word));
            self.pending.extend(commands.filter(|_| !word.contains('/')).find(|it| it.is_file()));
            let own = self.files.as_ref().map(|files| files.join(word)).filter(|it| it.is_file());
            self.scripts.extend(own);
        }
    }

    /// Notes what the copy of the program's files links to.
    fn program_files(&mut self) {
        let (mut folders, mut left) = (Vec::from_iter(self.files.clone()), PATHS_MAX);
        while let Some(folder) = folders.pop() {
            for path in entries(&folder).take(left) {
                left = left.saturating_sub(1);
                if path.is_symlink() {
                    self.link(&path);
                } else if path.is_dir() && files::is_only_read(&path) {
                    self.pending.push(path);
                } else if path.is_dir() && !super::has_config(&path) {
                    folders.push(path);
                }
            }
        }
    }

    /// Notes the target of a link, as the link spells it.
    fn link(&mut self, path: &Path) {
        let folder = real(path.with_file_name(""));
        let Ok(target) = path.read_link().map(|target| folder.join(target)) else { return };
        self.pending.push(target);
    }

    fn look_at(&mut self, path: &Path) {
        let (Ok(there), Ok(metadata)) = (path.canonicalize(), path.metadata()) else { return };
        if ["/dev", "/proc", "/sys"].iter().any(|kernel| there.starts_with(kernel))
            && !there.starts_with("/dev/shm")
            || self.is_wide(&there)
        {
            return;
        }
        let packages = there.ancestors().filter(|it| it.ends_with("node_modules")).last();
        if let Some(packages) = packages.filter(|packages| *packages != there) {
            self.pending.push(packages.to_owned());
        }
        if metadata.is_dir() {
            self.folder(path, &there);
        } else if metadata.is_file() {
            self.file(path, &there, metadata.permissions().mode() & 0o111 != 0);
        } else if metadata.file_type().is_socket() {
            self.needs.named.insert(path.to_owned());
        }
    }

    fn folder(&mut self, path: &Path, there: &Path) {
        let is_commands = is_commands(there);
        let is_software = is_commands || is_packages(there) || is_system(there);
        let list = if is_software { &mut self.needs.installed } else { &mut self.needs.named };
        list.insert(path.to_owned());
        if !is_software {
            self.pending.extend(entries(there).filter(|it| files::is_only_read(it)));
        }
        if is_commands {
            self.installation(&there.with_file_name(""));
        }
        // The system's own commands lead nowhere else, and there are thousands of them.
        if is_own(there) && (is_commands || self.commands.iter().any(|it| it == path)) {
            entries(there).filter(|it| it.is_symlink()).for_each(|it| self.link(&it));
        }
        if there.ends_with("node_modules") {
            self.above(there);
            // Workspaces and `npm link` make links to packages elsewhere.
            let is_scope = |it: &PathBuf| name(it).starts_with('@');
            let scoped = entries(there).filter(is_scope).flat_map(|scope| entries(&scope));
            entries(there).chain(scoped).filter(|it| it.is_symlink()).for_each(|it| self.link(&it));
        }
        if there.join("pyvenv.cfg").exists() {
            self.pending.push(there.join("bin"));
        }
    }

    /// Opens the folder that holds a `bin`.
    fn installation(&mut self, prefix: &Path) {
        let prefix = real(prefix);
        // Many tools keep their tokens beside their `bin`, in a hidden folder.
        let is_software = ["lib", "libexec", "shims"].iter().any(|it| prefix.join(it).exists());
        if self.is_wide(&prefix) || name(&prefix).starts_with('.') && !is_software {
            self.needs.installed.extend(PARTS.map(|part| prefix.join(part)));
        } else if is_system(&prefix) {
            self.needs.installed.insert(prefix.clone());
        } else {
            self.needs.named.insert(prefix.clone());
        }
        let settings = text(&prefix.join("pyvenv.cfg"));
        let base = settings.lines().filter(|line| line.starts_with("home"));
        self.pending.extend(base.flat_map(paths_in));
        self.editable_packages(&prefix);
    }

    /// Notes the sources of Python packages that were installed as editable.
    fn editable_packages(&mut self, prefix: &Path) {
        let pythons = entries(&prefix.join("lib")).filter(|path| name(path).starts_with("python"));
        for file in pythons.flat_map(|python| entries(&python.join("site-packages"))) {
            let name = name(&file);
            if name.ends_with(".pth") || name.starts_with("__editable__") {
                self.pending.extend(paths_in(&text(&file)));
            }
        }
    }

    fn file(&mut self, path: &Path, there: &Path, is_executable: bool) {
        self.needs.named.insert(path.to_owned());
        if path.is_symlink() {
            self.link(path);
            // The Python of a virtual environment is a link, and finds its packages from there.
            let environment = path.ancestors().nth(2).filter(|it| it.join("pyvenv.cfg").exists());
            self.pending.extend(environment.map(|it| it.join("bin")));
        }
        let ending = there.extension().and_then(OsStr::to_str).unwrap_or_default();
        let Some(folder) = there.parent() else { return };
        if !is_executable && !SCRIPTS.contains(&ending) {
            return;
        }
        self.scripts.push(there.to_owned());
        self.above(folder);
        self.pending.push(folder.to_owned());
        if !is_commands(folder) {
            let is_project = |above: &&Path| PROJECTS.iter().any(|it| above.join(it).exists());
            self.pending.extend(folder.ancestors().find(is_project).map(Path::to_owned));
        }
    }

    /// Notes a script's interpreter. An operator's own shell script continues the command line.
    fn script(&mut self, path: &Path) {
        let text = text(path);
        let first = text.lines().next().and_then(|line| line.strip_prefix("#!"));
        let names_shell = first.is_some_and(|line| words(line).any(|word| word.ends_with("sh")));
        let is_shell = names_shell || name(path).ends_with(".sh");
        self.command_line(if is_shell && is_own(path) { &text } else { first.unwrap_or_default() });
    }

    fn above(&mut self, path: &Path) {
        let paths = path.ancestors().flat_map(|folder| ABOVE.map(|name| folder.join(name)));
        self.pending.extend(paths.filter(|path| path.exists()));
    }

    fn is_wide(&self, path: &Path) -> bool {
        self.wide.iter().any(|wide| wide.starts_with(path)) || path.parent() == Some(&real("/home"))
    }
}

/// Whether a folder holds installed packages or a repository, and nothing of an operator's.
pub(super) fn is_packages(folder: &Path) -> bool {
    let is_part =
        ["include", "lib", "pkg", "pkgs", "share", "versions"].contains(&&name(folder)[..]);
    files::is_only_read(folder) || is_part && folder.with_file_name("bin").exists()
}

fn is_commands(folder: &Path) -> bool {
    ["bin", "sbin", "shims"].iter().any(|name| folder.ends_with(name))
}

/// Whether an operator put something there, and not the system's package manager.
fn is_own(path: &Path) -> bool {
    !is_system(path) || path.starts_with("/usr/local")
}

fn is_system(path: &Path) -> bool {
    ["/usr", "/bin", "/sbin", "/lib", "/nix/store"].iter().any(|it| path.starts_with(it))
}

fn name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

fn text(path: &Path) -> String {
    String::from_utf8_lossy(&beginning(path, SCRIPT_BYTES_MAX)).into_owned()
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| c.is_whitespace() || "'\"=:;,()&|<>`?".contains(c))
        .filter(|word| !word.is_empty())
}

/// What may be an absolute path in a text: a word, or all between quotes or on one line.
pub(super) fn paths_in(text: &str) -> impl Iterator<Item = PathBuf> {
    let quoted = text.split(['\'', '"', ':', '=', '\n']).map(str::trim);
    let all = words(text).chain(quoted).map(|it| it.trim_start_matches("-I"));
    all.filter(|it| it.starts_with('/')).map(|it| {
        // A pattern stands for its folder.
        Path::new(it).iter().take_while(|part| !part.as_encoded_bytes().contains(&b'*')).collect()
    })
}
