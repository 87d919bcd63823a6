//! The small commands: `explain`, `completions`, `man`, `version`, `keygen` and `policy`.

mod gateway_policy;
mod interrupted;
mod mistyped;

use crate::binary::{User, example};
use std::os::unix::fs::PermissionsExt as _;

#[test]
fn explain_describes_an_error_code() {
    let user = User::new();
    let run = user.run(&["explain", "not-in-log"]).exits(0);
    assert!(run.stdout.starts_with("not-in-log\n\n"), "{run:?}");
    assert!(run.stdout.lines().all(|line| line.len() <= 100));
    let json = user.run(&["explain", "quorum-missing", "--output", "json"]).exits(0).json();
    assert_eq!(json["code"], "quorum-missing");
    assert_eq!(user.run(&["explain", "error[not-in-log]"]).exits(0).stdout, run.stdout);
}

#[test]
fn explain_lists_all_codes_and_suggests_a_similar_one_for_an_unknown_code() {
    let user = User::new();
    assert!(user.run(&["explain"]).exits(0).stdout.lines().count() > 100);
    let run = user.run(&["explain", "not-in-lug"]).fails(2, "code-unknown");
    assert!(run.stderr.contains("hint: `not-in-log`"), "{run:?}");
}

#[test]
fn explain_describes_a_key_a_table_and_a_metric() {
    let user = User::new();
    let run = user.run(&["explain", "ordering.window"]).exits(0);
    assert!(run.stdout.starts_with("ordering.window (integer, default 128)\n    The "), "{run:?}");
    let key = user.run(&["explain", "genesis_ms", "--output", "json"]).exits(0).json();
    assert_eq!(key["key"], "genesis_ms");
    assert_eq!(key["required"], true);
    let run = user.run(&["explain", "[listen]"]).exits(0);
    assert!(run.stdout.contains("\nlisten.gateway (IP:PORT, required)\n"), "{run:?}");
    let metric = user.run(&["explain", "quorate_ready", "--output", "json"]).exits(0).json();
    assert_eq!(metric["type"], "gauge");
    assert_eq!(metric["process"], "replica");
}

#[test]
fn explain_lists_all_keys_or_all_metrics() {
    let user = User::new();
    for (flag, entry) in [
        ("--keys", "\ncopy.run (string, no default)\n"),
        ("--metrics", "\nquorate_layer2_leading (gauge of a sequencer)\n"),
    ] {
        let list = user.run(&["explain", flag]).exits(0).stdout;
        assert!(list.contains(entry), "{list}");
        assert!(list.lines().filter(|line| !line.starts_with(' ')).count() > 80, "{list}");
        assert!(list.lines().all(|line| line.len() <= 100), "{list}");
        user.run(&["explain", flag, "not-in-log"]).exits(2);
    }
}

#[test]
fn completions_are_written_for_every_shell() {
    let user = User::new();
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let run = user.run(&["completions", shell]).exits(0);
        assert!(run.stdout.contains("max-age"), "{shell}");
    }
    user.run(&["completions", "sh"]).exits(2);
}

#[test]
fn every_command_has_a_manual_page_with_its_options() {
    let user = User::new();
    let page = user.run(&["man"]).exits(0).stdout;
    assert!(page.contains(".TH quorate 1 "), "{page}");
    let run = user.run(&["man", "--dir", "man1"]).exits(0);
    let page = |name: &str| std::fs::read_to_string(user.path(&format!("man1/{name}"))).unwrap();
    let curl = page("quorate-curl.1");
    for word in [".TH quorate-curl 1", "\\-\\-max\\-age", "Examples:", "\\-\\-output"] {
        assert!(curl.contains(word), "{word}: {curl}");
    }
    assert!(page("quorate-fault-set.1").contains("corrupt\\-responses"));
    let pages = std::fs::read_dir(user.path("man1")).unwrap().count();
    assert!(pages > 25, "{pages}");
    assert_eq!(run.stdout, format!("{pages} pages in man1\n"));
}

#[test]
fn the_version_has_a_short_and_a_verbose_form() {
    let user = User::new();
    let version = env!("CARGO_PKG_VERSION");
    assert_eq!(user.run(&["version"]).exits(0).stdout, format!("quorate {version}\n"));
    assert_eq!(user.run(&["--version"]).exits(0).stdout, format!("quorate {version}\n"));
    let json = user.run(&["version", "--verbose", "--output", "json"]).exits(0).json();
    assert_eq!(json["version"], version);
    assert_eq!(json["engines"][0], "pbft");
    // A debug build has no commit, and prints the reason instead.
    assert!(json["commit"].as_str().unwrap().len() > 20, "{json}");
}

#[test]
fn a_new_key_is_private_to_its_owner_and_never_overwritten() {
    let user = User::new();
    let run = user.run(&["keygen", "me.key"]).exits(0);
    assert!(run.stdout.starts_with("me.key: a client key, public "), "{run:?}");
    let path = user.home.path().join("me.key");
    let mode = std::fs::metadata(&path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode, 0o600);
    let before = std::fs::read(&path).unwrap();
    user.run(&["keygen", "me.key"]).fails(2, "key-exists");
    assert_eq!(std::fs::read(&path).unwrap(), before);
}

#[test]
fn keygen_creates_a_replicas_keys_in_a_new_directory() {
    let user = User::new();
    let run = user.run(&["keygen", "--replica", "keys"]).exits(0);
    assert_eq!(run.stdout.lines().count(), 4);
    for name in ["vote", "cosign", "log", "tls"] {
        assert!(run.stdout.contains(&format!("{name} ")), "{run:?}");
        let file = user.home.path().join(format!("keys/{name}.key"));
        assert_eq!(std::fs::metadata(file).unwrap().permissions().mode() & 0o777, 0o600);
    }
    user.run(&["keygen", "--replica", "keys"]).fails(2, "key-exists");
}

#[test]
fn a_policy_is_shown_as_a_summary_raw_and_as_json() {
    let user = User::new();
    let policy = example("policy.txt");
    let run = user.run(&["policy", "show", "--policy", &policy]).exits(0);
    assert!(run.stdout.contains("origin:      shop.example/quorate/5f2c9a17d0e84b63/bft\n"));
    assert!(run.stdout.ends_with("quorum replicas\n"), "{run:?}");
    let raw = user.run(&["policy", "show", "--raw", "--policy", &policy]).exits(0);
    assert_eq!(raw.stdout, std::fs::read_to_string(&policy).unwrap());
    let json =
        user.run(&["policy", "show", "--output", "json", "--policy", &policy]).exits(0).json();
    assert_eq!(json["fault_model"], "bft");
    assert_eq!(json["replicas"][3]["name"], "org-d.example/r3");
    assert_eq!(json["source"], "file");
}

#[test]
fn a_policy_is_pinned_and_forgotten_by_hand() {
    let user = User::new();
    let url = "http://shop.example:7400/";
    user.run(&["policy", "pin", &example("policy.txt"), url]).exits(0);
    let json = user.run(&["policy", "show", "--output", "json", url]).exits(0).json();
    assert_eq!(json["source"], "pinned");
    let file = user.home.path().join(".config/quorate/pins/shop.example:7400.policy");
    assert!(file.exists());
    user.run(&["policy", "forget", url]).exits(0);
    assert!(!file.exists());
    let run = user.run(&["policy", "forget", url]).exits(0);
    assert_eq!(run.stdout, "nothing was pinned\n");
}

#[test]
fn every_command_has_help_with_an_example() {
    let user = User::new();
    let help = user.run(&["--help"]).exits(0).stdout;
    let commands = help.split("Commands:").nth(1).unwrap().split("\n\n").next().unwrap();
    let names: Vec<&str> = commands
        .lines()
        .filter_map(|line| line.strip_prefix("  ")?.split_whitespace().next())
        .collect();
    assert!(names.len() >= 10, "{names:?}");
    for name in names.into_iter().filter(|name| *name != "help") {
        let help = user.run(&[name, "--help"]).exits(0).stdout;
        if help.contains("Commands:") {
            continue; // its subcommands have them
        }
        assert!(help.contains("Examples:\n"), "{name} has no examples");
    }
    let actions = [
        ["policy", "show"],
        ["fault", "set"],
        ["fault", "clear"],
        ["sim", "run"],
        ["sim", "swarm"],
    ];
    for [command, action] in actions {
        let help = user.run(&[command, action, "--help"]).exits(0).stdout;
        assert!(help.contains("Examples:\n"), "{command} {action} has no examples");
    }
}

#[test]
fn an_error_in_json_is_one_object_on_standard_error() {
    let user = User::new();
    let run = user.run(&["curl", "--output", "json", "ftp://h/"]).exits(2);
    let error: serde_json::Value = serde_json::from_str(&run.stderr).unwrap();
    assert_eq!(error["error"]["code"], "url-scheme");
    assert_eq!(run.stdout, "");
}

#[test]
fn a_retry_gets_the_first_response_with_a_quoted_or_bare_key() {
    let (user, port) = (User::new(), crate::running::free_ports());
    let mut dev = crate::running::Dev::start(&user, &["--layer2", "--port", &port.to_string()]);
    dev.event("ready");
    // A sequencer executes the request, and a replica queues it for the sequencer.
    for (port, status) in [(port + 4, 201), (port, 202)] {
        let url = format!("http://127.0.0.1:{port}/kv/{port}");
        let bare = format!("8e03978e-40d5-43e8-bc93-6894a57{port:05}");
        for key in [bare.clone(), format!("\"{bare}\"")] {
            let key = format!("Idempotency-Key: {key}");
            let run = user.run(&["curl", "--output", "json", "-X", "PUT", "-H", &key, &url]);
            // A second execution would answer 204.
            assert_eq!(run.exits(0).json()["status"], status, "{key}");
        }
    }
    assert_eq!(dev.stop(), Some(0));
}

#[test]
fn an_option_of_another_mode_gets_a_warning() {
    for (line, option) in [
        ("init --dir c --service kv --checkpoint-entries 10", "--checkpoint-entries"),
        ("dev --engine unknown --service kv --agree trace", "--agree"),
        ("doctor determinism --service false{port} --pause 5", "--pause"),
        ("dev --engine unknown --max-time 5", "--max-time"),
        ("dev --session --run true --database invalid --canonical-json", "--canonical-json"),
    ] {
        let run = User::new().line(line);
        assert!(run.stderr.contains(&format!("warning: {option} has no effect")), "{run:?}");
    }
}
