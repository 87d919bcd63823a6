//! An unchanged HTTP program behind the quorum, with one instance per replica. Some instances
//! respond wrongly, die, hang or disagree.

use crate::{
    binary::{Run, User},
    running::{Dev, free_ports, gateway, instance_listeners, pid, wait_for},
};
use rustix::process::{Signal, kill_process};
use serde_json::Value;
use std::{
    fs,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

/// How an instance behaves.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Behaviour {
    Correct,
    /// Executes the request, but responds with this text.
    RespondsWith(&'static str),
    /// Executes the request, and closes the connection before the response is complete.
    DiesHalfWay,
    /// Never responds.
    Hangs,
    /// Closes every connection at once.
    Dead,
}

/// An instance of a program that counts requests and knows nothing about Quorate.
#[derive(Clone)]
struct Instance {
    behaviour: Arc<Mutex<Behaviour>>,
    /// The requests that it executed since its last reset.
    executed: Arc<Mutex<Vec<String>>>,
    resets: Arc<Mutex<u32>>,
    /// How often it loaded a saved state.
    loads: Arc<Mutex<u32>>,
}

/// Four instances, on ports that differ in their last digit.
struct Instances {
    service: String,
    all: Vec<Instance>,
}

impl Instances {
    fn start() -> Self {
        let (service, listeners) = instance_listeners(4);
        Self { service, all: listeners.into_iter().map(Instance::start).collect() }
    }

    fn set(&self, i: usize, behaviour: Behaviour) {
        *self.all[i].behaviour.lock().unwrap() = behaviour;
    }

    fn executed(&self, i: usize) -> Vec<String> {
        self.all[i].executed.lock().unwrap().clone()
    }
}

impl Instance {
    fn start(listener: TcpListener) -> Self {
        let instance = Self {
            behaviour: Arc::new(Mutex::new(Behaviour::Correct)),
            executed: Arc::default(),
            resets: Arc::default(),
            loads: Arc::default(),
        };
        let served = instance.clone();
        thread::spawn(move || {
            for socket in listener.incoming().map_while(Result::ok) {
                let instance = served.clone();
                thread::spawn(move || instance.serve(&socket));
            }
        });
        instance
    }

    fn serve(&self, mut socket: &TcpStream) -> Option<()> {
        let mut reader = BufReader::new(socket);
        loop {
            if *self.behaviour.lock().unwrap() == Behaviour::Dead {
                return None;
            }
            let mut line = String::new();
            reader.read_line(&mut line).ok().filter(|read| *read > 0)?;
            let mut length = 0;
            loop {
                let mut header = String::new();
                reader.read_line(&mut header).ok()?;
                if header.trim().is_empty() {
                    break;
                }
                if let Some(value) = header.strip_prefix("content-length: ") {
                    length = value.trim().parse().unwrap();
                }
            }
            let mut body = String::new();
            reader.by_ref().take(length).read_to_string(&mut body).ok()?;
            let response = self.respond(line.trim().trim_end_matches(" HTTP/1.1"), &body)?;
            let text = format!(
                "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nDate: {:?}\r\n\
                 Content-Length: {}\r\n\r\n{response}",
                std::time::SystemTime::now(),
                response.len()
            );
            let half = *self.behaviour.lock().unwrap() == Behaviour::DiesHalfWay;
            let bytes = &text.as_bytes()[..if half { text.len() - 1 } else { text.len() }];
            socket.write_all(bytes).ok()?;
            if half {
                return None;
            }
        }
    }

    fn respond(&self, request: &str, body: &str) -> Option<String> {
        let mut executed = self.executed.lock().unwrap();
        if request == "POST /reset" {
            executed.clear();
            *self.resets.lock().unwrap() += 1;
            return Some(String::new());
        }
        if request == "GET /state" {
            return Some(executed.join("\n"));
        }
        if request == "PUT /state" {
            *executed = body.lines().map(str::to_owned).collect();
            *self.loads.lock().unwrap() += 1;
            return Some(String::new());
        }
        executed.push(request.to_owned());
        let number = executed.len();
        drop(executed);
        let behaviour = *self.behaviour.lock().unwrap();
        match behaviour {
            Behaviour::RespondsWith(text) => Some(text.to_owned()),
            Behaviour::Hangs => {
                thread::sleep(Duration::from_secs(3_600));
                None
            }
            Behaviour::Correct | Behaviour::DiesHalfWay | Behaviour::Dead => {
                Some(number.to_string())
            }
        }
    }
}

/// A running cluster with its instances.
struct Fixture {
    user: User,
    instances: Instances,
    dev: Dev,
    ready: Value,
}

impl Fixture {
    fn start() -> Self {
        Self::with_config("")
    }

    /// Appends these lines to every configuration. `{service}` is the URL of that replica's
    /// instance.
    fn with_config(lines: &str) -> Self {
        let (user, instances) = (User::new(), Instances::start());
        let base = free_ports().to_string();
        let plan = ["--dir", "cluster", "--port", &base, "--service", &instances.service];
        user.run(&[&["init", "--name", "dev.localhost"], &plan[..]].concat()).exits(0);
        for i in 0..4 {
            let path = user.home.path().join(format!("cluster/r{i}/quorate.toml"));
            let service = instances.service.replace("{i}", &i.to_string());
            let text = fs::read_to_string(&path).unwrap() + &lines.replace("{service}", &service);
            fs::write(path, text).unwrap();
        }
        let dev = Dev::start(&user, &["--dir", "cluster"]);
        let ready = dev.event("ready");
        Self { user, instances, dev, ready }
    }

    fn curl(&self, i: usize, path: &str) -> Run {
        let url = format!("{}{path}", gateway(&self.ready, i));
        self.user.run(&["curl", "-X", "POST", &url])
    }

    /// Sends a POST through a gateway, and asserts that the response is verified.
    #[track_caller]
    fn post(&self, i: usize, path: &str) -> String {
        let run = self.curl(i, path).exits(0);
        assert!(run.stderr.contains("verified: "), "{run:?}");
        run.stdout
    }

    fn status(&self, i: usize) -> Value {
        let operations = self.ready["operations"][i].as_str().unwrap();
        self.user.run(&["--output", "json", "status", operations]).exits(0).json()
    }

    /// Returns the evidence that replica `observer` has about the instance of replica `subject`.
    fn evidence(&self, observer: usize, subject: u64) -> Option<String> {
        let status = self.status(observer);
        let divergent = status["divergent"].as_array().unwrap();
        let entry = divergent.iter().find(|entry| entry["id"] == subject)?;
        Some(entry["evidence"]["copy"].as_str().unwrap().to_owned())
    }

    fn instance_status(&self, i: usize) -> String {
        self.status(i)["copy"]["standing"].as_str().unwrap().to_owned()
    }
}

#[test]
fn an_unchanged_program_gets_proofs_and_a_byzantine_instance_is_named_within_a_slot() {
    let fixture = Fixture::start();
    for (number, i) in (1..=8).zip([0, 1, 2, 3].into_iter().cycle()) {
        assert_eq!(fixture.post(i, "/count"), number.to_string());
    }
    for i in 0..4 {
        wait_for("every instance to execute all requests", || {
            fixture.instances.executed(i).len() == 8
        });
        assert_eq!(fixture.instance_status(i), "in-step");
        assert_eq!(fixture.status(i)["divergent"].as_array().unwrap().len(), 0);
    }

    // Its wrong response is never certified, whichever gateway the client uses.
    fixture.instances.set(3, Behaviour::RespondsWith("wrong"));
    assert_eq!(fixture.post(0, "/count"), "9");
    assert_eq!(fixture.evidence(0, 3).as_deref(), Some("differs"), "{}", fixture.status(0));
    for (number, i) in (10..=13).zip(0..4) {
        assert_eq!(fixture.post(i, "/count"), number.to_string());
    }
    wait_for("the Byzantine instance to be fenced", || fixture.instance_status(3) == "fenced");
    let executed_before = fixture.instances.executed(3).len();
    assert_eq!(fixture.post(3, "/count"), "14");
    assert_eq!(
        fixture.instances.executed(3).len(),
        executed_before,
        "a fenced instance must get no requests"
    );
    // The status keeps the first cause. The instance's later silence is only a consequence.
    assert_eq!(fixture.status(3)["copy"]["code"], "copy-differs");
    assert_eq!(fixture.evidence(0, 3).as_deref(), Some("differs"));
    let text = fixture.user.run(&["status", &gateway(&fixture.ready, 3)]).exits(0).stdout;
    assert!(text.contains(", fenced\n"), "{text}");
}

#[test]
fn a_dead_hanging_or_dying_instance_does_not_stop_the_cluster() {
    for behaviour in [Behaviour::Dead, Behaviour::Hangs, Behaviour::DiesHalfWay] {
        let fixture = Fixture::start();
        assert_eq!(fixture.post(0, "/count"), "1");
        fixture.instances.set(1, behaviour);
        for (number, i) in (2..=6).zip([0, 1, 2, 3].into_iter().cycle()) {
            assert_eq!(fixture.post(i, "/count"), number.to_string(), "{behaviour:?}");
        }
        wait_for("the instance to be fenced", || fixture.instance_status(1) == "fenced");
        assert_eq!(fixture.post(0, "/count"), "7", "{behaviour:?}");
        wait_for(&format!("the instance to be named: {behaviour:?}"), || {
            fixture.evidence(0, 1).as_deref() == Some("silent")
        });
    }
}

#[test]
fn instances_that_disagree_cause_a_proven_502_and_the_chain_continues() {
    let fixture = Fixture::start();
    assert_eq!(fixture.post(0, "/count"), "1");
    let texts = ["a", "b", "c", "d"];
    (0..4).for_each(|i| fixture.instances.set(i, Behaviour::RespondsWith(texts[i])));
    let run = fixture.curl(0, "/count");
    assert!(run.stdout.contains("\"code\":\"copies-disagree\""), "{run:?}");
    assert!(run.stderr.contains("verified: "), "{run:?}");
    // They did execute the request, so they are still in step.
    (0..4).for_each(|i| fixture.instances.set(i, Behaviour::Correct));
    assert_eq!(fixture.post(1, "/count"), "3");
    // One pair's response is agreed on, so the other pair no longer has the service's state.
    (0..4).for_each(|i| fixture.instances.set(i, Behaviour::RespondsWith(texts[i / 2])));
    let agreed = fixture.post(2, "/count");
    assert!(["a", "b"].contains(&&*agreed), "{agreed}");
    let others = if agreed == "a" { 2..4 } else { 0..2 };
    for i in others {
        wait_for("the other pair to be fenced", || fixture.instance_status(i) == "fenced");
    }
}

#[test]
fn replay_restores_the_instance_of_a_restarted_replica_and_a_byzantine_instance() {
    let fixture =
        Fixture::with_config("[copy]\nrestore = \"replay\"\nreset_url = \"{service}/reset\"\n");
    for number in 1..=5 {
        assert_eq!(fixture.post(0, "/count"), number.to_string());
    }
    let process = fixture.ready["replicas"][2]["pid"].as_u64().unwrap();
    kill_process(pid(process), Signal::KILL).unwrap();
    assert_eq!(fixture.dev.event("died")["id"], 2);
    assert_eq!(fixture.post(0, "/count"), "6");
    assert_eq!(fixture.dev.event("restarted")["id"], 2);
    wait_for("the restarted replica's instance to be in step", || {
        let run = fixture.user.run(&[
            "--output",
            "json",
            "status",
            fixture.ready["operations"][2].as_str().unwrap(),
        ]);
        run.exit == 0 && {
            let status = run.json();
            status["ready"] == true && status["copy"]["standing"] == "in-step"
        }
    });
    assert_eq!(*fixture.instances.all[2].resets.lock().unwrap(), 1);
    assert_eq!(fixture.post(2, "/count"), "7");
    wait_for("the instance to catch up", || {
        fixture.instances.executed(2) == fixture.instances.executed(0)
    });

    fixture.instances.set(1, Behaviour::RespondsWith("wrong"));
    assert_eq!(fixture.post(0, "/count"), "8");
    assert_eq!(fixture.evidence(0, 1).as_deref(), Some("differs"));
    fixture.instances.set(1, Behaviour::Correct);
    let resets = || *fixture.instances.all[1].resets.lock().unwrap();
    // Each replay that began before the instance was correct again has had a reset of its own.
    let earlier = resets();
    wait_for("the Byzantine instance to be reset", || resets() >= 1);
    wait_for("it to be in step", || fixture.instance_status(1) == "in-step");
    assert!(resets() <= earlier + 1);
    assert_eq!(fixture.post(1, "/count"), "9");
    wait_for("it to agree again", || fixture.evidence(0, 1).is_none());
    assert_eq!(fixture.instances.executed(1), fixture.instances.executed(0));

    // A client cannot reset an instance.
    fixture.curl(0, "/RESET/").fails(1, "copy-own-path");
    assert_eq!(*fixture.instances.all[0].resets.lock().unwrap(), 0);
}

#[test]
fn an_instance_that_lost_its_state_gets_its_saved_state_and_the_later_requests() {
    let fixture = Fixture::with_config(
        "[copy]\nrestore = \"snapshot\"\nsnapshot_entries = 3\nreset_url = \"{service}/reset\"\n\
         save_url = \"{service}/state\"\nload_url = \"{service}/state\"\n",
    );
    for number in 1..=8 {
        assert_eq!(fixture.post(number % 4, "/count"), number.to_string());
    }
    let saved = fixture.user.home.path().join("cluster/r2/data/copy/snapshot");
    wait_for("its state to be saved", || saved.exists());
    kill_process(pid(fixture.ready["replicas"][2]["pid"].as_u64().unwrap()), Signal::KILL).unwrap();
    assert_eq!(fixture.dev.event("died")["id"], 2);
    fixture.instances.all[2].executed.lock().unwrap().clear();
    assert_eq!(fixture.post(0, "/count"), "9");
    assert_eq!(fixture.dev.event("restarted")["id"], 2);
    wait_for("the instance to have everything", || {
        fixture.instances.executed(2) == fixture.instances.executed(0)
    });
    let instance = &fixture.instances.all[2];
    assert_eq!((*instance.loads.lock().unwrap(), *instance.resets.lock().unwrap()), (1, 0));
    assert_eq!(fixture.post(1, "/count"), "10");
    wait_for("it to be in step", || {
        let operations = fixture.ready["operations"][2].as_str().unwrap();
        let run = fixture.user.run(&["--output", "json", "status", operations]);
        run.exit == 0 && run.json()["copy"]["standing"] == "in-step"
    });
    // A client can neither read nor load a state.
    let url = format!("{}/state", gateway(&fixture.ready, 0));
    fixture.user.run(&["curl", &url]).fails(1, "copy-own-path");
    fixture.user.run(&["curl", "-X", "PUT", &url]).fails(1, "copy-own-path");
}

#[test]
fn each_replica_needs_its_own_instance() {
    let user = User::new();
    let entry = "http://127.0.0.1:9000";
    user.run(&["init", "--dir", "a", "--service", entry]).fails(2, "init-one-copy");
    user.run(&["dev", "--dir", "b", "--service", entry]).fails(2, "init-one-copy");
    user.run(&["explain", "init-one-copy"]).exits(0);
}
