//! The features of `quorate bench` other than generating load.

use crate::{
    binary::User,
    running::{Dev, free_ports, gateway},
};
use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
};

/// Parses a file of requests, each preceded by a line with its length.
fn requests(mut file: &[u8]) -> Vec<Vec<u8>> {
    let mut requests = Vec::new();
    while let Some(end) = file.iter().position(|byte| *byte == b'\n') {
        let length: usize = std::str::from_utf8(&file[..end]).unwrap().parse().unwrap();
        let (request, rest) = file[end + 1..].split_at(length);
        requests.push(request.to_vec());
        file = rest;
    }
    requests
}

fn send(url: &str, request: &[u8]) -> String {
    let mut stream = TcpStream::connect(url.strip_prefix("http://").unwrap()).unwrap();
    stream.write_all(request).unwrap();
    stream.shutdown(std::net::Shutdown::Write).unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).unwrap();
    String::from_utf8_lossy(&response).into_owned()
}

fn index(response: &str) -> &str {
    let line = response.lines().find(|line| line.to_lowercase().starts_with("quorate-index: "));
    line.unwrap_or_else(|| panic!("{response}"))
}

#[test]
fn saved_requests_are_signed_and_ordered_once_each() {
    let user = User::new();
    let dev = Dev::start(&user, &["--dir", "c", "--port", &free_ports().to_string()]);
    let ready = dev.event("ready");
    let targets = [gateway(&ready, 0), gateway(&ready, 1)];
    let bench = ["bench", "--sign", "--policy", "c/policy.txt", "--target", &targets.join(",")];
    let save = ["--save-requests", "saved", "--requests", "5"];
    user.run(&[&bench[..], &save].concat()).exits(0);
    let saved = requests(&std::fs::read(user.path("saved")).unwrap());
    assert_eq!(saved.len(), 5);

    let responses: Vec<_> =
        saved.iter().enumerate().map(|(i, request)| send(&targets[i % 2], request)).collect();
    assert!(responses.iter().all(|it| it.starts_with("HTTP/1.1 201 ")), "{responses:?}");
    // A repeated request gets its first response. A changed path invalidates the signature.
    assert_eq!(index(&send(&targets[0], &saved[0])), index(&responses[0]));
    let altered = String::from_utf8_lossy(&saved[1]).replacen("/bench-", "/bunch-", 1);
    let response = send(&targets[1], altered.as_bytes());
    assert!(response.contains("client-signature-wrong"), "{response}");

    user.run(&[&bench[..], &save[..2]].concat()).exits(2);
    let nowhere = ["--save-requests", "no/such/folder", "--requests", "5"];
    user.run(&[&bench[..], &nowhere].concat()).fails(1, "file");
}

#[test]
fn the_help_text_is_not_broken_at_a_placeholder_in_braces() {
    let help = User::new().run(&["bench", "--help"]).exits(0).stdout;
    assert!(help.contains("n in braces stands for a number"), "{help}");
    assert!(help.lines().all(|line| !line.trim_end().ends_with('`')), "{help}");
}
