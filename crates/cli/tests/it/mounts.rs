//! Real file systems that fill up, or become read-only, under a replica.
//!
//! Four replicas run under `quorate start`. One has its data directory on a small file system in a
//! mount namespace that ends with its process, so the mount is private and leaves nothing behind.
//! These tests need the right to mount: run `.ci/run --stage mounts`.

use crate::{
    binary::{Run, User},
    running::{free_ports, pid, wait_for},
    spawned::Spawned,
};
use rustix::process::{Signal, kill_process};
use serde_json::Value;
use std::{
    fs::{self, File, OpenOptions},
    io::Write as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

/// The size of an ext4 image: enough for a start and a few hundred requests.
const IMAGE_SIZE: &str = "24M";

/// The size of a tmpfs: enough for tens of thousands of requests.
const MEMORY_SIZE: &str = "192M";

/// Mounts a file system of kind `$1` on the data directory `$2`, copies in the files from `init`
/// unless it has data, and executes the remaining arguments. `$3` is the size of a tmpfs.
const MOUNT_AND_RUN: &str = r#"
kind=$1 data=$2 size=$3
shift 3
case $kind in
    tmpfs) mount -t tmpfs -o "size=$size" tmpfs "$data" ;;
    ext4) mount -o loop,errors=remount-ro "$data.image" "$data" ;;
    read-only) mount --bind "$data" "$data"; mount -o remount,bind,ro "$data" ;;
esac
[ "$kind" = read-only ] || [ -e "$data/wal" ] || cp -a "$data.first/." "$data/"
exec "$@"
"#;

/// The policy that `init` wrote.
const POLICY: &str = "c/policy.txt";

/// How long a replica may take to report that it cannot write.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(6);

/// How long a replica may take to exit after SIGTERM.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Four replicas. Those in `mounted`, including `target`, keep their data on a file system of type
/// `kind`.
struct Fixture {
    user: User,
    base: u16,
    target: u16,
    mounted: Vec<u16>,
    kind: &'static str,
    replicas: Vec<Spawned>,
}

impl Spawned {
    fn exit_code(&mut self) -> Option<i32> {
        self.child.try_wait().unwrap().map(|status| status.code().unwrap_or(-1))
    }

    /// Stops the replica with SIGTERM, as systemd would.
    fn stop(&mut self) -> Option<i32> {
        let signalled = Instant::now();
        self.signal(Signal::TERM);
        while self.exit_code().is_none() {
            assert!(signalled.elapsed() < EXIT_TIMEOUT, "it does not exit:\n{}", self.log());
            thread::sleep(Duration::from_millis(20));
        }
        self.exit_code()
    }
}

impl Fixture {
    /// Creates and starts the cluster.
    fn start(target: u16, kind: &'static str) -> Self {
        Self::start_with(&[target], kind)
    }

    fn start_with(mounted: &[u16], kind: &'static str) -> Self {
        let (user, base) = (User::new(), free_ports());
        user.run(&["init", "--dir", "c", "--port", &base.to_string()]).exits(0);
        for i in 0..4 {
            // Snapshots and new segments must also occur while the disk is full.
            let path = user.path(&format!("c/r{i}/quorate.toml"));
            let mut config: toml::Table = fs::read_to_string(&path).unwrap().parse().unwrap();
            let snapshots: toml::Table = "every_bytes = 65536".parse().unwrap();
            config.insert("snapshots".into(), snapshots.into());
            fs::write(&path, config.to_string()).unwrap();
        }
        let (target, mounted) = (mounted[0], mounted.to_vec());
        let mut fixture = Self { user, base, target, mounted, kind, replicas: Vec::new() };
        for data in fixture.mounted.iter().map(|i| fixture.data_of(*i)) {
            fs::rename(&data, data.with_extension("first")).unwrap();
            fs::create_dir(&data).unwrap();
            if kind == "ext4" {
                let image = data.with_extension("image");
                let make = r#"truncate -s "$1" "$2"; mkfs.ext4 -q -m 0 "$2""#;
                shell(make, &[IMAGE_SIZE, utf8(&image)]);
            }
        }
        fixture.replicas = (0..4).map(|i| fixture.spawn(i)).collect();
        for i in 0..4 {
            wait_for("all to be ready", || fixture.is_ready(i));
        }
        fixture
    }

    /// Returns the target's data directory, as seen in its mount namespace.
    fn data(&self) -> PathBuf {
        self.data_of(self.target)
    }

    fn data_of(&self, i: u16) -> PathBuf {
        self.user.home.path().join(format!("c/r{i}/data"))
    }

    /// Returns a replica's data directory, as seen from this process.
    fn data_from_outside(&self, i: u16) -> PathBuf {
        let root = format!("/proc/{}/root", self.replicas[usize::from(i)].child.id());
        Path::new(&root).join(self.data_of(i).strip_prefix("/").unwrap())
    }

    fn target_replica(&self) -> &Spawned {
        &self.replicas[usize::from(self.target)]
    }

    fn target_replica_mut(&mut self) -> &mut Spawned {
        &mut self.replicas[usize::from(self.target)]
    }

    fn config(&self, i: u16) -> String {
        self.user.path(&format!("c/r{i}/quorate.toml"))
    }

    fn command(&self, i: u16, kind: &str) -> Command {
        let quorate = env!("CARGO_BIN_EXE_quorate");
        let mut command = if self.mounted.contains(&i) {
            let data = self.data_of(i);
            let mut command = Command::new("unshare");
            command.args(["--mount", "--propagation", "private"]);
            command.args([
                "sh",
                "-euc",
                MOUNT_AND_RUN,
                "sh",
                kind,
                utf8(&data),
                MEMORY_SIZE,
                quorate,
            ]);
            command
        } else {
            Command::new(quorate)
        };
        command.args(["start", "--config", &self.config(i)]).stdin(Stdio::null());
        command
    }

    /// Starts a replica, with its log in a file outside its file system.
    fn spawn(&self, i: u16) -> Spawned {
        let log = PathBuf::from(self.user.path(&format!("r{i}.log")));

        Spawned::new(&mut self.command(i, self.kind), log)
    }

    fn gateway(&self, i: u16) -> String {
        format!("http://127.0.0.1:{}", self.base + i)
    }

    fn status(&self, i: u16) -> Option<Value> {
        let run = self.user.run(&["--output", "json", "status", &self.gateway(i)]);
        (run.exit == 0).then(|| run.json())
    }

    fn height(&self, i: u16) -> u64 {
        self.status(i).and_then(|status| status["height"].as_u64()).unwrap_or(0)
    }

    fn is_ready(&self, i: u16) -> bool {
        self.status(i).is_some_and(|status| status["ready"] == true)
    }

    /// Writes values through the other replicas, and asserts that each response is proven.
    #[track_caller]
    fn write(&self, prefix: &str, count: u16) {
        let value = "0123456789abcdef".repeat(256);
        let others: Vec<_> = (0..4).filter(|i| *i != self.target).collect();
        for n in 0..count {
            let url =
                format!("{}/kv/{prefix}{n}", self.gateway(others[usize::from(n) % others.len()]));
            let run = self
                .user
                .run(&["curl", "--policy", POLICY, "-X", "PUT", "-d", &value, &url])
                .exits(0);
            assert!(run.stderr.starts_with("verified: 3 of 4 replicas"), "{run:?}");
        }
    }

    /// Fills the target's disk until at most `free_bytes` are left, and returns the ballast file.
    fn fill(&self, free_bytes: u64) -> PathBuf {
        self.fill_of(self.target, free_bytes)
    }

    fn fill_of(&self, i: u16, free_bytes: u64) -> PathBuf {
        let path = self.data_from_outside(i).join("ballast");
        let mut file = File::create(&path).unwrap();
        for piece in [64 << 10, 4 << 10, 1] {
            // Sync each write, so that delayed allocation cannot overcommit blocks.
            while file.write_all(&vec![7; piece]).and_then(|()| file.sync_data()).is_ok() {}
        }
        file.set_len(file.metadata().unwrap().len() - free_bytes).unwrap();
        file.sync_all().unwrap();
        path
    }

    /// Checks that the target notices that it cannot write: it logs one of these codes, its status
    /// gives the reason, and the other replicas continue without it.
    fn check_detected(&mut self, codes: &[&str], free_bytes: u64) -> Result<(), String> {
        // It may have logged the error already, so search from its last recovery.
        let before = self.target_replica().log().rfind("the disk takes writes again").unwrap_or(0);
        for n in 0..20 + free_bytes / 4096 {
            self.write(&format!("noticed{}-", n % 20), 1);
        }
        // A smaller problem, such as a postponed snapshot, does not count.
        let stops = |line: &str| {
            codes.iter().any(|code| line.contains(code))
                && ["nothing can be written", "halts"].iter().any(|words| line.contains(words))
        };
        self.poll(|fixture| match fixture.target_replica().log()[before..].lines().any(stops) {
            true => Ok(()),
            false => Err(format!("it never logged {}", codes.join(" or "))),
        })?;
        let target = self.target;
        if self.target_replica_mut().exit_code().is_none() {
            self.poll(|fixture| match fixture.status(target) {
                None => Err("it serves no status".to_owned()),
                Some(status) if status["ready"] == true => Err("it is ready".to_owned()),
                Some(status) => match status["reason"].as_str() {
                    Some(reason) if reason.contains("disk") => Ok(()),
                    _ => Err(format!("its status has no reason: {status}")),
                },
            })?;
        }
        let other = (target + 1) % 4;
        let before = self.height(other);
        self.write("still", 6);
        if self.height(other) <= before {
            return Err("the others make no progress".to_owned());
        }
        Ok(())
    }

    /// Repeats a check until it passes or [`DETECTION_TIMEOUT`] expires.
    fn poll(&self, check: impl Fn(&Self) -> Result<(), String>) -> Result<(), String> {
        let began = Instant::now();
        loop {
            match check(self) {
                Err(_) if began.elapsed() < DETECTION_TIMEOUT => {
                    thread::sleep(Duration::from_millis(100))
                }
                result => return result,
            }
        }
    }

    /// Checks that the target has all the data that the others have, and serves it.
    #[track_caller]
    fn assert_caught_up(&self) {
        let other = self.height((self.target + 1) % 4);
        wait_for("the replica to catch up", || {
            self.is_ready(self.target) && self.height(self.target) >= other
        });
        for key in ["before0", "noticed19-0", "still5"] {
            let url = format!("{}/kv/{key}", self.gateway(self.target));
            let run = self.user.run(&["curl", "--policy", POLICY, &url]).exits(0);
            assert_eq!(run.stdout.len(), 4096, "{run:?}");
        }
        // Everything on its disk is certified, from the first entry to the last.
        let folder = self.data_from_outside(self.target);
        let audit = ["audit", "--policy", POLICY, utf8(&folder)];
        self.user.run(&audit).exits(0);
    }

    /// Starts the target on a file system of this kind, where it is expected to fail.
    fn start_and_fail(&self, kind: &str) -> Run {
        let mut command = self.command(self.target, kind);
        let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let id = pid(u64::from(child.id()));
        thread::spawn(move || {
            thread::sleep(EXIT_TIMEOUT);
            let _ = kill_process(id, Signal::TERM);
        });
        child.wait_with_output().unwrap().into()
    }

    #[track_caller]
    fn stop(mut self) {
        for replica in &mut self.replicas {
            assert_eq!(replica.stop(), Some(0), "{}", replica.log());
            assert!(!replica.log().contains("panicked"), "{}", replica.log());
        }
    }
}

fn utf8(path: &Path) -> &str {
    path.to_str().unwrap()
}

fn shell(script: &str, arguments: &[&str]) {
    let status = Command::new("sh").args(["-euc", script, "sh"]).args(arguments).status();
    assert!(status.unwrap().success(), "{script}");
}

/// Checks that a replica reports a full disk and waits, that the others continue, and that it
/// continues once there is space.
///
/// The free space beforehand decides which write fails: the write-ahead log, the log of entries, a
/// mark or a snapshot.
fn survive_full_disk(target: u16, kind: &'static str, free_sizes: &[u64]) {
    let mut fixture = Fixture::start(target, kind);
    fixture.write("before", 6);
    let process = fixture.target_replica().child.id();
    for &free_bytes in free_sizes {
        let ballast = fixture.fill(free_bytes);
        fixture.check_detected(&["disk-full"], free_bytes).unwrap();
        assert_eq!(
            fixture.target_replica_mut().exit_code(),
            None,
            "{}",
            fixture.target_replica().log()
        );
        fs::remove_file(ballast).unwrap();
        fixture.assert_caught_up();
    }
    assert_eq!(fixture.target_replica().child.id(), process);
    fixture.stop();
}

#[test]
#[ignore = "needs mounts"]
fn a_backup_with_a_full_disk_waits_for_space_and_catches_up() {
    survive_full_disk(3, "tmpfs", &[0, 24 << 10, 80 << 10, 240 << 10]);
}

#[test]
#[ignore = "needs mounts"]
fn a_replica_whose_disk_was_full_for_thousands_of_requests_catches_up() {
    let mut fixture = Fixture::start(3, "tmpfs");
    fixture.write("before", 6);
    let ballast = fixture.fill(0);
    fixture.check_detected(&["disk-full"], 0).unwrap();
    let targets = (0..3).map(|i| fixture.gateway(i)).collect::<Vec<_>>().join(",");
    let load = ["bench", "--target", &targets, "--connections", "4", "--duration", "12s"];
    let load = [&load[..], &["--policy", POLICY, "--output", "json"]].concat();
    let report = fixture.user.run(&load).exits(0).json();
    let lag = fixture.height(0).saturating_sub(fixture.height(3));
    println!("{} requests in 12 s with one disk full; {lag} slots behind", report["requests"]);
    fs::remove_file(ballast).unwrap();
    let freed = Instant::now();
    fixture.assert_caught_up();
    println!("caught up {:.1} s after space was freed", freed.elapsed().as_secs_f64());
    fixture.stop();
}

#[test]
#[ignore = "needs mounts"]
fn two_full_disks_of_four_stop_the_cluster_and_lose_nothing() {
    let fixture = Fixture::start_with(&[2, 3], "tmpfs");
    fixture.write("before", 6);
    let ballast = [2, 3].map(|i| fixture.fill_of(i, 0));
    // No gateway acknowledges a request that a quorum cannot store.
    let key = "Idempotency-Key: \"8e03978e-40d5-43e8-bc93-6894a57f9324\"";
    let value = "still there ".repeat(1 << 12);
    let put = |i, max_time: &str| {
        let url = format!("{}/kv/waits", fixture.gateway(i));
        let options = ["curl", "--policy", POLICY, "--max-time", max_time, "-X", "PUT"];
        fixture.user.run(&[&options[..], &["-H", key, "-d", &value, &url]].concat())
    };
    for i in 0..4 {
        let run = put(i, "3").exits(1);
        assert!(!run.stderr.contains("verified"), "{run:?}");
    }
    ballast.into_iter().for_each(|file| fs::remove_file(file).unwrap());
    // The cluster continues by itself, and every gateway reports the same single execution.
    let indices = (0..4).map(|i| {
        let run = put(i, "60").exits(0);
        let entry = run.stderr.split("entry ").nth(1).and_then(|rest| rest.split(',').next());
        entry.unwrap_or_else(|| panic!("{run:?}")).to_owned()
    });
    let indices: std::collections::BTreeSet<_> = indices.collect();
    assert_eq!(indices.len(), 1, "{indices:?}");
    fixture.write("noticed19-", 1);
    fixture.write("still", 6);
    fixture.assert_caught_up();
    fixture.stop();
}

#[test]
#[ignore = "needs mounts"]
fn a_replica_survives_a_full_disk_with_delayed_allocation_on_ext4() {
    survive_full_disk(2, "ext4", &[0, 17 << 10, 150 << 10]);
}

#[test]
#[ignore = "needs mounts"]
fn a_replica_whose_disk_became_read_only_resumes_after_a_restart_on_ext4() {
    let mut fixture = Fixture::start(1, "ext4");
    fixture.write("before", 6);
    // The kernel does the same when it finds the file system damaged.
    let namespace = format!("--mount=/proc/{}/ns/mnt", fixture.target_replica().child.id());
    let aborted = Command::new("nsenter")
        .args([&namespace, "mount", "-o", "remount,abort", utf8(&fixture.data())])
        .status();
    assert!(aborted.unwrap().success());
    // A sync that is under way fails before any write can.
    fixture
        .check_detected(&["read-only", "fsync-failed"], 0)
        .unwrap_or_else(|error| panic!("{error}:\n{}", fixture.target_replica().log()));
    fixture.target_replica_mut().stop();
    fixture.write("meanwhile", 3);
    let target = fixture.target;
    fixture.replicas[usize::from(target)] = fixture.spawn(target);
    fixture.assert_caught_up();
    fixture.stop();
}

#[test]
#[ignore = "needs mounts"]
fn a_replica_does_not_start_where_it_cannot_write_on_ext4() {
    let mut fixture = Fixture::start(3, "ext4");
    fixture.write("before", 3);
    fixture.target_replica_mut().stop();
    // Start on a read-only disk, first without data and then with some.
    let data = fixture.data();
    fixture.start_and_fail("read-only").fails(1, "read-only");
    shell(r#"cp -a "$1.first/." "$1/""#, &[utf8(&data)]);
    fixture.start_and_fail("read-only").fails(1, "read-only");
    // Start on a full disk.
    let run_on_image = |script: &str| {
        let script = format!(r#"mount -o loop "$1.image" "$1"; {script}; umount "$1""#);
        shell(
            r#"unshare --mount --propagation private sh -euc "$1" sh "$2""#,
            &[&script, utf8(&data)],
        );
    };
    run_on_image(
        r#"for size in 64k 1k; do dd if=/dev/zero bs=$size status=none >> "$1/ballast" || sync; \
         done"#,
    );
    fixture.start_and_fail("ext4").fails(1, "disk-full");
    fixture.write("after", 3);
    // Once there is space, it starts normally.
    run_on_image(r#"rm "$1/ballast""#);
    let target = fixture.target;
    fixture.replicas[usize::from(target)] = fixture.spawn(target);
    wait_for("it to be ready", || fixture.is_ready(target));
    fixture.stop();
}

#[test]
#[ignore = "needs mounts"]
fn the_check_fails_for_a_replica_that_detects_nothing() {
    let mut fixture = Fixture::start(3, "tmpfs");
    fixture.write("before", 6);
    // The ballast is on another disk, so the replica has nothing to report.
    fs::write(fixture.user.path("ballast"), vec![7; 64 << 10]).unwrap();
    let error = fixture.check_detected(&["disk-full"], 0).unwrap_err();
    assert!(error.contains("never logged"), "{error}");
    // The check also detects a replica that logs the error but stays ready.
    let mut log = OpenOptions::new().append(true).open(&fixture.target_replica().log).unwrap();
    let writer = thread::spawn(move || {
        thread::sleep(Duration::from_secs(2));
        writeln!(log, "nothing can be written: disk-full").unwrap();
    });
    assert_eq!(fixture.check_detected(&["disk-full"], 0), Err("it is ready".to_owned()));
    writer.join().unwrap();
    fixture.stop();
}
