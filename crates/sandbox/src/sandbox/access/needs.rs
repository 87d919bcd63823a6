//! Finds the paths that a program needs besides the system's. The search starts from what the
//! operator gave: the command line, the program's files, `PATH` and similar variables.

use super::{entries, read_prefix, resolve};
use crate::{
    exceptions::Author,
    sandbox::{SHARED, Sandbox, access::INHERITED},
};
use quorate_version::layout;
use std::{
    collections::BTreeSet,
    env::split_paths,
    ffi::{OsStr, OsString},
    os::unix::fs::{FileTypeExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

/// The places in a home folder where version and package managers keep interpreters. Their shims
/// find these by themselves, so no link or variable leads there.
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

/// Folders in a home folder that hold both a `bin` and credentials.
const WITH_CREDENTIALS: [&str; 3] = [".cargo", ".config", ".local/share"];

/// Folders that hold many unrelated files. None is opened just because something in it is needed.
const TOO_BROAD: [&str; 9] =
    ["/home", "/media", "/mnt", "/opt", "/root", "/run", "/srv", "/var/backups", "/var/lib"];

/// The parts of an installation that are opened if its folder is too broad.
const INSTALLATION_PARTS: [&str; 5] = ["bin", "lib", "lib64", "libexec", "pyvenv.cfg"];

/// The names that interpreters look for in all folders above a program.
const SEARCHED_UPWARDS: [&str; 4] =
    ["node_modules", "package.json", ".python-version", ".tool-versions"];

/// The extensions of files that load other files from their folder.
const SCRIPT_EXTENSIONS: [&str; 11] =
    ["cjs", "dll", "jar", "js", "mjs", "php", "pl", "py", "rb", "sh", "ts"];

/// The files that mark the root of a project, which holds templates and similar files.
const PROJECT_MARKERS: [&str; 2] = ["package.json", "pyproject.toml"];

/// The maximum numbers of paths to visit, and of bytes to read of a script.
const PATHS_MAX: usize = 40_000;
const SCRIPT_BYTES_MAX: u64 = 16 << 10;

/// The paths that a program needs, with links unresolved.
#[derive(Debug, Default)]
pub(super) struct NeededPaths {
    /// Installed software.
    pub(super) installed: BTreeSet<PathBuf>,
    /// All other paths. They may hold Quorate's files.
    pub(super) named: BTreeSet<PathBuf>,
}

struct PathSearch {
    needs: NeededPaths,
    too_broad: Vec<PathBuf>,
    commands: Vec<PathBuf>,
    files: Option<PathBuf>,
    /// The needed paths that have not been visited yet.
    pending: Vec<PathBuf>,
    /// The possible scripts that have not been read yet.
    scripts: Vec<PathBuf>,
}

impl NeededPaths {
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
            let home = sandbox.user_home.iter();
            home.flat_map(|home| names.iter().map(|name| home.join(name))).collect()
        };
        let too_broad =
            TOO_BROAD.iter().chain(&SHARED).map(PathBuf::from).chain(in_home(&WITH_CREDENTIALS));
        let mut search = PathSearch {
            needs: Self { installed: in_home(MANAGED).into_iter().collect(), ..Self::default() },
            too_broad: too_broad.chain([sandbox.user_temporary.clone()]).map(resolve).collect(),
            commands: list("PATH"),
            files: sandbox.files.as_ref().map(resolve),
            pending: INHERITED.iter().copied().chain(["PATH"]).flat_map(list).collect(),
            scripts: Vec::new(),
        };
        for settings in entries(Path::new("/etc/ld.so.conf.d")) {
            search.pending.extend(paths_in(&read_text(&settings)));
        }
        in_home(&[".local"]).iter().for_each(|prefix| search.add_editable_packages(prefix));
        if sandbox.author != Author::Stranger {
            search.scan_command_line(line);
            search.scan_program_files();
        }
        search.add_from_ancestors(&resolve(&sandbox.home));
        let mut seen = BTreeSet::new();
        let mut read = BTreeSet::new();
        while seen.len() + read.len() < PATHS_MAX {
            if let Some(script) = search.scripts.pop() {
                if read.insert(resolve(&script)) {
                    search.scan_script(&script);
                }
            } else if let Some(path) = search.pending.pop() {
                if seen.insert(path.clone()) {
                    search.visit(&path);
                }
            } else {
                break;
            }
        }
        search.needs
    }
}

impl PathSearch {
    /// Queues the absolute paths in a command line, and the commands and scripts that it names.
    fn scan_command_line(&mut self, line: &str) {
        self.pending.extend(paths_in(line));
        for word in words(line).filter(|word| !word.starts_with(['/', '-'])) {
            let mut commands = self.commands.iter().map(|folder| folder.join(word));
            if !word.contains('/') {
                self.pending.extend(commands.find(|path| path.is_file()));
            }
            let own = self.files.as_ref().map(|files| files.join(word)).filter(|it| it.is_file());
            self.scripts.extend(own);
        }
    }

    /// Queues the paths that the copy of the program's files links to.
    fn scan_program_files(&mut self) {
        let mut folders = Vec::from_iter(self.files.clone());
        let mut remaining = PATHS_MAX;
        while let Some(folder) = folders.pop() {
            for path in entries(&folder).take(remaining) {
                remaining = remaining.saturating_sub(1);
                if path.is_symlink() {
                    self.add_link_target(&path);
                } else if path.is_dir() && layout::is_linked(&path) {
                    self.pending.push(path);
                } else if path.is_dir() && !super::has_config(&path) {
                    folders.push(path);
                }
            }
        }
    }

    /// Queues the target of a link, without resolving it further.
    fn add_link_target(&mut self, path: &Path) {
        let folder = resolve(path.with_file_name(""));
        let Ok(target) = path.read_link().map(|target| folder.join(target)) else { return };
        self.pending.push(target);
    }

    fn visit(&mut self, path: &Path) {
        let Ok(resolved) = path.canonicalize() else { return };
        let Ok(metadata) = path.metadata() else { return };
        if ["/dev", "/proc", "/sys"].iter().any(|kernel| resolved.starts_with(kernel))
            && !resolved.starts_with("/dev/shm")
            || self.is_too_broad(&resolved)
        {
            return;
        }
        let packages = resolved.ancestors().filter(|it| it.ends_with("node_modules")).last();
        if let Some(packages) = packages.filter(|packages| *packages != resolved) {
            self.pending.push(packages.to_owned());
        }
        if metadata.is_dir() {
            self.add_folder(path, &resolved);
        } else if metadata.is_file() {
            self.add_file(path, &resolved, metadata.permissions().mode() & 0o111 != 0);
        } else if metadata.file_type().is_socket() {
            self.needs.named.insert(path.to_owned());
        }
    }

    fn add_folder(&mut self, path: &Path, resolved: &Path) {
        let is_bin = is_bin(resolved);
        let is_software = is_bin || is_packages(resolved) || is_system(resolved);
        let list = if is_software { &mut self.needs.installed } else { &mut self.needs.named };
        list.insert(path.to_owned());
        if !is_software {
            self.pending.extend(entries(resolved).filter(|it| layout::is_linked(it)));
        }
        if is_bin {
            self.add_installation(&resolved.with_file_name(""));
        }
        // The system's commands link only within the system, and there are thousands of them.
        if is_operators(resolved) && (is_bin || self.commands.iter().any(|it| it == path)) {
            entries(resolved).filter(|it| it.is_symlink()).for_each(|it| self.add_link_target(&it));
        }
        if resolved.ends_with("node_modules") {
            self.add_from_ancestors(resolved);
            // Workspaces and `npm link` create links to packages in other places.
            let is_scope = |it: &PathBuf| file_name(it).starts_with('@');
            let scoped = entries(resolved).filter(is_scope).flat_map(|scope| entries(&scope));
            let links = entries(resolved).chain(scoped).filter(|it| it.is_symlink());
            links.for_each(|it| self.add_link_target(&it));
        }
        if resolved.join("pyvenv.cfg").exists() {
            self.pending.push(resolved.join("bin"));
        }
    }

    /// Adds the folder that holds a `bin`.
    fn add_installation(&mut self, prefix: &Path) {
        let prefix = resolve(prefix);
        // Many tools keep their tokens next to their `bin`, in a hidden folder.
        let is_software = ["lib", "libexec", "shims"].iter().any(|it| prefix.join(it).exists());
        if self.is_too_broad(&prefix) || file_name(&prefix).starts_with('.') && !is_software {
            self.needs.installed.extend(INSTALLATION_PARTS.map(|part| prefix.join(part)));
        } else if is_system(&prefix) {
            self.needs.installed.insert(prefix.clone());
        } else {
            self.needs.named.insert(prefix.clone());
        }
        let settings = read_text(&prefix.join("pyvenv.cfg"));
        let base = settings.lines().filter(|line| line.starts_with("home"));
        self.pending.extend(base.flat_map(paths_in));
        self.add_editable_packages(&prefix);
    }

    /// Queues the sources of Python packages that were installed as editable.
    fn add_editable_packages(&mut self, prefix: &Path) {
        let pythons =
            entries(&prefix.join("lib")).filter(|path| file_name(path).starts_with("python"));
        for file in pythons.flat_map(|python| entries(&python.join("site-packages"))) {
            let name = file_name(&file);
            if name.ends_with(".pth") || name.starts_with("__editable__") {
                self.pending.extend(paths_in(&read_text(&file)));
            }
        }
    }

    fn add_file(&mut self, path: &Path, resolved: &Path, is_executable: bool) {
        self.needs.named.insert(path.to_owned());
        if path.is_symlink() {
            self.add_link_target(path);
            // The Python of a virtual environment is a link, and finds its packages from there.
            let environment = path.ancestors().nth(2).filter(|it| it.join("pyvenv.cfg").exists());
            self.pending.extend(environment.map(|it| it.join("bin")));
        }
        let extension = resolved.extension().and_then(OsStr::to_str).unwrap_or_default();
        let Some(folder) = resolved.parent() else { return };
        if !is_executable && !SCRIPT_EXTENSIONS.contains(&extension) {
            return;
        }
        self.scripts.push(resolved.to_owned());
        self.add_from_ancestors(folder);
        self.pending.push(folder.to_owned());
        if !is_bin(folder) {
            let is_project =
                |above: &&Path| PROJECT_MARKERS.iter().any(|it| above.join(it).exists());
            self.pending.extend(folder.ancestors().find(is_project).map(Path::to_owned));
        }
    }

    /// Queues a script's interpreter. An operator's shell script is scanned like the command line.
    fn scan_script(&mut self, path: &Path) {
        let text = read_text(path);
        let first = text.lines().next().and_then(|line| line.strip_prefix("#!"));
        let names_shell = first.is_some_and(|line| words(line).any(|word| word.ends_with("sh")));
        let is_shell = names_shell || file_name(path).ends_with(".sh");
        let line = if is_shell && is_operators(path) { &text } else { first.unwrap_or_default() };
        self.scan_command_line(line);
    }

    fn add_from_ancestors(&mut self, path: &Path) {
        let paths =
            path.ancestors().flat_map(|folder| SEARCHED_UPWARDS.map(|name| folder.join(name)));
        self.pending.extend(paths.filter(|path| path.exists()));
    }

    fn is_too_broad(&self, path: &Path) -> bool {
        self.too_broad.iter().any(|too_broad| too_broad.starts_with(path))
            || path.parent() == Some(&resolve("/home"))
    }
}

/// Returns whether a folder holds only installed packages or a repository.
pub(super) fn is_packages(folder: &Path) -> bool {
    let is_part =
        ["include", "lib", "pkg", "pkgs", "share", "versions"].contains(&&file_name(folder)[..]);
    layout::is_linked(folder) || is_part && folder.with_file_name("bin").exists()
}

fn is_bin(folder: &Path) -> bool {
    ["bin", "sbin", "shims"].iter().any(|name| folder.ends_with(name))
}

/// Returns whether an operator manages a path, and not the system's package manager.
fn is_operators(path: &Path) -> bool {
    !is_system(path) || path.starts_with("/usr/local")
}

fn is_system(path: &Path) -> bool {
    ["/usr", "/bin", "/sbin", "/lib", "/nix/store"].iter().any(|it| path.starts_with(it))
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

fn read_text(path: &Path) -> String {
    String::from_utf8_lossy(&read_prefix(path, SCRIPT_BYTES_MAX)).into_owned()
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| c.is_whitespace() || "'\"=:;,()&|<>`?".contains(c))
        .filter(|word| !word.is_empty())
}

/// Returns the possible absolute paths in a text: words, quoted strings and whole lines.
pub(super) fn paths_in(text: &str) -> impl Iterator<Item = PathBuf> {
    let quoted = text.split(['\'', '"', ':', '=', '\n']).map(str::trim);
    let all = words(text).chain(quoted).map(|it| it.trim_start_matches("-I"));
    all.filter(|it| it.starts_with('/')).map(|it| {
        // A glob pattern is replaced by its folder.
        Path::new(it).iter().take_while(|part| !part.as_encoded_bytes().contains(&b'*')).collect()
    })
}
