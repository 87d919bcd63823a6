//! Checks that `/metrics` matches docs/reference/metrics.md.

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

/// Returns the name and type of each documented metric of a sequencer, or else of a replica.
pub(crate) fn documented(of_sequencer: bool) -> BTreeMap<String, String> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/metrics.md");
    let text = fs::read_to_string(path).unwrap();
    let mut rows = BTreeMap::new();
    let sections = text.split("\n## ").filter(|it| it.starts_with("Sequencers\n") == of_sequencer);
    for line in sections.flat_map(str::lines).filter(|line| line.starts_with("| `quorate_")) {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        if let (name, "counter" | "gauge") = (cells[1].trim_matches('`'), cells[2]) {
            assert!(rows.insert(name.to_owned(), cells[2].to_owned()).is_none(), "{name} twice");
        }
    }
    rows
}

/// Returns the metric families, with counters under their samples' name, and every sample's name.
pub(crate) fn exposed(text: &str) -> (BTreeMap<String, String>, Vec<&str>) {
    let types = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")).map(|line| {
        let (name, kind) = line.split_once(' ').unwrap();
        let total = kind == "counter" && !name.ends_with("_total");
        (format!("{name}{}", if total { "_total" } else { "" }), kind.to_owned())
    });
    let samples = text.lines().filter(|line| !line.starts_with('#'));
    (types.collect(), samples.map(|line| line.split([' ', '{']).next().unwrap()).collect())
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

    let documented = documented(false);
    assert!(documented.len() >= 25, "{documented:?}");
    let (families, samples) = exposed(text);
    assert_eq!(families, documented, "/metrics differs from its documentation");
    for sample in samples {
        assert!(documented.contains_key(sample), "{sample} has no family: {text}");
    }
    assert!(text.contains("\nquorate_gateway_proven_total 1\n"), "{text}");
    assert!(text.contains("\nquorate_gateway_refusals_total{code="), "{text}");
}
