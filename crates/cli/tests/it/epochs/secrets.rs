//! Whatever fails, a production gateway quotes neither the program nor a request.

use super::*;
use crate::running::json_at;

const SECRET: &str = "sk-4242";

const PUBLIC_PAGES: [&str; 6] =
    ["status", "readyz", "proposals", "policies", "exchange/1", "log/tile/entries/000.p/2"];

struct FailingCluster<'a> {
    members: Consortium<'a>,
    options: Vec<String>,
}

impl<'a> FailingCluster<'a> {
    fn start(user: &'a User) -> Self {
        let (port, control) = (free_ports(), user.path("control"));
        for folder in ["app", "control"] {
            fs::create_dir(user.path(folder)).unwrap();
        }
        user.write("app/app.py", include_str!("failing.py"));
        user.write("control/mode", "");
        let run = format!("API_KEY={SECRET} python3 app.py {{port}} {{i}} {control}/mode {SECRET}");
        let ready = format!("ready {SECRET}");
        let options = ["--files", "app", "--run", &run, "--ready-output", &ready];
        let init = format!(
            "init --dir cluster --name shop.example --port {port} --call-timeout 1000 {}",
            machine::agree()
        );
        user.run(&[&Vec::from_iter(init.split(' ')), &options[..]].concat()).exits(0);
        for folder in 0..4 {
            let text = fs::read_to_string(user.path(&config(folder))).unwrap();
            let opened = text.replace("\n[copy]\n", &format!("\n[copy]\nopen = [{control:?}]\n"));
            user.write(&config(folder), opened);
        }
        let members = Consortium::start(user, port, &[0, 1, 2, 3]);
        Self { members, options: options.map(str::to_owned).into() }
    }

    fn set_mode(&self, mode: &str) {
        self.members.user.write("control/mode", mode);
    }

    /// Sends a request with the secret. Only the program's own response may repeat that.
    fn send(&self, failure: &str) {
        let path = format!("/{failure}/{SECRET}");
        let response = send_once(&self.members.url(3), "POST", &path, &[], SECRET);
        assert!(
            response.status == 200 || !format!("{response:?}").contains(SECRET),
            "{response:?}"
        );
    }

    /// Reads all public pages, until a member's status has had this code.
    fn wait_for_code(&self, folder: u16, code: &str) {
        wait_for(code, || self.has_code(folder, code));
    }

    fn has_code(&self, folder: u16, code: &str) -> bool {
        let url = self.members.url(folder);
        let mut texts = Vec::new();
        for page in PUBLIC_PAGES {
            let response = send_once(&url, "GET", &format!("/.well-known/quorate/{page}"), &[], "");
            let text = String::from_utf8_lossy(&response.body).into_owned();
            assert!(!text.contains(SECRET), "{page}: {text}");
            texts.push(text);
        }
        let status: serde_json::Value = serde_json::from_str(&texts[0]).unwrap();
        assert_eq!(status["copy"]["url"], "program");
        status["copy"]["code"] == code
    }

    fn wait_until_in_step(&self) {
        let is_in_step = |folder| self.members.status(folder)["copy"]["standing"] == "in-step";
        wait_for("all instances", || (0..4).all(is_in_step));
    }

    fn operators_reason(&self, folder: u16) -> String {
        let url = format!("http://127.0.0.1:{}", self.members.port + 100 + folder);
        json_at(&url, "/status")["copy"]["reason"].to_string()
    }

    /// Restarts a replica, and waits only until its gateway answers.
    fn restart(&mut self, folder: u16) {
        self.members.kill(folder);
        self.members.launch(folder);
        wait_for("the gateway", || !self.members.status(folder).is_null());
    }
}

#[test]
#[ignore = "long"]
fn no_failure_shows_a_secret_on_a_public_page_or_in_a_refusal_long() {
    let user = User::new();
    let mut cluster = FailingCluster::start(&user);
    cluster.send("fine");
    for (failure, code) in [
        ("exit", "program-ended"),
        ("close", "copy-broke-off"),
        ("garbage", "copy-garbage"),
        ("hang", "copy-timed-out"),
        ("differ", "copy-differs"),
    ] {
        // The code lasts only until the next start has succeeded or timed out.
        wait_for(code, || {
            cluster.wait_until_in_step();
            cluster.set_mode("hold");
            cluster.send(failure);
            let was_shown = (0..20).any(|_| cluster.has_code(3, code));
            cluster.set_mode("");
            was_shown
        });
    }
    cluster.wait_until_in_step();
    cluster.send("fine");
    // Other starts must not time out, and a busy machine can need longer than this.
    let patient = fs::read_to_string(user.path(&config(3))).unwrap();
    user.write(&config(3), patient.replace("start_timeout_ms = 30000", "start_timeout_ms = 5000"));
    for (mode, code) in [
        ("exit", "program-ended"),
        ("deaf", "program-not-listening"),
        ("unready", "program-not-ready"),
    ] {
        cluster.set_mode(mode);
        cluster.restart(3);
        cluster.wait_for_code(3, code);
        assert!(cluster.operators_reason(3).contains(SECRET), "operators keep the reason");
    }
    user.write(&config(3), patient);
    cluster.set_mode("differ");
    cluster.restart(3);
    cluster.wait_for_code(3, "replay-differs");

    cluster.set_mode("unsaved");
    cluster.restart(3);
    cluster.wait_until_in_step();
    let first = "deploy --again --discard / --output json";
    let deploy = cluster.members.operate(0, first).exits(0).json();
    let again = format!("deploy --discard / --again {}", deploy["version"].as_str().unwrap());
    for folder in [1, 2] {
        cluster.members.operate(folder, &again).exits(0);
    }
    wait_for("the failed save", || {
        cluster.has_code(3, "");
        cluster.members.status(3).to_string().contains("program-not-saved")
    });

    cluster.set_mode("exit");
    cluster.members.kill(3);
    let options = Vec::from_iter(cluster.options.iter().map(String::as_str));
    cluster.members.new_member(4);
    cluster.members.agree("replace r3 --member cluster/r4/member.toml");
    cluster.members.join(4, &options);
    wait_for("the learner's problem", || {
        let proposals = json_at(&cluster.members.url(4), "/.well-known/quorate/proposals");
        proposals.to_string().contains("is behind: program-ended")
    });
    cluster.wait_for_code(4, "program-ended");
}
