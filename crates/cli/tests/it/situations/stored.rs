//! Sites whose data an earlier release wrote, either just now or in `testdata/stored`.
//!
//! An archive there contains a development cluster after a run that crossed that release's
//! thresholds, and `seen.json` with the last values that its clients saw.

use super::{
    clients::get,
    layout,
    modes::{Kind, MODES, Mode, Tier},
    site::{Options, Site},
    thresholds::{cross, send},
};
use crate::{
    kill_loop::{history::KeyRequest, keys::LastCounter},
    running::free_ports,
    stored::unpack_archive,
};
use quorate_proof::SentRequest;
use quorate_testing::skip;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

const SEEN: &str = "seen.json";

/// The last values and response that clients of the earlier release saw.
#[derive(Deserialize, Serialize)]
struct LastSeen {
    values: BTreeMap<String, Option<u32>>,
    /// The headers of the last read of `probe`, with its idempotency key.
    headers: Vec<(String, String)>,
    /// The index of its response.
    index: u64,
}

/// Returns the path of a mode's archive, which may not exist.
pub(super) fn archive(mode: &Mode) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("testdata/stored/{}.tar.xz", mode.name))
}

/// Starts a site on older data, and checks that all of that data is there.
pub(super) fn upgraded(mode: &Mode, options: Options) -> Site {
    let options = Options { is_older_chain: true, ..options };
    let mut site = match options.older.clone() {
        Some(older) => written_by(mode, Options { binary: older, ..options.clone() }),
        None => unpacked(mode, options.clone()),
    };
    site.note("upgrade");
    site.options = Options { older: None, ..options };
    if mode.tier != Tier::Session {
        site.processes.clear();
        layout::adopt(&mut site);
    }
    site.connect("");
    site.start_all();
    site.recover();

    let seen: LastSeen = serde_json::from_slice(&fs::read(site.path(SEEN)).unwrap()).unwrap();
    if mode.tier != Tier::Session {
        let quorate_client::Call { method, path, query, body, .. } = get("probe");
        let retry = SentRequest { method, path, query, fields: seen.headers, body };
        assert_eq!(send(&mut site, retry).map(|it| it.index), Some(seen.index), "an old retry");
    }
    // The old values start the histories of their keys, so the final checks read them again too.
    let clients = site.clients();
    for (key, value) in &seen.values {
        let (request, status) =
            value.map_or((KeyRequest::Get, 404), |value| (KeyRequest::Put(value), 201));
        let pending = clients.keys.begin(key.clone(), request);
        clients.keys.record_response(pending, status, b"", &mut LastCounter::default());
    }
    assert_eq!(site.run("the old keys to be read", clients.read_all()), seen.values);
    site
}

/// Runs the earlier release across its thresholds, and stops it.
fn written_by(mode: &Mode, options: Options) -> Site {
    let mut site = Site::start(mode, options);
    cross(&mut site);
    let values = site.run("every key to be read", site.clients().read_all());
    let last = site.run("a last read", site.clients().send_with_retries(get("probe")));
    site.stop_all();
    let seen = LastSeen { values, headers: last.sent.fields, index: last.index };
    fs::write(site.path(SEEN), serde_json::to_vec(&seen).unwrap()).unwrap();
    if env::var_os("QUORATE_STORE").is_some() {
        store(&site);
    }
    site
}

fn store(site: &Site) {
    assert!(site.mode.tier != Tier::Session, "a database is not stored");
    let owners = [site.all(Kind::Replica), site.all(Kind::Sequencer)].concat();
    let folders = owners.iter().map(|process| site.processes[*process].name.as_str());
    // Logs and sockets belong to the machine that made them.
    let options = ["-cJ", "--sort=name", "--exclude=*.log", "--exclude=*.sock", "policy.txt", SEEN];
    tar(site, &options.into_iter().chain(folders).collect::<Vec<_>>());
}

fn unpacked(mode: &Mode, options: Options) -> Site {
    let mut site = Site::new(mode, options);
    site.archive = Some(unpack_archive(&archive(mode), &site.path("")));
    site
}

fn tar(site: &Site, arguments: &[&str]) {
    let mut tar = Command::new("tar");
    let output = tar.current_dir(site.path("")).arg("-f").arg(archive(&site.mode)).args(arguments);
    let output = output.output().expect("tar runs");
    assert!(output.status.success(), "{output:?}");
}

/// The sample of cells does not upgrade this mode. Its log is pruned, so an instance can get in
/// step only from a stored checkpoint.
#[test]
fn a_stored_cluster_with_trusted_counters_and_program_checkpoints_starts_with_all_its_data() {
    let mode = MODES.iter().find(|mode| mode.name == "hybster-program").unwrap();
    if let Some(missing) = mode.missing() {
        return skip(missing);
    }
    let options = Options { port: free_ports(), older: None, ..Options::from_environment() };
    upgraded(mode, options).stop_all();
}
