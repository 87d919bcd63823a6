//! The files and command lines of replicas and sequencers.

use super::{
    modes::{Kind, Tier, python},
    process::Process,
    site::Site,
    thresholds,
};
use quorate_config::Config;
use quorate_crypto::{Role, SecretKey};
use quorate_proof::Policy;
use std::{fs, path::Path, process::Command};
use toml::{Table, Value};

/// The names of the sequencers, by position.
const SEQUENCERS: [&str; 2] = ["s0", "s1"];

/// The size of a data directory that a test fills.
const SMALL_DISK: &str = "size=48M";

/// Creates a cluster with `quorate init`, and sets small thresholds.
pub(super) fn create(site: &mut Site) {
    let (mode, port) = (site.mode, site.options.port.to_string());
    let (replicas, engine) = (mode.replicas().to_string(), mode.engine.expect("an engine"));
    let mut options = vec!["--engine", engine];
    let groups = mode.groups.len().to_string();
    if !mode.groups.is_empty() {
        options.extend(["--groups", &groups, "--by", "path:/kv/{tenant}"]);
    }
    let line = mode.has_program().then(|| write_program(site));
    options.extend(line.iter().flat_map(|line| ["--run", line, "--files", "app"]));
    let mut settings = thresholds::replica_settings(site);
    if site.has_member_sequencers() {
        join(|arguments| drop(site.quorate(arguments)), site.options.port, &options);
    } else {
        let init = ["init", "--dir", ".", "--port", &port, "--replicas", &replicas];
        site.quorate(&[&init[..], &options].concat());
        if mode.tier == Tier::Layer2 {
            let keys = SEQUENCERS.map(|name| create_key(site, name));
            settings.insert("layer2".into(), keys.to_vec().into());
        }
    }
    for folder in mode.folders() {
        edit(&site.path(folder).join("quorate.toml"), |it| merge(it, settings.clone()));
    }
    for folder in mode.ordering_folders() {
        let rings = vec![parse_config(&site.path("g-r0")).ring_line().to_string()];
        edit(&site.path(folder).join("quorate.toml"), |it| it["groups"]["rings"] = rings.into());
    }
    write_policy_in(&site.path(""), &[mode.folders(), mode.ordering_folders()].concat());
    for name in SEQUENCERS.into_iter().filter(|_| site.has_member_sequencers()) {
        edit(&site.path(name).join("quorate.toml"), |config| {
            merge(config, settings.clone());
            merge(config, thresholds::sequencer_settings(site).parse().unwrap());
        });
        fs::copy(site.path("policy.txt"), site.path(name).join("policy.txt")).unwrap();
    }
    adopt(site);
}

/// Creates the folders `r0` to `r3`, `s0` and `s1` as six organisations do, with these options of
/// `init`. Their gateways have consecutive ports.
pub(crate) fn join(quorate: impl Fn(&[&str]), port: u16, options: &[&str]) {
    let folders = ["r0", "r1", "r2", "r3", SEQUENCERS[0], SEQUENCERS[1]];
    for (port, folder) in (port..).zip(folders) {
        let (name, port) = (format!("{folder}.example/{folder}"), port.to_string());
        let mut new = vec!["member", "new", "--name", &name, "--host", "127.0.0.1"];
        new.extend(["--port", &port, "--dir", folder]);
        new.extend(SEQUENCERS.contains(&folder).then_some("--sequencer"));
        quorate(&new);
    }
    let members = folders.map(|folder| format!("--member={folder}/member.toml"));
    let members = members.each_ref().map(String::as_str);
    for folder in folders {
        quorate(&[&["init", "--dir", folder], &members[..], options].concat());
    }
}

/// Rewrites the policy of a cluster that has never run, after one of its settings was changed.
pub(crate) fn write_policy(cluster: &Path, replicas: u16) {
    write_policy_in(cluster, &(0..replicas).map(|it| format!("r{it}")).collect::<Vec<_>>());
}

fn parse_config(folder: &Path) -> Config {
    Config::parse(&fs::read_to_string(folder.join("quorate.toml")).unwrap(), folder.into()).unwrap()
}

fn write_policy_in(cluster: &Path, folders: &[String]) {
    let part = |folder: &String| parse_config(&cluster.join(folder)).policy().clone();
    let mut parts: Vec<_> = folders.iter().filter(|it| it.ends_with("r0")).map(part).collect();
    let policy =
        if parts[0].group().is_some() { Policy::bundle(&parts).unwrap() } else { parts.remove(0) };
    for folder in folders.iter().map(String::as_str).chain(["."]) {
        fs::write(cluster.join(folder).join("policy.txt"), policy.text()).unwrap();
    }
}

/// Adds the cluster in the site's directory to the site's processes, and moves it to the site's
/// ports.
pub(super) fn adopt(site: &mut Site) {
    let (replicas, port) = (site.mode.replicas(), site.options.port);
    for (replica, name) in (0..).zip(site.mode.folders()) {
        let config = format!("{name}/quorate.toml");
        edit(&site.path(&config), |config| {
            if !site.has_member_sequencers() && site.mode.groups.is_empty() {
                move_ports(config, replica, port);
            }
            merge(config, thresholds::newer_replica_settings(site));
        });
        let arguments = ["start", "--with-parent", "--config", &config];
        let process = Process::new(&name, Kind::Replica, port + replica, &arguments);
        add(site, process.with_data(&format!("{name}/data")));
    }
    for (port, name) in (port + replicas..).zip(site.mode.ordering_folders()) {
        let arguments = ["start", "--with-parent", "--config", &format!("{name}/quorate.toml")];
        add(
            site,
            Process::new(&name, Kind::Orderer, port, &arguments).with_data(&format!("{name}/data")),
        );
    }
    for (member, name) in
        (0..).zip(SEQUENCERS).filter(|_| site.mode.tier == Tier::Layer2).collect::<Vec<_>>()
    {
        let (command, config) = if site.has_member_sequencers() {
            ("start", format!("{name}/quorate.toml"))
        } else {
            write_sequencer(site, member);
            ("sequencer", format!("{name}/sequencer.toml"))
        };
        let arguments = [command, "--with-parent", "--config", &config];
        let process = Process::new(name, Kind::Sequencer, port + replicas + member, &arguments);
        add(site, process.with_data(&format!("{name}/data")));
    }
}

/// Adds a process to the site. Its data is on a small disk if the site uses those.
pub(super) fn add(site: &mut Site, process: Process) {
    if let Some(data) = process.data.as_ref().map(|data| site.path(data)) {
        fs::create_dir_all(&data).unwrap();
        if site.options.small_disks {
            mount_small_disk(&data);
        }
    }
    site.processes.push(process);
}

/// Writes the program into the directory `app`, and returns its command line.
pub(super) fn write_program(site: &Site) -> String {
    fs::create_dir(site.path("app")).unwrap();
    fs::write(site.path("app/kv.py"), include_str!("kv.py")).unwrap();
    run_line(site)
}

/// Returns the command line that starts the program.
pub(super) fn run_line(site: &Site) -> String {
    // A stored cluster must also run on other machines.
    let python = python().filter(|_| !site.options.is_older_chain);
    format!("exec {} kv.py {{port}}", python.as_deref().unwrap_or("python3"))
}

fn create_key(site: &Site, name: &str) -> String {
    fs::create_dir(site.path(name)).unwrap();
    let key = SecretKey::generate(Role::Client).unwrap();
    key.create(&site.path(name).join("client.key")).unwrap();
    format!("{name} {}", key.public())
}

/// Writes `sequencer.toml` as `quorate dev` does at each start.
fn write_sequencer(site: &Site, member: u16) {
    let (replicas, port) = (site.mode.replicas(), site.options.port);
    let address =
        |offset: u16, member: u16| format!("127.0.0.1:{}", port + offset + replicas + member);
    let gateways: Vec<_> =
        (port..port + replicas).map(|it| format!("http://127.0.0.1:{it}")).collect();
    let service = match site.mode.has_program() {
        true => "service = 'program'\nprogram_of = '../r0/quorate.toml'",
        false => "service = 'kv'",
    };
    let text = format!(
        "member = {member}\npolicy = '../policy.txt'\nkey = 'client.key'\ndata = \
         'data'\n{service}\n\
         gateway = '{}'\nlink = '{}'\npeer = '{}'\nreplicas = {gateways:?}\nsynced = true\n{}",
        address(0, member),
        address(200, member),
        address(200, 1 - member),
        thresholds::sequencer_settings(site),
    );
    fs::write(site.path(format!("s{member}/sequencer.toml")), text).unwrap();
}

/// Moves all addresses in a replica's configuration to the range that starts at `port`.
fn move_ports(config: &mut Table, replica: u16, port: u16) {
    let address = |offset: u16, replica: u16| format!("127.0.0.1:{}", port + offset + replica);
    for (name, offset) in [("gateway", 0), ("operations", 100), ("replica", 200)] {
        config["listen"][name] = address(offset, replica).into();
    }
    let members = config["members"].as_array_mut().unwrap();
    for (id, member) in (0..).zip(members.iter_mut()) {
        member["gateway"] = format!("http://{}", address(0, id)).into();
        member["operations"] = format!("http://{}", address(100, id)).into();
        member["address"] = address(200, id).into();
    }
    let aliases: Vec<_> = (0..).take(members.len()).map(|id| address(0, id)).collect();
    config.insert("aliases".into(), aliases.into());
}

/// Changes a TOML file.
pub(crate) fn edit(path: &Path, change: impl FnOnce(&mut Table)) {
    let mut table: Table = fs::read_to_string(path).unwrap().parse().unwrap();
    change(&mut table);
    fs::write(path, table.to_string()).unwrap();
}

/// Adds settings to a table, and to the tables in it.
pub(crate) fn merge(into: &mut Table, from: Table) {
    for (name, value) in from {
        match (into.get_mut(&name), value) {
            (Some(Value::Table(into)), Value::Table(from)) => merge(into, from),
            (_, value) => drop(into.insert(name, value)),
        }
    }
}

/// Moves a directory to a tmpfs, which ends with this process's mount namespace.
fn mount_small_disk(folder: &Path) {
    let namespace = |process: &str| fs::read_link(format!("/proc/{process}/ns/mnt")).unwrap();
    let parent = std::os::unix::process::parent_id().to_string();
    assert_ne!(namespace("self"), namespace(&parent), "this cell needs `unshare --mount`");
    let script = r#"mv "$1" "$1.first"; mkdir "$1"; mount -t tmpfs -o "$2" tmpfs "$1"
                    cp -a "$1.first/." "$1""#;
    let status =
        Command::new("sh").args(["-euc", script, "sh"]).arg(folder).arg(SMALL_DISK).status();
    assert!(status.unwrap().success());
}

pub(super) fn unmount(folder: &Path) {
    // The mount ends with this process anyway, but it would prevent removing the directory.
    let _ = Command::new("umount").arg("--lazy").arg(folder).status();
}
