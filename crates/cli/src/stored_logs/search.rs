//! `quorate log` finds the same rows in every source, and says what it could not see.

use super::*;
use quorate_config::Config;
use quorate_types::Index;
use serde_json::json;

const POLICY: &str = "cluster/policy.txt";
const DATA: &str = "cluster/r0/data";

/// Returns the rows, and the closing note.
fn search(home: &Unpacked, options: &str) -> (Vec<Value>, Value) {
    let mut rows = home.lines(&format!("log {options}")).unwrap();
    let closing = rows.pop().unwrap();
    assert_eq!(closing["matches"], rows.len());
    (rows, closing)
}

fn indices(rows: &[Value]) -> Vec<u64> {
    rows.iter().map(|row| row["index"].as_u64().unwrap()).collect()
}

/// Returns a cluster with 907 entries, and their archive in three files.
fn archived_cluster() -> (Unpacked, StoredLog) {
    let home = Unpacked::new("stored/format-2/cluster.tar.xz");
    let log = home.read(POLICY, DATA);
    let size_at = |position: usize| log.certificates[position].head.size;
    let last = log.certificates.len() - 1;
    home.write_archive(&log, &[0, size_at(last / 3), size_at(last / 2), size_at(last)]).unwrap();
    (home, log)
}

/// Returns the configuration of each stored cluster's first replica that has a log.
pub(super) fn stored_replicas() -> impl Iterator<Item = (Unpacked, String)> {
    let stored = fs::read_dir(format!("{}/testdata/stored", env!("CARGO_MANIFEST_DIR"))).unwrap();
    let clusters = stored.map(|entry| entry.unwrap().path()).filter(|path| path.is_dir());
    clusters.map(|folder| {
        let name = folder.file_name().unwrap().to_str().unwrap();
        let home = Unpacked::new(&format!("stored/{name}/cluster.tar.xz"));
        let has_log = |name: &&str| home.path(&format!("cluster/{name}/data/log")).exists();
        let replica = ["r0", "r1", "g0-r0"].into_iter().find(has_log).unwrap();
        (home, format!("cluster/{replica}/quorate.toml"))
    })
}

#[test]
fn every_stored_cluster_has_the_rows_of_its_archive() {
    for (home, config) in stored_replicas() {
        let (rows, closing) = search(&home, &format!("--config ~/{config} --all --verify"));
        let origin = Config::load(&home.path(&config)).unwrap().policy().origin_text().to_owned();
        assert_eq!(closing["head"]["size"], rows.len(), "{origin}");
        assert_eq!(rows[0]["event"], "the log begins", "{origin}");
        let archived = home.run(&format!("archive --config ~/{config} --out ~/archive")).unwrap();
        let (in_archive, closing) = search(&home, &format!("--config ~/{config} --all ~/archive"));
        let first = closing["searched"]["first"].as_u64().unwrap();
        assert_eq!(in_archive, rows[usize::try_from(first).unwrap()..], "{origin} {archived}");
    }
}

#[test]
fn each_condition_selects_the_same_rows_however_the_log_is_read() {
    let (home, log) = archived_cluster();
    let (all, _closing) = search(&home, &format!("--policy ~/{POLICY} ~/{DATA}"));
    let middle = &all[all.len() / 2];
    let [time, path] = ["time", "path"].map(|key| middle[key].as_str().unwrap());
    let exchange =
        |row: &Value| log.items[row["index"].as_u64().unwrap() as usize].exchange.clone();
    let bodies = all.iter().rev().filter_map(exchange).map(|it| it.request.body.clone());
    let mut words = bodies.filter_map(|body| String::from_utf8(body.to_vec()).ok());
    let word = words.find(|body| body.len() > 2 && !body.contains(' ')).unwrap();
    let has_word = |row: &Value| {
        let bodies = exchange(row).map(|it| [it.request.body.clone(), it.response.body]);
        bodies.into_iter().flatten().any(|body| String::from_utf8_lossy(&body).contains(&word))
    };
    let time_of = |row: &Value| row["time"].as_str().unwrap().to_owned();
    type Condition<'a> = &'a dyn Fn(&Value) -> bool;
    let cases: [(String, Condition<'_>); 8] = [
        (format!("--since {time}"), &|row| *time_of(row) >= *time),
        (format!("--until {time}"), &|row| *time_of(row) <= *time),
        (format!("--path {path}"), &|row| row["path"] == path),
        ("--method put --status 2xx".to_owned(), &|row| {
            row["method"] == "PUT" && row["status"].as_u64() < Some(300)
        }),
        (format!("--grep {word}"), &has_word),
        (format!("-i --grep {}", word.to_uppercase()), &has_word),
        ("--entries 100..799".to_owned(), &|row| {
            (100..800).contains(&row["index"].as_u64().unwrap())
        }),
        ("--events".to_owned(), &|row| row["event"].is_string()),
    ];
    for (options, is_wanted) in cases {
        let expected = Vec::from_iter(all.iter().filter(|row| is_wanted(row)).cloned());
        assert!((1..all.len()).contains(&expected.len()), "{options}: {}", expected.len());
        for source in [&format!("~/{DATA}"), &format!("--verify ~/{DATA}"), "~/archive"] {
            let options = format!("--policy ~/{POLICY} {options} {source}");
            assert_eq!(search(&home, &options).0, expected, "{options}");
            let last = search(&home, &format!("--last 2 {options}")).0;
            assert_eq!(last, expected[expected.len().saturating_sub(2)..], "{options}");
        }
    }
}

#[test]
fn a_changed_body_is_never_printed_and_hides_only_without_verify() {
    let (home, mut log) = archived_cluster();
    let has_body =
        |item: &LogItem| item.exchange.as_ref().is_some_and(|it| !it.request.body.is_empty());
    let changed = log.items.iter().rposition(has_body).unwrap();
    let request = &mut log.items[changed].exchange.as_mut().unwrap().request;
    std::sync::Arc::make_mut(request).body = "forged".into();
    home.write(&log, DATA).unwrap();
    home.write_archive(&log, &[0, log.items.len() as u64]).unwrap();
    for source in [DATA, "archive"] {
        let run =
            |options: &str| home.run(&format!("log {options} --policy ~/{POLICY} ~/{source}"));
        assert_eq!(run("--grep elsewhere").unwrap()["verified"], "matches");
        for options in ["--grep forged", "--grep elsewhere --verify", &format!("show {changed}")] {
            let failure = run(options).unwrap_err();
            assert_eq!(
                (&*failure.code, failure.exit),
                ("audit-exchange", crate::Exit::NotVerified)
            );
        }
        let failure = run(&format!("prove {changed} --out ~/proof.html")).unwrap_err();
        assert_eq!(failure.code, "not-in-log");
    }
}

#[test]
fn an_entry_that_no_quorum_has_certified_is_never_printed() {
    let (home, mut log) = archived_cluster();
    let entry = &mut log.items[500].entry;
    let mut parsed = quorate_proof::Entry::parse(entry).unwrap();
    parsed.time.0 += 1;
    *entry = parsed.text();
    // The log's writer refuses certificates for other entries, so they are copied as files.
    let certified = ["log-certificates", "log-certificates-index"];
    let path = |name| home.path(DATA).join("log").join(name);
    let saved = certified.map(|name| fs::read(path(name)).unwrap());
    home.write(&StoredLog { certificates: Vec::new(), ..log }, DATA).unwrap();
    certified.iter().zip(saved).for_each(|(name, bytes)| fs::write(path(name), bytes).unwrap());
    let failure = home.run(&format!("log --entries 500 --policy ~/{POLICY} ~/{DATA}")).unwrap_err();
    assert_eq!(failure.exit, crate::Exit::NotVerified, "{failure:?}");
}

#[test]
fn a_search_names_what_was_pruned_and_the_archive_still_has_it() {
    let (home, log) = archived_cluster();
    let disk = FileDisk::open(home.path(DATA).join("log")).unwrap();
    let mut opened = Log::open(disk, log.owner).unwrap().log;
    let kept = pruning::prune_most(&mut opened);
    assert!(opened.reader().exchange(Index(5)).unwrap().unwrap().is_none());
    let (rows, closing) = search(&home, &format!("--policy ~/{POLICY} --method PUT ~/{DATA}"));
    assert!(indices(&rows)[0] >= kept);
    let [gap] = &closing["missing"].as_array().unwrap()[..] else { panic!("{closing}") };
    assert!(gap["first"].as_u64() <= Some(5) && gap["end"] == kept, "{gap}");

    let shown = home.run(&format!("log show 5 --policy ~/{POLICY} ~/{DATA}")).unwrap();
    let archived = home.run(&format!("log show 5 --policy ~/{POLICY} ~/archive")).unwrap();
    assert_eq!((&shown["time"], &shown["request"]), (&archived["time"], &Value::Null));
    assert!(archived["request"].is_object() && archived["search"]["missing"] == json!([]));
    let prove = format!("log prove 5 --out ~/proof.html --policy ~/{POLICY} ~/{DATA}");
    assert_eq!(home.run(&prove).unwrap_err().code, "exchange-pruned");
}
