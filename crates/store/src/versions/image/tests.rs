use super::*;
use crate::{files, versions::tests::store_with};
use proptest::{collection::vec, prelude::*, test_runner::RngSeed};
use quorate_image::{Image, fixtures::Built};
use quorate_version::{ImageRules, Mechanism, ProfileChange, quote_for_shell, roots::Layout};
use serde_json::{Value, json};
use std::{fs, os::unix::fs::MetadataExt as _};
use tar::EntryType::{Regular, Symlink};

fn built(process: Value) -> Built {
    let layer = [
        (Regular, "srv/shop/data/rows", "first"),
        (Regular, "srv/shop/logo", "logo"),
        (Symlink, "data", "/srv/shop/data"),
        (Symlink, "kernel", "/proc"),
        (Regular, "etc/passwd", "root:x:0:0::/root:/bin/sh\napp:x:472:472::/home/app:/bin/sh"),
    ];
    Built::new(process, &[&layer])
}

fn asked(image: &Image, port: Option<u16>, volumes: &[&str]) -> Result<ImageRules, String> {
    image.asked_rules(port, &Vec::from_iter(volumes.iter().map(|&path| path.into())))
}

fn preamble(image: &Image, rules: ImageRules) -> Profile {
    let root = Some(image.archive.id.hash().to_string());
    Profile { root, image: Some(rules), ..Profile::NEWEST }
        .with(Mechanism::DEFAULT.into(), Vec::new())
}

#[test]
fn a_start_follows_the_configuration() {
    let built = built(json!({
        "Entrypoint": ["/start"], "Cmd": ["serve", "{port}"], "Env": ["A=b=c"], "User": "472:0",
        "WorkingDir": "srv", "StopSignal": "quit", "ExposedPorts": { "80/tcp": {}, "53/udp": {} },
        "Volumes": { "data/": {}, "/dev/shm": {} },
    }));
    let image = built.image();
    let store = store_with(&built, &[Layout::Container]);
    assert_eq!(image.line(Some("a 'b c'")).unwrap(), r#"["/start","a","b c"]"#);
    let rules = preamble(&image, asked(&image, None, &["/Logs//"]).unwrap());
    assert_eq!(Profile::of_names(&rules.names()).as_ref(), Ok(&rules));
    let start =
        ImageStart::of_program(&store, &rules, &image.line(None).unwrap(), None).unwrap().unwrap();
    assert_eq!(start.command.words, ["/start", "serve", "{port}"]);
    assert_eq!((start.port, start.command.stop_signal), (Some(80), libc::SIGQUIT));
    assert_eq!(json!(start.variables), json!({ "A": "b=c", "HOME": "/home/app" }));
    let volumes = [["Logs", "Logs"], ["data", "srv/shop/data"]]
        .map(|[name, target]| json!({ "name": name, "target": target }));
    let folders = json!({
        "working": "/srv", "volumes": volumes,
        "holds_further": false, "hosts": [], "host_name": null, "account": null, "mounts": [],
        "keeps_libraries": rules.edition >= 5, "is_used": false, "is_read_only": false,
        "shared_bytes": null,
    });
    assert_eq!(json!(start.folders), folders);
}

#[test]
fn what_docker_runs_is_accepted() {
    let volumes = json!({ "/data": {}, "/srv/shop": {}, "/etc/passwd": {} });
    let image = built(json!({ "Entrypoint": [""], "Cmd": ["serve"], "Volumes": volumes })).image();
    assert_eq!(image.line(None).unwrap(), r#"["serve"]"#);
    let rules = asked(&image, Some(80), &[]).unwrap();
    assert_eq!(rules.volumes, ["/srv/shop".to_owned()].into());
    assert_eq!(image.check(&rules), Ok(()));
    let named = ["/data:rw", "/app.db", "/new", "/srv/shop"].map(str::to_owned);
    let doubts = image.doubts(&named);
    let causes =
        ["leads into \"/srv/shop\"", "is no folder", "without options", "cannot be a file"];
    assert_eq!(doubts.len(), causes.len(), "{doubts:?}");
    assert!(doubts.iter().zip(causes).all(|(doubt, cause)| doubt.contains(cause)), "{doubts:?}");
    for (name, number) in [("SIGRTMIN+3", 37), ("rtmax-1", 63), ("RTMIN", 34), ("37", 37)] {
        assert_eq!(built(json!({ "StopSignal": name })).image().config.stop_signal(), Ok(number));
    }
}

#[test]
fn the_user_option_is_inherited_and_1000_keeps_the_user_of_edition_3() {
    let built = built(json!({ "Cmd": ["serve"], "User": "app" }));
    let image = built.image();
    let store = store_with(&built, &[Layout::Old]);
    let deploy = |user: Option<&str>, edition, decided: &[Digest]| {
        let asked = asked(&image, Some(80), &["none"]).unwrap();
        let rules = preamble(&image, ImageRules { user: user.map(str::to_owned), ..asked });
        assert_eq!(Profile::of_names(&rules.names()).as_ref(), Ok(&rules));
        let command = Profile { edition, ..rules }.join(&image.line(None).unwrap());
        let added = store.add_deployed(&command, None, decided);
        added.map(|(version, _is_new)| version).map_err(|error| error.to_string())
    };
    let seen = |version: Digest| {
        let (id, account_home) = store.account_of(&version).unwrap();
        let command = store.rules_of(&version).unwrap().join(r#"["a"]"#);
        let home = store
            .prepare_inputs(&quorate_version::Version::parse(command.clone()).unwrap())
            .unwrap()
            .variables
            .remove("HOME")
            .unwrap();
        format!("{id} {} {home}", account_home.display())
    };
    let older = deploy(None, 3, &[]).unwrap();
    assert_eq!(seen(older), "1000 /quorate/home /home/app");
    assert_eq!(seen(deploy(Some("1000"), 4, &[older]).unwrap()), seen(older));
    let root = deploy(Some("root"), 4, &[]).unwrap();
    assert_eq!(seen(deploy(None, 4, &[root]).unwrap()), "0 /root /root");
    assert_eq!(seen(deploy(Some("none"), 4, &[root]).unwrap()), "472 /home/app /home/app");
    for (user, edition, cause) in
        [("App", 4, "no user"), ("a:b:c", 4, "--user takes"), ("app", 3, "needs edition 4")]
    {
        assert!(deploy(Some(user), edition, &[]).unwrap_err().contains(cause), "{cause}");
    }
}

#[test]
fn options_that_do_not_fit_are_refused_with_the_remedy() {
    let image = built(Value::Null).image();
    let check = |image: &Image, port, volumes: &[&str]| {
        let rules = asked(image, port, volumes)?.inheriting(None)?;
        image.check(&rules).map_err(|error| error.to_string())
    };
    let many = Vec::from_iter((0..33).map(|number| format!("/{number}")));
    let cases: [(&[&str], &str); 11] = [
        (&[], "--volume none"),
        (&["data"], "inside the image"),
        (&["/srv/shop:/data"], "inside the image"),
        (&["/"], "cannot be /"),
        (&["/quorate/lock"], "cannot be /"),
        (&["/srv/../.."], "plain path"),
        (&["/kernel/sys"], "is a link"),
        (&["/srv/shop/logo"], "name its folder"),
        (&["/data", "/srv"], "overlap"),
        (&["/data", "/srv/shop/data/a"], "overlap"),
        (&Vec::from_iter(many.iter().map(String::as_str)), "at most 32"),
    ];
    for (volumes, cause) in cases {
        let reason = check(&image, Some(80), volumes).unwrap_err();
        assert!(reason.contains(cause), "{volumes:?}: {reason}");
    }
    assert_eq!(check(&image, Some(80), &["None"]), Ok(()));
    assert!(check(&image, None, &["none"]).unwrap_err().contains("exposes no port"));
    let other = json!({ "ExposedPorts": { "80": {}, "443/tcp": {} }, "StopSignal": "RTMIN+31" });
    let other = built(other).image();
    assert!(check(&other, None, &["none"]).unwrap_err().contains("[80, 443]"));
    assert!(check(&other, Some(80), &["none"]).unwrap_err().contains("stop signal"));
    for (run, cause) in [(None, "no command"), (Some("a && b"), "sh -c"), (Some("'a"), "quote")] {
        assert!(image.line(run).unwrap_err().to_string().contains(cause), "{cause}");
    }
    let untraced = Profile { mechanisms: [].into(), ..preamble(&image, ImageRules::default()) };
    assert!(untraced.check().unwrap_err().contains("--image needs"));
}

#[test]
fn a_deployment_inherits_volumes_and_the_port_and_a_late_member_finds_them() {
    let late = built(json!({ "Cmd": ["serve"] }));
    let built = built(json!({ "Cmd": ["serve"] }));
    let image = built.image();
    let store = store_with(&built, &[Layout::Container]);
    let late = store_with(&late, &[Layout::Old]);
    let deploy = |store: &ProgramVersions, port, volumes: &[&str], decided: &[Digest]| {
        let rules = preamble(&image, asked(&image, port, volumes).unwrap());
        store.add_deployed(&rules.join(&image.line(None).unwrap()), None, decided).map(|new| new.0)
    };
    let rules_of = |version| json!(store.rules_of(&version).unwrap().image);
    assert_eq!(deploy(&store, Some(80), &[], &[]).unwrap_err().code(), "program-options");
    let first = deploy(&store, Some(80), &["/a"], &[]).unwrap();
    let second = deploy(&store, None, &["/b"], &[first]).unwrap();
    assert_eq!(rules_of(second), json!({ "port": 80, "volumes": ["/a", "/b"] }));
    assert_eq!(deploy(&store, None, &["none"], &[second]), Ok(second));
    deploy(&late, Some(80), &["/a"], &[]).unwrap();
    assert_eq!(deploy(&late, None, &["/b"], &[second]), Ok(second));

    let linked = tempfile::tempdir().unwrap();
    fs::create_dir(linked.path().join(".git")).unwrap();
    let command = preamble(&image, ImageRules::default()).join(r#"["a"]"#);
    let refusal = store.add_deployed(&command, Some(linked.path()), &[second]).unwrap_err();
    assert!(refusal.to_string().contains("\".git\""), "{refusal}");
    let refusal = store.add_deployed("run", None, &[second]).unwrap_err();
    assert!(refusal.to_string().contains("pass --image again"), "{refusal}");
    let ended =
        Profile { root: Some(ProfileChange::NONE.into()), ..Profile::default() }.join("run");
    assert_eq!(rules_of(store.add_deployed(&ended, None, &[second]).unwrap().0), Value::Null);
}

#[test]
fn a_volume_is_filled_once_and_never_through_a_link() {
    check_filling(3);
    check_filling(4);
}

fn check_filling(edition: u8) {
    let built = built(Value::Null);
    let home = tempfile::tempdir().unwrap();
    let image = built.image();
    let home = home.path();
    let store = store_with(&built, &[Layout::Container, Layout::Old]);
    let fill = |volumes: &[&str], is_deployed| {
        let rules =
            Profile { edition, ..preamble(&image, asked(&image, Some(80), volumes).unwrap()) };
        ImageStart::of_program(&store, &rules, r#"["a"]"#, None)?.unwrap().fill_volumes(
            home,
            None,
            is_deployed,
            None,
        )
    };
    let path = |name: &str| quorate_version::layout::work(home).join(name);
    files::recreate(home, None, None).unwrap();
    fill(&["/srv/shop/data"], false).unwrap();
    assert_eq!(path("srv/shop/data/rows").metadata().unwrap().mtime(), 1_700_000_000);
    fs::remove_file(path("srv/shop/data/rows")).unwrap();
    fill(&["/srv/shop/data", "/srv"], true).unwrap();
    assert!(path("srv/shop/logo").exists() && !path("srv/shop/data/rows").exists());
    fs::remove_file(path("srv/shop/logo")).unwrap();
    fill(&["/srv/shop/data", "/srv"], false).unwrap();
    assert!(!path("srv/shop/logo").exists(), "a checkpoint revives no file");
    fs::remove_dir(path("srv/shop/data")).unwrap();
    fill(&["/srv/shop/data", "/srv"], false).unwrap();
    assert!(path("srv/shop/data").is_dir());
    assert_eq!(path("srv/shop/data/rows").exists(), edition == 3, "a deleted inner volume");
    fill(&["/srv/shop/data", "/srv"], true).unwrap();
    assert_eq!(path("srv/shop/logo").exists(), edition == 3, "after a deployment");
    assert_eq!(path(FILLED_FILE).exists(), edition == 4);

    let keys = tempfile::tempdir().unwrap();
    let _ = fs::remove_file(path(FILLED_FILE));
    std::os::unix::fs::symlink(keys.path().join("key"), path(FILLED_FILE)).unwrap();
    fill(&["/srv"], false).unwrap();
    fs::remove_dir_all(path("srv")).unwrap();
    std::os::unix::fs::symlink(keys.path(), path("srv")).unwrap();
    for volume in ["/srv", "/srv/shop"] {
        assert!(fill(&[volume], true).unwrap_err().to_string().contains("has a link"));
    }
    assert_eq!(keys.path().read_dir().unwrap().count(), 0);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(7), ..Default::default() })]

    #[test]
    fn quoted_words_are_split_back(words in vec("[a '\"\\\\$;\n]{0,4}", 0..4)) {
        let single = Vec::from_iter(words.iter().map(|word| quote_for_shell(word))).join(" ");
        prop_assert_eq!(quorate_version::words::split(&single), Ok(words.clone()));
        let escape = |word: &String| word.replace('\\', r"\\").replace('"', "\\\"");
        let double = String::from_iter(words.iter().map(|word| format!("\t\"{}\"", escape(word))));
        prop_assert_eq!(quorate_version::words::split(&double), Ok(words));
    }
}
