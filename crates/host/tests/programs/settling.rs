//! Runs programs that work after their response, under the mechanism `settle`.

use crate::{site::Site, traced::rules_with};
use quorate_host::program::{Program, ProgramPlan};
use quorate_sandbox::{Notice, NoticeBoard};
use quorate_types::{Digest, UnixMillis};
use quorate_version::{Mechanism, Profile};
use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    net::TcpStream,
    time::Duration,
};

/// Answers each line at once. A worker gets it over TCP, in two parts that Nagle's algorithm would
/// separate, computes, and stores the time.
const SHOP: &str = r#"
import ctypes, os, socket, sys, time
assert ctypes.CDLL(None, use_errno=True).syscall(206, 0, 0) == -1 and ctypes.get_errno() == 38
inner = socket.create_server(("127.0.0.1", 6000))
if os.fork() == 0:
    jobs = inner.accept()[0]
    assert jobs.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
    for job in jobs.makefile():
        while job == "spin\n": pass
        sum(range(300_000))
        with open("times", "a") as file: print(int(time.time()), file=file)
        jobs.send(b".")
worker = socket.create_connection(("127.0.0.1", 6000))
server = socket.create_server(("", int(sys.argv[1])))
while True:
    client = server.accept()[0]
    for line in client.makefile("rb"):
        client.send(b"accepted\n"); worker.send(line[:1]); worker.send(line[1:])
"#;

async fn start(site: &Site, notices: &NoticeBoard) -> Option<(Program, BufReader<TcpStream>)> {
    let rules = rules_with(&[Mechanism::Trace, Mechanism::Settle])?;
    fs::write(site.path("shop/shop.py"), SHOP).unwrap();
    let command = rules.join("exec python3 shop.py {port}");
    let mut program = Program::new(ProgramPlan {
        version: site.version(command),
        notices: notices.clone(),
        ..site.plan()
    });
    let endpoint = program.restart().await.unwrap();
    Some((program, BufReader::new(crate::connect(&endpoint))))
}

fn ask(client: &mut BufReader<TcpStream>, line: &str) {
    client.get_mut().write_all(line.as_bytes()).unwrap();
    let mut answer = String::new();
    client.read_line(&mut answer).unwrap();
    assert_eq!(answer, "accepted\n");
}

pub(crate) fn work_after_a_response_gets_the_time_of_its_own_request() {
    let site = Site::with_common_secret();
    let notices = NoticeBoard::default();
    crate::block_on(async {
        let Some((mut program, mut client)) = start(&site, &notices).await else { return };
        let mut expected = String::new();
        for second in (2_000_000_000..).step_by(100).take(30) {
            program.begin_request(UnixMillis(second * 1000), Digest::ZERO).await;
            let times = fs::read_to_string(site.path("data/program/work/times"));
            assert_eq!(times.unwrap_or_default(), expected);
            ask(&mut client, "order\n");
            expected += &format!("{second}\n");
        }
        program.stop().await;
    });
}

pub(crate) fn a_process_that_spins_is_named_and_stops_no_request() {
    let site = Site::with_common_secret();
    let notices = NoticeBoard::default();
    crate::block_on(async {
        let Some((mut program, mut client)) = start(&site, &notices).await else { return };
        program.set_call_timeout(Duration::from_millis(100)).await;
        for second in 2_000_000_000..2_000_000_100 {
            program.begin_request(UnixMillis(second * 1000), Digest::ZERO).await;
            ask(&mut client, "spin\n");
        }
        assert!(notices.all().contains(&Notice::NeverIdle));
        program.stop().await;
    });
}

pub(crate) fn a_start_waits_for_its_work_from_edition_5_on_long() {
    let script = r#"
import os, socket, sys
server = socket.create_server(("", int(sys.argv[1])))
def uptime(): return float(open("/proc/uptime").read().split()[0])
end = uptime() + float(sys.argv[2])
while uptime() < end: sum(range(100_000))
open("loaded", "w").close()
while True: server.accept()
"#;
    let settle = [Mechanism::Trace, Mechanism::Settle];
    let timers = [Mechanism::Trace, Mechanism::Namespaces, Mechanism::Timers];
    // Only the second program works for longer than any wait after a request.
    for (mechanisms, edition, seconds, has_waited) in
        [(&settle[..], 5, 5, true), (&timers, 5, 23, true), (&settle, 4, 600, false)]
    {
        let Some(newest) = rules_with(mechanisms) else { return };
        let site = Site::with_common_secret();
        fs::write(site.path("shop/shop.py"), script).unwrap();
        let line = format!("exec python3 shop.py {{port}} {seconds}");
        let version = site.version(Profile { edition, ..newest }.join(&line));
        let start_timeout = Duration::from_secs(300);
        let mut program = Program::new(ProgramPlan { version, start_timeout, ..site.plan() });
        crate::block_on(async {
            program.restart().await.unwrap();
            assert_eq!(site.path("data/program/work/loaded").exists(), has_waited, "{seconds} s");
            assert_eq!(program.start_time().as_secs() >= seconds - 1, has_waited);
            program.stop().await;
        });
    }
}
