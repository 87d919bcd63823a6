//! Builds the release archive, `quorate-VERSION-TARGET.tar.gz`.
//!
//! ```text
//! quorate-VERSION-TARGET/
//!   quorate                    the binary
//!   README.md CHANGELOG.md     and the licences: LICENSE*, and LICENCES-OF-OTHERS.txt
//!   completions/ man/          for shells, and for `man`
//!   deploy/                    examples: systemd, containers, a dashboard
//! ```
//!
//! The archive is reproducible: its entries are sorted, have no owner, and carry the commit's time.

use crate::{cargo, musl, output, path_error, run_to_success, stdout_of, target};
use serde_json::Value;
use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::ExitCode,
};

const HELP: &str = "\
cargo xtask dist [--target TRIPLE] [--binary FILE]

  --target TRIPLE   build for another target, such as
                    x86_64-unknown-linux-musl for the static binary
  --binary FILE     pack this binary instead of building one";

/// The files that are copied into the archive unchanged.
const FILES: [&str; 5] = ["README.md", "CHANGELOG.md", "LICENSE", "LICENSE-APACHE", "LICENSE-MIT"];

/// Each shell, and the name under which it looks for its completion script.
const COMPLETIONS: [(&str, &str); 3] =
    [("bash", "quorate.bash"), ("zsh", "_quorate"), ("fish", "quorate.fish")];

/// The prefixes of the files in which packages keep their licences.
const LICENCE_PREFIXES: [&str; 5] = ["license", "licence", "copying", "notice", "copyright"];

/// Runs `cargo xtask dist`.
pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    let (triple, binary) = parse(arguments)?;
    println!("dist: {}", make_archive(triple.as_deref(), binary)?.display());
    Ok(())
}

fn parse(arguments: &[String]) -> Result<(Option<String>, Option<PathBuf>), String> {
    let (mut target, mut binary) = (None, None);
    let mut arguments = arguments.iter();
    while let Some(name) = arguments.next() {
        let value = arguments.next().ok_or_else(|| HELP.to_owned())?;
        match name.as_str() {
            "--target" => target = Some(value.clone()),
            "--binary" => binary = Some(PathBuf::from(value)),
            _ => return Err(HELP.to_owned()),
        }
    }
    Ok((target, binary))
}

fn make_archive(triple: Option<&str>, binary: Option<PathBuf>) -> Result<PathBuf, String> {
    let binary = binary.map_or_else(|| build(triple), Ok)?;
    let binary = binary.canonicalize().map_err(path_error(&binary))?;
    // A binary for another machine cannot print its version, manual and completions here.
    let is_foreign = triple.is_some() && output(&utf8(&binary)?, &["version"]).is_err();
    let native = if is_foreign { build(None)? } else { binary.clone() };
    let version_text = output(&utf8(&native)?, &["version"])?;
    let version = version_text.strip_prefix("quorate ").ok_or("the binary is not quorate")?;
    let triple = triple.map_or_else(host_triple, |triple| Ok(triple.to_owned()))?;
    let name = format!("quorate-{version}-{triple}");
    let (dist, dir) = (target().join("dist"), target().join("dist").join(&name));
    if dir.exists() {
        fs::remove_dir_all(&dir).map_err(path_error(&dir))?;
    }
    fill_dir(&dir, &binary, &native, &triple)?;
    pack(&dist, &name)
}

/// Builds the binary, and returns its path.
fn build(triple: Option<&str>) -> Result<PathBuf, String> {
    if triple == Some(musl::TARGET) {
        let built = musl::run() == ExitCode::SUCCESS;
        let binary = target().join(musl::TARGET).join("release/quorate");
        return built.then_some(binary).ok_or_else(|| "the static binary was not built".to_owned());
    }
    let build = ["build", "--locked", "--release", "--package", "quorate-cli"];
    run_to_success(cargo().args(build).args(triple.map(|triple| format!("--target={triple}"))))?;
    Ok(target().join(triple.unwrap_or_default()).join("release/quorate"))
}

fn host_triple() -> Result<String, String> {
    let version_text = output("rustc", &["-vV"])?;
    let host_triple = version_text.lines().find_map(|line| line.strip_prefix("host: "));
    host_triple.map(str::to_owned).ok_or_else(|| "rustc did not print its host target".to_owned())
}

fn fill_dir(dir: &Path, binary: &Path, native: &Path, triple: &str) -> Result<(), String> {
    let failed = |error: std::io::Error| format!("{}: {error}", dir.display());
    fs::create_dir_all(dir.join("completions")).map_err(failed)?;
    let packed = dir.join("quorate");
    fs::copy(binary, &packed).map_err(failed)?;
    // Symbols stay, so that a panic names its functions. Line tables are most of the file.
    if output("strip", &["--strip-debug", &utf8(&packed)?]).is_err() {
        eprintln!("dist: `strip` is missing or failed for {triple}, so the binary stays large");
    }
    for file in FILES {
        fs::copy(file, dir.join(file)).map_err(|error| format!("{file}: {error}"))?;
    }
    fs::write(dir.join("LICENCES-OF-OTHERS.txt"), licences(triple)?).map_err(failed)?;
    output("cp", &["-R", "examples/deploy", &utf8(&dir.join("deploy"))?])?;
    let binary = utf8(native)?;
    for (shell, file) in COMPLETIONS {
        let script = output(&binary, &["completions", shell])?;
        fs::write(dir.join("completions").join(file), script + "\n").map_err(failed)?;
    }
    output(&binary, &["man", "--dir", &utf8(&dir.join("man"))?]).map(|_| ())
}

/// Collects the licences of all packages in the binary, as those licences require.
fn licences(triple: &str) -> Result<String, String> {
    let tree = ["tree", "--locked", "--package", "quorate-cli", "--edges", "normal", "--prefix"];
    let linked = stdout_of(cargo().args(tree).args(["none", "--target", triple]))?;
    let linked: BTreeSet<String> =
        linked.lines().map(|line| line.split(' ').take(2).collect::<Vec<_>>().join(" ")).collect();
    let metadata = stdout_of(cargo().args(["metadata", "--locked", "--format-version", "1"]))?;
    let metadata: Value = serde_json::from_str(&metadata).map_err(|error| error.to_string())?;
    let mut text = "Quorate contains these packages.\n".to_owned();
    for package in metadata["packages"].as_array().into_iter().flatten() {
        let part = |name: &str| package[name].as_str().unwrap_or_default();
        let name = format!("{} v{}", part("name"), part("version"));
        if package["source"].is_null() || !linked.contains(&name) {
            continue;
        }
        text.push_str(&format!("\n=== {name}: {}, {}\n", part("license"), part("repository")));
        let dir = Path::new(part("manifest_path")).parent().unwrap_or(Path::new("."));
        for file in licence_files(dir) {
            let licence = fs::read(&file).map_err(path_error(&file))?;
            text.push_str(&format!("\n{}\n", String::from_utf8_lossy(&licence).trim_end()));
        }
    }
    Ok(text)
}

fn licence_files(dir: &Path) -> BTreeSet<PathBuf> {
    let is_licence = |path: &PathBuf| {
        let name = path.file_name().map(|name| name.to_string_lossy().to_lowercase());
        path.is_file()
            && name.is_some_and(|name| LICENCE_PREFIXES.iter().any(|it| name.starts_with(it)))
    };
    let files = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    files.filter(is_licence).collect()
}

fn pack(dist: &Path, name: &str) -> Result<PathBuf, String> {
    let archive = dist.join(format!("{name}.tar.gz"));
    let time = output("git", &["log", "-1", "--format=@%ct"]).unwrap_or_else(|_| "@0".to_owned());
    let (time, into, from) = (format!("--mtime={time}"), utf8(&archive)?, utf8(dist)?);
    let reproducible: [&str; 5] =
        ["--sort=name", "--owner=0", "--group=0", "--numeric-owner", &time];
    let files: [&str; 6] = ["--use-compress-program=gzip -n", "-cf", &into, "-C", &from, name];
    output("tar", &[&reproducible[..], &files].concat())?;
    let sum = output("sha256sum", &[&into])?;
    let sum = format!("{}  {name}.tar.gz\n", sum.split(' ').next().unwrap_or_default());
    let file = dist.join(format!("{name}.tar.gz.sha256"));
    fs::write(&file, sum).map_err(path_error(&file))?;
    Ok(archive)
}

fn utf8(path: &Path) -> Result<String, String> {
    path.to_str().map(str::to_owned).ok_or_else(|| format!("{} is not valid UTF-8", path.display()))
}
