//! Reads and writes the commands' files, and distinguishes mistyped paths from URLs.

use crate::Failure;
#[cfg(target_os = "linux")]
pub(crate) use quorate_audit::files::{
    NO_LOG_HINT, create_temp_folder, load_config_for_log, load_sequencer, remove_folder,
};
use quorate_client::{Pins, Url};
#[cfg(target_os = "linux")]
use quorate_config::Config;
use quorate_proof::{ReceivedResponse, SentRequest, parse_request, parse_response};
use quorate_system::files::{self, Staging, read_limited};
use quorate_types::plain_text;
use std::{
    fs, io,
    net::{Ipv4Addr, ToSocketAddrs as _},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

pub(crate) fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    fs::read(path).map_err(|error| Failure::file(path, &error))
}

/// Reads a file, or standard input if the path is `-`.
pub(crate) fn read_input(path: &Path, stdin_bytes_max: u64) -> Result<Vec<u8>, Failure> {
    if path.as_os_str() != "-" {
        return read(path);
    }
    read_limited(io::stdin().lock(), stdin_bytes_max).map_err(|error| Failure::file(path, &error))
}

/// Reads a text file. Accepts a BOM, UTF-16 and CRLF, as editors write them.
pub(crate) fn read_text(path: &Path) -> Result<String, Failure> {
    plain_text(&read(path)?).map_err(|error| {
        Failure::usage("file-encoding", format_args!("{} is {error}", path.display()))
    })
}

/// Loads a replica's `quorate.toml`.
#[cfg(target_os = "linux")]
pub(crate) fn load_config(path: &Path) -> Result<Config, Failure> {
    Config::load(path).map_err(|error| Failure::config(path, &error))
}

/// Lets the owner of `keys` use the data that root has written, or says how to.
pub(crate) fn give_to_owner(
    data: &Path,
    keys: &Path,
    console: &crate::Console,
) -> Result<(), Failure> {
    let owner = |path: &Path| path.metadata().ok().map(|metadata| metadata.uid());
    let Some(user @ 1..) = owner(keys) else { return Ok(()) };
    if owner(data).filter(|owner| *owner != 0).or(data.parent().and_then(owner)) == Some(user) {
        files::give_to_owner(data).map_err(|error| Failure::file(data, &error))?;
    }
    let mut written = data.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    if written.any(|path| owner(&path) == Some(0) && !path.ends_with("lost+found")) {
        let data = data.display();
        console.note(format_args!(
            "root owns the files; before the start, run: chown -RH {user} {data}"
        ));
    }
    Ok(())
}

/// Returns the canonical form of a path that must be a folder.
pub(crate) fn canonical_folder(path: &Path) -> Result<PathBuf, Failure> {
    let found = path.canonicalize().map_err(|error| Failure::file(path, &error))?;
    found.is_dir().then_some(found).ok_or(Failure::file(path, &io::ErrorKind::NotADirectory.into()))
}

/// Writes a file. After a failure, an existing file is unchanged.
pub(crate) fn write(path: &Path, bytes: impl AsRef<[u8]>) -> Result<(), Failure> {
    write_all(&[(path, bytes.as_ref())])
}

/// Writes files that belong together. After a failure, existing files are unchanged.
pub(crate) fn write_all(contents: &[(&Path, &[u8])]) -> Result<(), Failure> {
    files::replace(contents).map_err(|(path, error)| Failure::file(path, &error))
}

/// Calls `write_into` with a hidden folder, and moves the result into `dir` if it succeeds.
pub(crate) fn create<T>(
    dir: &Path,
    label: &str,
    write_into: impl FnOnce(&Path) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let failed = |error| Failure::file(dir, &error);
    let staging = Staging::begin(dir, label).map_err(failed)?;
    let value = write_into(staging.path())?;
    staging.commit().map_err(failed)?;
    Ok(value)
}

/// Like [`create`], for one file or folder whose parent exists. `write_into` gets the path to
/// write.
pub(crate) fn create_one<T>(
    path: &Path,
    write_into: impl FnOnce(&Path) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    let parent = parent.unwrap_or(Path::new("."));
    check_exists(parent)?;
    let invalid = || Failure::file(path, &io::ErrorKind::InvalidFilename.into());
    let name = path.file_name().ok_or_else(invalid)?;
    create(parent, &name.to_string_lossy(), |folder| write_into(&folder.join(name)))
}

/// Creates a folder, and checks that it is writable.
pub(crate) fn prepare_folder(dir: &Path) -> Result<(), Failure> {
    let failed = |error| Failure::file(dir, &error);
    fs::create_dir_all(dir).map_err(failed)?;
    Staging::begin(dir, &format!("probe-{}", std::process::id())).map(drop).map_err(failed)
}

/// Fails if the path does not exist, which is clearer than a later error about its contents.
pub(crate) fn check_exists(path: &Path) -> Result<(), Failure> {
    path.metadata().map(drop).map_err(|error| Failure::file(path, &error))
}

/// Returns whether an argument that must be a URL is a path instead. A URL may lack its scheme.
pub(crate) fn is_path(text: &str) -> bool {
    let Some((first, _)) = possible_host(text) else { return false };
    let exists = Path::new(text).exists() || Path::new(first).is_dir();
    cannot_be_host(first) || Path::new(text).is_file() || exists && !has_known_host(text)
}

/// Fails if an argument that may be a path or a URL looks like a mistyped path.
pub(crate) fn check_is_url(text: &str) -> Result<(), Failure> {
    if !is_meant_as_path(text, has_known_host) {
        return Ok(());
    }
    let error = Path::new(text).metadata().err().unwrap_or(io::ErrorKind::NotADirectory.into());
    let hint = match is_ambiguous(text) {
        true => format!("this was read as a path; if it is a gateway's URL, write http://{text}"),
        false => "a gateway's URL begins with http:// or https://".to_owned(),
    };
    Err(Failure::file(Path::new(text), &error).hint(hint))
}

/// Adds to a failure that its URL may have been a mistyped path.
pub(crate) fn note_missing_path(text: &str, mut failure: Failure) -> Failure {
    if failure.code != "file" && is_ambiguous(text) && !Path::new(text).exists() {
        failure.message += &format!("; `{text}` was read as a URL, because no such file exists");
    }
    failure
}

/// Text without a scheme counts as a URL if its host is known, unless it points into a local
/// folder.
fn is_meant_as_path(text: &str, has_known_host: impl Fn(&str) -> bool) -> bool {
    possible_host(text).is_some_and(|(first, rest)| {
        let is_local = Path::new(text).is_file() || !rest.is_empty() && Path::new(first).is_dir();
        cannot_be_host(first) || is_local || !has_known_host(text)
    })
}

fn is_ambiguous(text: &str) -> bool {
    possible_host(text).is_some_and(|(first, _)| !cannot_be_host(first))
}

/// Returns whether a policy is pinned for the URL's host, or its name resolves.
fn has_known_host(text: &str) -> bool {
    Url::parse(text).is_ok_and(|Url { endpoint, .. }| {
        Pins::of_user().is_ok_and(|pins| pins.path(&endpoint).exists())
            || endpoint.address().to_socket_addrs().is_ok()
    })
}

/// Splits the text at the first slash. Returns `None` if it is clearly a URL, because it has a
/// scheme, a port, an IP address or `localhost`.
fn possible_host(text: &str) -> Option<(&str, &str)> {
    let (first, rest) = text.split_once('/').unwrap_or((text, ""));
    let has_port = first.rsplit_once(':').is_some_and(|(host, port)| {
        port.parse::<u32>().is_ok() && (!host.contains(':') || host.starts_with('['))
    });
    let is_address = first.starts_with('[') || first.parse::<Ipv4Addr>().is_ok();
    (!text.contains("://") && !has_port && !is_address && first != "localhost")
        .then_some((first, rest))
}

fn cannot_be_host(first: &str) -> bool {
    first.is_empty() || first.starts_with(['.', '~'])
}

/// Reads the exchange that `quorate curl --save` wrote into a folder.
pub(crate) fn read_saved(dir: &Path) -> Result<(SentRequest, ReceivedResponse), Failure> {
    let (request, response) = (dir.join("request.http"), dir.join("response.http"));
    let invalid = |path: &Path, error: quorate_proof::SavedError| {
        Failure::not_verified(error.code(), format!("{}: {error}", path.display()))
    };
    let sent = parse_request(&read(&request)?).map_err(|error| invalid(&request, error))?;
    let received = parse_response(&read(&response)?, &sent.method);
    Ok((sent, received.map_err(|error| invalid(&response, error))?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_path_is_distinguished_from_a_url_without_a_scheme() {
        let is_path = |text| is_meant_as_path(text, |url| url.starts_with("shop.example"));
        for path in ["r0/dta", "backup", "backup.old", "./a", "/a", "~/a", "b-2026-01-01T10:00:00"]
        {
            assert!(is_path(path), "{path}");
        }
        for url in ["http://a", "a:7400/", "127.0.0.1", "[::1]:1", "localhost", "shop.example/"] {
            assert!(!is_path(url), "{url}");
        }
        assert!(!is_path("shop.example/kv/a") && !is_path("a:7400/kv/a"));
        assert!(is_meant_as_path("src/missing", |_| true), "a local folder beats a host");
        let failed = |text| note_missing_path(text, Failure::failed("connect", "refused")).message;
        assert!(failed("backup.zip").ends_with("was read as a URL, because no such file exists"));
        assert_eq!([failed("a:7400/b"), failed("http://a")], ["refused"; 2]);
    }
}
