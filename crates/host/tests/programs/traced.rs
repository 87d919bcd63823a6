//! Runs a C program that checks the tracer's answers from inside.

use crate::site::Site;
use quorate_host::program::{Program, ProgramPlan, machine};
use quorate_sandbox::Notice;
use quorate_version::{Mechanism, Profile, Readiness};
use std::{collections::BTreeSet, fs, net::TcpListener, process::Command};

pub(crate) const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/programs");

/// Runs a command line to its end, and returns the lines that it printed.
pub(crate) fn run(site: &Site, rules: &Profile, line: &str) -> Vec<String> {
    let command = rules.join(&format!("exec {line} >../tmp/out"));
    let readiness = Readiness { output: Some("never".to_owned()), ..Readiness::default() };
    let mut program =
        Program::new(ProgramPlan { version: site.version(command), readiness, ..site.plan() });
    let ended = crate::block_on(program.restart()).unwrap_err().to_string();
    assert!(ended.contains("exit status: 0"), "{ended}");
    fs::read_to_string(site.path("data/program/tmp/out")).unwrap().lines().map(Into::into).collect()
}

pub(crate) fn compile(site: &Site, name: &str) {
    let source = format!("{SOURCES}/{name}.c");
    let binary = site.path(&format!("shop/{name}"));
    let compiled = Command::new("cc").args(["-pthread", &source, "-o"]).arg(binary).status();
    assert!(compiled.unwrap().success());
}

/// Returns the newest rules with these mechanisms, or reports that a test is skipped.
pub(crate) fn rules_with(mechanisms: &[Mechanism]) -> Option<Profile> {
    for mechanism in mechanisms {
        if let Err(missing) = machine::check_mechanism(*mechanism) {
            quorate_testing::skip_for_mechanism(Mechanism::DEFAULT.contains(mechanism), missing);
            return None;
        }
    }
    Some(Profile::NEWEST.with(mechanisms.iter().copied().collect(), Vec::new()))
}

fn output(site: &Site, mechanisms: &[Mechanism]) -> Vec<String> {
    compile(site, "calls");
    run(site, &Profile { edition: 0, ..rules_with(mechanisms).unwrap() }, "./calls")
}

pub(crate) fn further_ports_devices_inodes_and_deadlines_agree_from_edition_1_on() {
    let listen = || TcpListener::bind("127.0.0.1:0").unwrap();
    let port_of = |it: &TcpListener| it.local_addr().unwrap().port();
    let machine = std::iter::repeat_with(listen).find(|it| port_of(it) / 10 != 4_000).unwrap();
    let site = Site::with_common_secret();
    let port = port_of(&machine);
    for mechanisms in [&[Mechanism::Trace][..], &Mechanism::DEFAULT] {
        let Some(rules) = rules_with(mechanisms) else { return };
        // A network of its own renumbers nothing.
        let edition = if rules.has_own_network() { 4 } else { rules.edition };
        let rules = Profile { edition, own_ports: [port].into(), ..rules };
        let [one, other] = [(); 2].map(|()| {
            let site = site.sibling_replica();
            compile(&site, "edition_1");
            run(&site, &rules, &format!("./edition_1 {port}"))
        });
        assert_eq!(one, other);
        assert_eq!(one.iter().collect::<BTreeSet<_>>().len(), 18, "{one:?}");
        assert!(one[16..].iter().all(|it| it.len() == 36 && &it[13..15] == "-4"), "{one:?}");
    }
}

pub(crate) fn a_start_ends_after_the_work_that_its_own_connection_has_caused() {
    let site = Site::with_common_secret();
    let Some(rules) = rules_with(&[Mechanism::Trace]) else {
        return;
    };
    let script = "import os, socket; server = socket.create_server(('', {port})); server.accept(); \
                  sum(range(200_000)); os.mkdir('../tmp/done'); server.accept()";
    let command = rules.join(&format!("exec python3 -c \"{script}\""));
    let mut program = Program::new(ProgramPlan { version: site.version(command), ..site.plan() });
    crate::block_on(async {
        program.restart().await.unwrap();
        assert!(site.path("data/program/tmp/done").exists());
        program.stop().await;
    });
}

pub(crate) fn traced_instances_get_equal_clocks_randomness_ports_and_files_and_all_signals() {
    for mechanisms in [&[Mechanism::Trace][..], &Mechanism::DEFAULT] {
        if rules_with(mechanisms).is_none() {
            return;
        }
        let site = Site::with_common_secret();
        let lines = output(&site, mechanisms);
        let file = "file 3040970792553808 1763658123 456000000 . .. a calls m shop.py z";
        assert_eq!(
            [&lines[0], &lines[2], &lines[3]],
            ["time 1763658123456", "port 40000 40000", file]
        );
        assert_eq!(
            lines[4] == "place localhost /quorate/work 2",
            mechanisms.len() == 2,
            "{lines:?}"
        );
        assert_eq!(lines[..4], output(&site.sibling_replica(), mechanisms)[..4]);
        assert_ne!(lines[1], output(&Site::with_common_secret(), mechanisms)[1]);
    }
    let all = [Mechanism::Trace, Mechanism::Namespaces, Mechanism::FixedAddresses];
    if machine::check_mechanism(Mechanism::FixedAddresses).is_ok() {
        let site = Site::with_common_secret();
        assert_eq!(output(&site, &all), output(&site.sibling_replica(), &all));
    }
}

pub(crate) fn outside_calls_are_noticed_in_every_edition_and_refused_offline() {
    // The sandbox closes the ephemeral ports in any case.
    let other = (2_000..).find_map(|port| TcpListener::bind(("127.0.0.1", port)).ok()).unwrap();
    let address = other.local_addr().unwrap();
    let call = |rules: Profile, before: &str| {
        let site = Site::with_common_secret();
        let port = address.port();
        let script = format!(
            "from socket import *; at = ('127.0.0.1', {port}); {before}; \
             print(socket().connect_ex(at))"
        );
        let errno: i32 =
            run(&site, &rules, &format!("python3 -c \"{script}\""))[0].parse().unwrap();
        (errno, Vec::from_iter(site.plan().notices.all()))
    };
    let Some(traced) = rules_with(&[Mechanism::Trace]) else { return };
    let noticed = vec![Notice::OutsideCall(address)];
    let listen = "own = create_server(at)";
    assert_eq!(call(Profile { edition: 0, ..traced.clone() }, "pass"), (0, noticed.clone()));
    let after_udp = format!("socket(type=SOCK_DGRAM).connect(at); {listen}");
    assert_eq!(call(traced, &after_udp), (0, vec![Notice::OwnPort(address.port())]));
    let Some(offline) = rules_with(&[Mechanism::Trace, Mechanism::Offline]) else { return };
    assert_eq!(call(offline.clone(), "pass"), (libc::EACCES, noticed));
    assert_eq!(
        call(Profile { own_ports: [address.port()].into(), ..offline }, listen),
        (0, Vec::new())
    );
}

pub(crate) fn syncs_have_no_effect_from_edition_1_on() {
    let Some(rules) = rules_with(&[Mechanism::Namespaces]) else { return };
    let line = "python3 -c 'import ctypes; print(ctypes.CDLL(None).fsync(-1))'";
    for (edition, result) in [(0, "-1"), (1, "0")] {
        assert_eq!(
            run(&Site::with_common_secret(), &Profile { edition, ..rules.clone() }, line),
            [result]
        );
    }
}

pub(crate) fn every_instance_may_open_equally_many_files_from_edition_3_on() {
    let line = "echo $(ulimit -Sn) $(ulimit -Hn)";
    for rules in [Some(Profile::NEWEST), rules_with(&Mechanism::DEFAULT)].iter().flatten() {
        assert_eq!(run(&Site::with_common_secret(), rules, line), ["16384 16384"]);
    }
}

pub(crate) fn holes_are_hidden_and_attributes_refused_from_edition_3_on() {
    let Some(rules) = rules_with(&Mechanism::DEFAULT) else { return };
    let script = "import ctypes, os; file = os.open('map', os.O_CREAT | os.O_RDWR); \
        os.pwrite(file, b'x', 2**20); os.ftruncate(file, 2**22); \
        print(os.stat('map').st_blocks, os.lseek(file, 5, os.SEEK_DATA), \
        os.lseek(file, 5, os.SEEK_HOLE), os.lseek(file, 0, os.SEEK_CUR)); \
        libc = ctypes.CDLL(None, use_errno=True); libc.fsetxattr(file, b'user.a', b'b', 1, 0); \
        print(ctypes.get_errno())";
    let in_edition = |edition| {
        let rules = Profile { edition, ..rules.clone() };
        run(&Site::with_common_secret(), &rules, &format!("python3 -c \"{script}\""))
    };
    assert_eq!(in_edition(3), ["8192 5 4194304 4194304", &libc::EOPNOTSUPP.to_string()]);
    assert!(in_edition(2)[0].ends_with(" 1048576 5 5"));
}

pub(crate) fn every_instance_is_the_same_user_from_edition_2_on() {
    let Some(rules) = rules_with(&Mechanism::DEFAULT) else { return };
    let line = "echo $(id -u) $(touch new; stat -c %U:%G new) $GLIBC_TUNABLES";
    let in_edition = |edition| {
        run(&Site::with_common_secret(), &Profile { edition, ..rules.clone() }, line).remove(0)
    };
    assert_eq!(in_edition(2), "1000 quorate:quorate glibc.cpu.hwcaps=-FMA,-FMA4");
    let old = in_edition(1);
    let own = rustix::process::geteuid().as_raw();
    assert!(old.starts_with(&format!("{own} ")) && !old.contains("glibc"), "{old}");
}

pub(crate) fn a_long_listing_is_sorted_as_a_whole_from_edition_4_on() {
    for mechanisms in [&[Mechanism::Trace][..], &Mechanism::DEFAULT] {
        let Some(rules) = rules_with(mechanisms) else { return };
        let site = Site::with_common_secret();
        compile(&site, "listings");
        assert_eq!(run(&site, &rules, "./listings"), ["sorted"]);
    }
    let script = "for folder in /tmp /dev/shm /bin; do cd $folder; listings; done";
    let Some(image) = crate::image::TestImage::new(script, &["listings"]) else { return };
    let output = image.run();
    assert!(output.contains("sorted\nsorted\nsorted"), "{output}");
}

pub(crate) fn python_sources_get_agreed_times_from_edition_4_on() {
    let Some(rules) = rules_with(&Mechanism::DEFAULT) else { return };
    let line = "sh -c ': >new.py; stat -c %Y new.py new.py shop.py'";
    let agreed = (crate::site::GENESIS.0 / 1_000).to_string();
    for edition in [3, 4] {
        let times = run(&Site::with_common_secret(), &Profile { edition, ..rules.clone() }, line);
        assert_eq!(Vec::from_iter(times.iter().map(|time| *time == agreed)), [edition == 4; 3]);
    }
}
