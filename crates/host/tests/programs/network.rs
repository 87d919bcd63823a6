//! From edition 5 on, each instance has a network of its own.

use crate::{
    block_on, connect,
    image::TestImage,
    site::{GENESIS, Site},
    traced::rules_with,
};
use quorate_host::program::{InstanceAddress, Program, ProgramError, ProgramPlan, machine};
use quorate_sandbox::{MissingPorts, Notice, parent_of};
use quorate_version::Mechanism;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use std::{
    fs,
    io::{self, Write as _},
    net::{TcpListener, UdpSocket},
    thread::scope,
    time::Duration,
};

fn ask(address: &InstanceAddress, line: &str) -> String {
    let mut stream = connect(address);
    stream.write_all(format!("{line}\n").as_bytes()).unwrap();
    io::read_to_string(stream).unwrap()
}

fn evaluator(site: &Site, further: &[Mechanism]) -> Option<Program> {
    fs::write(site.path("shop/network.py"), include_str!("network.py")).unwrap();
    let rules = rules_with(&[&Mechanism::DEFAULT, further].concat())?;
    let version = site.version(rules.join("exec python3 network.py {port}"));
    Some(Program::new(ProgramPlan { version, ..site.plan() }))
}

/// Returns the process ids of this process's holders.
fn holders() -> Vec<i32> {
    let names = fs::read_dir("/proc").unwrap().flatten().map(|entry| entry.file_name());
    let is_holder = |id: &i32| {
        let line = fs::read_to_string(format!("/proc/{id}/cmdline")).unwrap_or_default();
        line.contains(r#"{"Holder":"#) && parent_of(*id) == Some(std::process::id().cast_signed())
    };
    names.filter_map(|name| name.to_str()?.parse().ok()).filter(is_holder).collect()
}

pub(crate) fn only_the_replica_enters_a_programs_network_and_each_refused_call_is_named() {
    let site = Site::with_common_secret();
    let Some(mut program) = evaluator(&site, &[]) else { return };
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let datagrams = UdpSocket::bind("127.0.0.1:0").unwrap();
    let [tcp, udp] = [server.local_addr(), datagrams.local_addr()].map(|it| it.unwrap().port());
    block_on(async {
        let address = program.restart().await.unwrap();
        // A program that shared the machine's network must not get further than this.
        assert_eq!(ask(&address, "socket.if_nameindex()[-1]"), "(100, 'eth0')");
        let local = format!("socket.create_connection(('localhost', {tcp}))");
        for (line, expected) in [
            (local.as_str(), "ECONNREFUSED"),
            (&format!("udp().sendto(b'.', ('127.0.0.1', {udp}))"), "1"),
            ("socket.create_connection(('198.51.100.7', 25))", "ENETUNREACH"),
            ("socket.create_connection(('172.18.0.1', 25))", "ENETUNREACH"),
            ("udp().sendto(b'.', ('198.51.100.7', 8125))", "ENETUNREACH"),
            ("socket.gethostbyname('Mail.invalid')", "unknown"),
            ("socket.socket().connect_ex(('127.0.0.1', 25)) > 0", "True"),
            ("socket.create_server(('', 25)).getsockname()", "('0.0.0.0', 25)"),
            ("open('/proc/sys/net/ipv4/ip_forward', 'w')", "EROFS"),
        ] {
            assert_eq!(ask(&address, line), expected, "{line}");
        }
        let refused = ["198.51.100.7:25", "172.18.0.1:25", "198.51.100.7:8125"];
        let mut expected = Vec::from(refused.map(|it| Notice::RefusedCall(it.parse().unwrap())));
        expected.extend([Notice::OutsideName("mail.invalid".into()), Notice::LoopbackOpened(25)]);
        expected.push(Notice::LoopbackCall(tcp, None));
        expected.iter().for_each(|notice| site.wait_for(notice));
        assert_eq!(site.plan().notices.all(), expected.into_iter().collect());
        assert!(address.on_machine().is_none());
        program.stop().await;
    });
    server.set_nonblocking(true).and(datagrams.set_nonblocking(true)).unwrap();
    assert!(server.accept().is_err() && datagrams.recv(&mut [0]).is_err());
}

pub(crate) fn a_program_reads_the_same_about_its_network_on_every_machine() {
    // With fixed addresses, it lacks the library.
    for further in [&[][..], &[Mechanism::FixedAddresses]] {
        let site = Site::with_common_secret();
        let Some(mut program) = evaluator(&site, further) else { continue };
        let addresses = "socket.getaddrinfo('localhost', 0, flags=socket.AI_ADDRCONFIG)";
        block_on(async {
            let address = program.restart().await.unwrap();
            for (line, expected) in [
                ("peer", "('127.0.0.1', 39999)"),
                ("sorted(os.listdir('/sys/class/net'))", "['eth0', 'lo']"),
                ("text('/sys/class/net/eth0/address')", "02:42:ac:12:00:02\n"),
                ("text('/etc/resolv.conf')", "nameserver 127.0.0.11\noptions ndots:0\n"),
                ("os.stat('/etc/hosts').st_mtime", "0.0"),
                // Its folder is not the machine's, where a new file would replace it.
                ("' /etc ' in text('/proc/self/mountinfo')", "False"),
                ("{'hosts', 'passwd', 'ld.so.cache'} < set(os.listdir('/etc'))", "True"),
                ("os.path.exists('/run/systemd/resolve/io.systemd.Resolve')", "False"),
                (&format!("{{found[4][0] for found in {addresses}}}"), "{'127.0.0.1'}"),
                ("socket.create_server(('', 0)).getsockname()[1]", "40001"),
                ("socket.create_server(('127.0.0.1', 0)).getsockname()[1]", "40002"),
            ] {
                assert_eq!(ask(&address, line), expected, "{line}");
            }
            program.stop().await;
        });
    }
}

pub(crate) fn the_end_of_the_holder_ends_the_program_and_a_stop_ends_the_holder() {
    let site = Site::with_common_secret();
    let Some(mut program) = evaluator(&site, &[]) else { return };
    block_on(async {
        let address = program.restart().await.unwrap();
        // This is more than the holder sends at a time.
        (0..100).for_each(|_call| assert_eq!(ask(&address, "1"), "1"));
        let [holder] = holders()[..] else { panic!("{:?}", holders()) };
        kill_process(Pid::from_raw(holder).unwrap(), Signal::KILL).unwrap();
        assert_eq!(program.wait().await, ProgramError::NetworkLost);
        assert_eq!(program.try_wait(), Some(ProgramError::NetworkLost));
        assert_eq!(ask(&address, "socket.if_nameindex()[-1][1]"), "eth0", "it notices nothing");

        let address = program.restart().await.unwrap();
        program.stop().await;
        assert!(holders().is_empty() && address.connect().await.is_err());
    });
    let open =
        fs::read_dir("/proc/self/fd").unwrap().flatten().flat_map(|it| it.path().read_link());
    assert!(open.map(|target| target.display().to_string()).all(|it| !it.contains("net")));
}

fn image(script: &str, ports: &[u16]) -> Option<TestImage> {
    let mut image = TestImage::new(script, &["host"])?;
    image.config["ExposedPorts"] = ports.iter().map(|port| (port.to_string(), json!({}))).collect();
    Some(image)
}

pub(crate) fn images_share_a_port_find_each_other_by_name_and_see_no_local_client() {
    // The first server is that for the administration.
    let script = "host 127.0.0.1 80 admin & sleep 0.1; exec host 0.0.0.0 80 web";
    for further in [None, Some(Mechanism::FixedAddresses)] {
        let Some(mut web) = image(script, &[80]) else { return };
        let Some(db) = image("exec host 0.0.0.0 80 db", &[80]) else { return };
        let Some(cache) = image("exec host 0.0.0.0 6379 cache", &[6379]) else { return };
        if further.is_some_and(|mechanism| machine::check_mechanism(mechanism).is_err()) {
            continue;
        }
        web.rules.mechanisms.extend(further);
        // Then only the name server knows the names.
        web.shell("echo 'hosts: dns' >root/etc/nsswitch.conf; ln -s /none root/etc/resolv.conf");
        let mut plan = web.plan_with("web", &[("db", &db), ("cache", &cache)]);
        plan.exceptions.open.push("/etc/resolv.conf".into());
        let mut program = Program::new(plan);
        block_on(async {
            let address = program.restart().await.unwrap();
            for (line, expected) in [
                ("who", "web sees 192.88.99.1 39999"),
                ("who", "web sees 192.88.99.1 39999"),
                ("call DB 80", "db sees 172.18.0.2 39999"),
                ("call db 80", "db sees 172.18.0.2 39999"),
                ("call cache 6379", "cache sees 172.18.0.2 39999"),
                ("call localhost 80", "admin sees 127.0.0.1 39999"),
                ("call localhost 6379", "Connection refused"),
                ("call web 81", "Connection refused"),
                ("call shop.example 80", "unknown"),
            ] {
                assert_eq!(ask(&address, line), expected, "{line}");
            }
            web.site.wait_for(&Notice::LoopbackCall(6379, Some("cache".to_owned())));
            program.stop().await;
        });
    }
    // A server that a container's clients could not reach still serves, and is no more exposed.
    for (host, peer) in [("127.0.0.1", "192.88.99.1"), ("::1", "2620:4f:8000:ffff::1")] {
        let Some(web) = image(&format!("exec host {host} 80 web"), &[80]) else { return };
        if TcpListener::bind((host, 0)).is_ok() {
            let mut program = Program::new(web.plan());
            block_on(async {
                let address = program.restart().await.unwrap();
                assert_eq!(ask(&address, "who"), format!("web sees {peer} 39999"));
                program.stop().await;
            });
        }
    }
}

pub(crate) fn a_start_waits_for_all_ports_and_for_no_server_on_the_loopback() {
    let script = "host 127.0.0.1 5432 temporary & sleep 1; kill $!; wait
        host 0.0.0.0 5432 real & sleep 1; exec host 0.0.0.0 5433 late";
    let Some(web) = image("exec host 0.0.0.0 80 web", &[80]) else { return };
    let Some(db) = image(script, &[5432, 5433]) else { return };
    let Some(closed) = image("exec host 127.0.0.1 5432 closed", &[5432]) else { return };
    block_on(async {
        let mut program = Program::new(web.plan_with("web", &[("db", &db)]));
        let address = program.restart().await.unwrap();
        assert!(ask(&address, "call db 5433").starts_with("late"));
        assert!(ask(&address, "call db 5432").starts_with("real"));
        program.stop().await;

        let plan = web.plan_with("web", &[("db", &closed)]);
        let plan = ProgramPlan { start_timeout: Duration::from_secs(2), ..plan };
        let error = Program::new(plan).restart().await.unwrap_err().to_string();
        assert!(error.contains("only on its loopback") && error.contains("db=PORT"), "{error}");
    });
}

/// Each start takes 45 s, so they run side by side.
pub(crate) fn a_start_goes_on_without_a_port_that_stays_closed_at_the_same_agreed_time_long() {
    let start = |mechanisms: &[Mechanism]| {
        let mut web = image("exec host 0.0.0.0 80 web", &[80])?;
        let db = image("sleep 2; host 0.0.0.0 5433 db & while sleep 7; do :; done", &[5432])?;
        web.rules = rules_with(&[&Mechanism::DEFAULT, mechanisms].concat())?;
        let mut program = Program::new(web.plan_with("web", &[("db", &db)]));
        block_on(async {
            let address = program.restart().await.unwrap();
            let [closed, open] = [5432, 5433].map(|port| [port].into());
            let missing = MissingPorts { image: "db".into(), closed, on_loopback: [].into(), open };
            web.site.wait_for(&Notice::PortsClosed(missing));
            let time = ask(&address, "time");
            program.stop().await;
            Some(time)
        })
    };
    let timed = [Mechanism::Settle, Mechanism::Offline, Mechanism::Timers];
    let [_real, first, second] = scope(|threads| {
        let runs = [&[][..], &timed, &timed].map(|all| threads.spawn(move || start(all)));
        runs.map(|run| run.join().unwrap())
    });
    assert_eq!(first, second);
    let Some(time) = first else { return };
    let seconds = time.parse::<f64>().unwrap() - GENESIS.0 as f64 / 1e3;
    assert!((47.0..48.0).contains(&seconds), "{seconds}");
}
