//! Tries a program's ports from another network namespace.

use crate::{block_on, site::Site, traced::rules_with};
use quorate_host::program::{Program, ProgramPlan};
use quorate_sandbox::Notice;
use quorate_version::{Mechanism, Profile, Readiness};
use std::{collections::BTreeSet, env, fs, process::Command};

/// The variable that names the other machine's first process, within the test's own namespace.
const OTHER_MACHINE: &str = "QUORATE_TEST_OTHER_MACHINE";

/// Connects two new network namespaces, and runs its arguments in the first.
const CONNECT_MACHINES: &str = r#"
ip link set lo up
# Every datagram to a closed port must get its refusal.
echo 0 | tee /proc/sys/net/ipv4/icmp_ratelimit /proc/sys/net/ipv6/icmp/ratelimit >/dev/null
unshare --net sleep 600 >/dev/null 2>&1 & other=$!
trap 'kill $other' EXIT
while [ "$(readlink /proc/$other/ns/net)" = "$(readlink /proc/self/ns/net)" ]; do sleep 0.01; done
ip link add member type veth peer name other netns $other
ip address add 192.0.2.1/24 dev member
ip address add 2001:db8::1/64 dev member nodad
ip link set member up
nsenter --net --target $other sh -ec 'ip address add 192.0.2.2/24 dev other
    ip address add 2001:db8::2/64 dev other nodad; ip link set other up'
QUORATE_TEST_OTHER_MACHINE=$other "$@"
"#;

/// Prints each of its arguments, such as `udp:53`, that is not refused in both families.
const PROBE: &str = r#"
import socket, sys
def is_open(family, host, kind, port):
    with socket.socket(family, socket.SOCK_DGRAM if kind == "udp" else socket.SOCK_STREAM) as probe:
        probe.settimeout(1 if kind == "udp" else 30)
        try:
            probe.connect((host, int(port)))
            if kind == "udp":
                probe.send(b"x")
                probe.recv(1)
        except ConnectionRefusedError:
            return False
        except TimeoutError:
            pass
        return True
hosts = [(socket.AF_INET, "192.0.2.1"), (socket.AF_INET6, "2001:db8::1")]
print(*(port for port in sys.argv[1:] if any([is_open(*host, *port.split(":")) for host in hosts])))
"#;

fn start(site: &Site, rules: &Profile, arguments: &str) -> Program {
    fs::write(site.path("shop/listeners.py"), include_str!("listeners.py")).unwrap();
    let command = rules.join(&format!("python3 listeners.py {{port}} {arguments}"));
    let readiness = Readiness { output: Some(",end".to_owned()), ..Readiness::default() };
    Program::new(ProgramPlan { version: site.version(command), readiness, ..site.plan() })
}

fn output_of(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Returns how many ports listen in this namespace, and how many the other machine reaches.
fn probe(other_machine: &str) -> (usize, usize) {
    let listed = output_of(Command::new("ss").arg("-Hlntu"));
    let port_of = |line: &str| {
        let columns = Vec::from_iter(line.split_whitespace());
        format!("{}:{}", columns[0], columns[4].rsplit(':').next().unwrap())
    };
    let ports = BTreeSet::from_iter(listed.lines().map(port_of));
    let mut command = Command::new("nsenter");
    command.args(["--net", "--target", other_machine, "python3", "-c", PROBE]).args(&ports);
    (ports.len(), output_of(&mut command).split_whitespace().count())
}

/// Runs this test again, between two namespaces of its own.
fn repeat_between_machines() {
    let unshare = |script: &str| {
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-ec", script, "sh"]);
        command
    };
    let can_connect = unshare("ip link add type veth; ip address add ::2 dev lo; ss -V").output();
    if !can_connect.is_ok_and(|output| output.status.success()) {
        return quorate_testing::skip_for_mechanism(false, "this user cannot connect namespaces");
    }
    let mut test = unshare(CONNECT_MACHINES);
    let output = output_of(test.arg(env::current_exe().unwrap()).arg("no_other_machine_reaches"));
    assert!(output.contains("1 passed"), "{output}");
}

pub(crate) fn no_other_machine_reaches_a_traced_program_and_its_addresses_stay() {
    let Some(traced) = rules_with(&Mechanism::DEFAULT) else { return };
    let Ok(other_machine) = env::var(OTHER_MACHINE) else { return repeat_between_machines() };
    // Release 0.6.0 shows these addresses.
    let kinds = [
        ("ipv4", "0.0.0.0 40000,0.0.0.0 40000,127.0.0.1 40000"),
        ("both", ":: 40000,:: 40000,::ffff:127.0.0.1 40000,::1 40000"),
        ("ipv6", ":: 40000,:: 40000,::1 40000"),
    ];
    for (edition, (kind, seen)) in
        (0..=Profile::NEWEST.edition).flat_map(|edition| kinds.map(|kind| (edition, kind)))
    {
        let site = Site::with_common_secret();
        let rules = Profile { edition, ..traced.clone() };
        let is_hidden = rules.has_own_network();
        let (mut program, ports) = if edition == 0 {
            (start(&site, &rules, kind), 4)
        } else {
            (
                start(
                    &site,
                    &Profile { own_ports: [6379].into(), ..rules },
                    &format!("{kind} 6379"),
                ),
                6,
            )
        };
        block_on(async {
            program.restart().await.unwrap();
            let ports = if is_hidden { 0 } else { ports };
            assert_eq!(probe(&other_machine), (ports, 0), "{kind} under edition {edition}");
            program.stop().await;
        });
        let output = fs::read_to_string(site.path("data/program/output.log")).unwrap();
        assert!(output.contains(&format!("seen,{seen},end")), "edition {edition}: {output}");
        assert_eq!(site.plan().notices.all(), [].into());
    }
    let site = Site::with_common_secret();
    let mut untraced = start(&site, &Profile::NEWEST, "both");
    block_on(async {
        untraced.restart().await.unwrap();
        assert_eq!(probe(&other_machine), (4, 4), "the probe must be able to succeed");
        untraced.stop().await;
    });
}

pub(crate) fn the_operator_is_warned_of_each_port_that_the_tracer_does_not_close() {
    let notices_of = |rules: &Profile, line: &str| {
        let site = Site::with_common_secret();
        let script = format!(
            "from socket import *; import time; {line}; print('up', flush=True); time.sleep(600)"
        );
        let command = rules.join(&format!("python3 -c \"{script}\""));
        let readiness = Readiness { output: Some("up".to_owned()), ..Readiness::default() };
        let mut program =
            Program::new(ProgramPlan { version: site.version(command), readiness, ..site.plan() });
        block_on(async {
            program.restart().await.unwrap();
            program.stop().await;
        });
        Vec::from_iter(site.plan().notices.all())
    };
    let [local, open] =
        ["127.0.0.1", ""].map(|host| format!("a = create_server(('{host}', {{port}}))"));
    let resolver = "b = socket(type=SOCK_DGRAM); b.bind(('', 0))";
    assert_eq!(notices_of(&Profile::NEWEST, &format!("{local}; {resolver}")), []);
    assert_eq!(notices_of(&Profile::NEWEST, &open), [Notice::Reachable(None)]);
    let further = notices_of(&Profile::NEWEST, &format!("{local}; b = create_server(('', 0))"));
    assert!(matches!(further[..], [Notice::Reachable(Some(_))]), "{further:?}");

    let Some(traced) = rules_with(&[Mechanism::Trace]) else { return };
    let port =
        (2_000..).find(|port| std::net::UdpSocket::bind(("0.0.0.0", *port)).is_ok()).unwrap();
    let datagrams = format!("{open}; b = socket(type=SOCK_DGRAM); b.bind(('', {port}))");
    assert_eq!(notices_of(&traced, &datagrams), [Notice::Reachable(Some(port))]);
}
