//! Unknown peers at the replica and operations listeners.

use super::{Fixture, requests::send};
use crate::running::{pid, wait_for};
use rustix::process::{Signal, kill_process};
use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
    time::Duration,
};

/// Bytes that are no valid message in any protocol.
const GARBAGE: [&[u8]; 5] =
    [b"", &[0; 64], &[0xff; 70_000], b"GET / HTTP/1.1\r\n\r\n", &[0x16, 3, 1, 2, 0, 1]];

#[test]
fn garbage_at_the_replica_and_operations_listeners_stops_no_replica() {
    let fixture = Fixture::start();
    for kind in [1, 2] {
        for garbage in GARBAGE {
            let mut stream = TcpStream::connect(fixture.address(kind, 1)).unwrap();
            let _ = stream.write_all(garbage);
            drop(stream);
        }
    }
    let fault = |framing: &str| {
        let head = "POST /fault HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: application/json\r\n";
        let response = send(fixture.address(1, 1), format!("{head}{framing}").as_bytes());
        (response.status, response.code)
    };
    let malformed = fault("Content-Length: 9\r\n\r\n{\"fault\":");
    assert_eq!(malformed, (400, "fault-malformed".to_owned()));
    let large = fault("Content-Length: 104857600\r\n\r\n");
    assert_eq!(large, (413, "body-too-large".to_owned()));
    wait_for("the replica to log the unknown peer", || fixture.log(1).contains("link-stranger"));
    fixture.assert_unharmed();
}

#[test]
fn stalled_handshakes_do_not_keep_a_replica_from_reconnecting() {
    let fixture = Fixture::start();
    let (to, stall) = ([1, 2, 3].map(|i| fixture.address(2, i)), |to| {
        let mut stream = TcpStream::connect(to).unwrap();
        stream.write_all(&[0x16, 3, 1, 2, 0]).unwrap();
        stream
    });
    let mut stalled: Vec<_> = to.iter().cycle().take(300).map(stall).collect();
    let r0 = fixture.ready["replicas"][0]["pid"].as_u64().unwrap();
    kill_process(pid(r0), Signal::KILL).unwrap();
    assert_eq!(fixture.dev.event("died")["id"], 0);
    assert_eq!(fixture.dev.event("restarted")["id"], 0);
    // The unknown peers keep connecting.
    stalled.extend(to.iter().cycle().take(300).map(stall));
    wait_for("r0 to be ready", || {
        let run = fixture.user.run(&["--output", "json", "status", &fixture.gateway(0)]);
        run.exit == 0 && run.json()["ready"] == true
    });
    // The replica has closed the oldest of these connections by now.
    stalled[0].set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    let mut rest = Vec::new();
    let _ = stalled[0].read_to_end(&mut rest);
    // Unknown peers must not be able to flood the log.
    let warnings = fixture.log(1).lines().filter(|line| line.contains("link-stranger")).count();
    assert!((1..60).contains(&warnings), "{warnings} lines about unknown peers");
    fixture.assert_unharmed();
}
