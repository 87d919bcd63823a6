//! Checks that `quorate explain` knows exactly the metrics of `/metrics`. With `QUORATE_UPDATE=1`,
//! the tests write its tables from the help texts.

use crate::{
    binary::User,
    running::{Dev, free_ports, gateway},
};
use std::{
    collections::BTreeMap,
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    path::Path,
};

/// Returns the table's line for each metric in a text, by the name of its samples.
fn rows_of(text: &str) -> BTreeMap<&str, String> {
    let after =
        |prefix| text.lines().filter_map(move |line| line.strip_prefix(prefix)?.split_once(' '));
    let rows = after("# HELP ").zip(after("# TYPE ")).map(|((name, help), (_, kind))| {
        (name, format!("{name}\t{kind}\t{}\n", help.trim_end_matches('.')))
    });
    rows.collect()
}

/// Checks that `explain` lists exactly these metrics for a sequencer, or else for a replica.
pub(crate) fn check_documented(text: &str, of_sequencer: bool) {
    let rows = rows_of(text);
    assert!(rows.len() >= 20, "{text}");
    for sample in text.lines().filter(|line| !line.starts_with('#')) {
        assert!(
            rows.contains_key(sample.split([' ', '{']).next().unwrap()),
            "{sample} has no help"
        );
    }
    let process = if of_sequencer { "sequencer" } else { "replica" };
    let file = format!("src/command/explain/{process}-metrics.tsv");
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(&file);
    let table = "metric\ttype\tmeaning\n".to_owned() + &rows.into_values().collect::<String>();
    if std::env::var_os("QUORATE_UPDATE").is_some() {
        fs::write(&path, &table).unwrap();
    }
    let written = fs::read_to_string(&path).unwrap();
    assert!(written == table, "{file} is out of date; run this test with QUORATE_UPDATE=1");
}

/// Fetches the metrics from the operations listener at this URL.
pub(crate) fn fetch(url: &str) -> String {
    let operations = url.strip_prefix("http://").unwrap();
    let mut stream = TcpStream::connect(operations).unwrap();
    let request =
        format!("GET /metrics HTTP/1.1\r\nHost: {operations}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let (head, text) = response.split_once("\r\n\r\n").unwrap();
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    text.to_owned()
}

#[test]
fn the_documented_metrics_are_those_that_a_replica_exposes() {
    let user = User::new();
    let dev = Dev::start(&user, &["--port", &free_ports().to_string()]);
    let ready = dev.event("ready");
    let url = format!("{}/kv/greeting", gateway(&ready, 0));
    user.run(&["curl", "-X", "PUT", "-d", "hello", &url]).exits(0);
    // Cause a refusal, so that there is a sample with a code.
    let long = format!("{}/kv/{}", gateway(&ready, 0), "k".repeat(20_000));
    user.run(&["curl", &long]).exits(1);
    let text = &fetch(ready["operations"][0].as_str().unwrap());

    check_documented(text, false);
    assert!(text.contains("\nquorate_gateway_proven_total 1\n"), "{text}");
    assert!(text.contains("\nquorate_gateway_refusals_total{code="), "{text}");
}
