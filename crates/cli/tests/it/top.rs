//! `quorate top`, with piped output and on a terminal.

use crate::{
    binary::User,
    cluster::{MockGateway, plain_response},
    running::{Dev, EVENT_TIMEOUT, free_ports, gateway, pid},
};
use rustix::{
    process::{Signal, kill_process},
    pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt},
    termios::{LocalModes, Winsize, tcgetattr, tcsetwinsize},
};
use serde_json::Value;
use std::{
    ffi::OsStr,
    fs::{File, OpenOptions},
    io::{Read as _, Write as _},
    os::unix::ffi::OsStrExt as _,
    process::Command,
    sync::mpsc::channel,
    thread,
};

fn refreshes(user: &User, arguments: &[&str]) -> Vec<Value> {
    let run = user.run(&[&["top", "--interval", "200ms"], arguments].concat()).exits(0);
    run.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[test]
fn one_url_shows_all_replicas_and_a_hanging_one_blocks_nothing() {
    let user = User::new();
    let base = free_ports();
    let dev = Dev::start(&user, &["--no-restart", "--port", &base.to_string()]);
    let ready = dev.event("ready");
    let url = format!("{}/kv/greeting", gateway(&ready, 1));
    user.run(&["curl", "-X", "PUT", "-d", "hello", &url]).exits(0);

    for url in [gateway(&ready, 2), ready["operations"][0].as_str().unwrap().to_owned()] {
        let shown = refreshes(&user, &["--count", "10", &url]);
        assert_eq!(shown.len(), 10);
        let last = &shown[9];
        assert_eq!((&last["answering"], &last["quorum"]), (&4.into(), &3.into()), "{last}");
        for id in 0..4 {
            let replica = &last["replicas"][id];
            assert_eq!((&replica["id"], &replica["ready"]), (&id.into(), &true.into()), "{last}");
            assert!(replica["last_head"]["size"].as_u64().unwrap() >= 2, "{last}");
        }
    }

    // r3 hangs; r1 is killed.
    let process = |id: usize| pid(ready["replicas"][id]["pid"].as_u64().unwrap());
    kill_process(process(3), Signal::STOP).unwrap();
    kill_process(process(1), Signal::KILL).unwrap();
    let shown = refreshes(&user, &["--count", "15", "--output", "json", &gateway(&ready, 2)]);
    let last = shown.last().unwrap();
    let responses: Vec<_> = (0..4).map(|id| last["replicas"][id]["answers"] == true).collect();
    assert_eq!(responses, [true, false, true, false], "{last}");
    assert_eq!(last["replicas"][3]["error"], "no answer in time", "{last}");
    kill_process(process(3), Signal::CONT).unwrap();
}

#[test]
fn an_unreachable_url_and_a_foreign_server_are_errors() {
    let user = User::new();
    let url = format!("http://127.0.0.1:{}", free_ports());
    let run = user.run(&["top", "--count", "1", &url]).exits(1);
    assert!(run.stderr.starts_with("error["), "{run:?}");
    let other = MockGateway::start(|_| plain_response(200, "", "hello"));
    user.run(&["top", "--count", "1", &other.url]).fails(1, "status-malformed");
    user.run(&["top", "--interval", "1ms", &other.url]).exits(2);
}

/// A pseudo-terminal that this test controls.
struct Terminal {
    controller: File,
    device: File,
}

impl Terminal {
    fn open() -> Self {
        let controller = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
        grantpt(&controller).unwrap();
        unlockpt(&controller).unwrap();
        let name = ptsname(&controller, Vec::new()).unwrap();
        let device = OpenOptions::new()
            .read(true)
            .write(true)
            .open(OsStr::from_bytes(name.as_bytes()))
            .unwrap();
        let size = Winsize { ws_row: 20, ws_col: 90, ws_xpixel: 0, ws_ypixel: 0 };
        tcsetwinsize(&device, size).unwrap();
        Self { controller: controller.into(), device }
    }
}

#[test]
fn top_draws_on_a_terminal_and_restores_it() {
    let user = User::new();
    let base = free_ports();
    let dev = Dev::start(&user, &["--port", &base.to_string()]);
    let ready = dev.event("ready");
    for key in [b"q", b"\x03"] {
        let Terminal { mut controller, device } = Terminal::open();
        let before = tcgetattr(&device).unwrap().local_modes;
        assert!(before.contains(LocalModes::ECHO | LocalModes::ICANON));
        let mut child = Command::new(env!("CARGO_BIN_EXE_quorate"))
            .args(["top", "--interval", "100ms", &gateway(&ready, 0)])
            .env_clear()
            .env("HOME", user.home.path())
            .stdin(device.try_clone().unwrap())
            .stdout(device.try_clone().unwrap())
            .stderr(device.try_clone().unwrap())
            .spawn()
            .unwrap();
        let (sender, output) = channel();
        let mut reader = controller.try_clone().unwrap();
        thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(read @ 1..) = reader.read(&mut buffer) {
                let _ = sender.send(String::from_utf8_lossy(&buffer[..read]).into_owned());
            }
        });
        let mut shown = String::new();
        while !shown.contains("4 of 4 ready") {
            shown += &output.recv_timeout(EVENT_TIMEOUT).unwrap_or_else(|_| panic!("{shown:?}"));
        }
        assert!(shown.starts_with("\x1b[?1049h\x1b[?25l\x1b[H"), "{shown:?}");
        assert!(!tcgetattr(&device).unwrap().local_modes.contains(LocalModes::ECHO));
        controller.write_all(key).unwrap();
        assert_eq!(child.wait().unwrap().code(), Some(0));
        while !shown.ends_with("\x1b[?25h\x1b[?1049l") {
            shown += &output.recv_timeout(EVENT_TIMEOUT).unwrap_or_else(|_| panic!("{shown:?}"));
        }
        assert_eq!(tcgetattr(&device).unwrap().local_modes, before);
    }
}
