//! The mechanisms that edit the runtimes of Java and Go, and Python's module under the tracer.

use crate::{
    image::TestImage,
    site::Site,
    traced::{SOURCES, rules_with, run},
};
use quorate_sandbox::Notice;
use quorate_testing::skip;
use quorate_version::{Mechanism, Profile};
use std::{collections::BTreeSet, fs, process::Command};

/// Runs a compiler. Returns false if it is not installed.
pub(crate) fn build(compiler: &mut Command) -> bool {
    let status = compiler.status();
    if status.is_err() {
        skip(format!("{} is missing", compiler.get_program().display()));
    }
    status.inspect(|it| assert!(it.success(), "{compiler:?}")).is_ok()
}

/// Checks that an argument changes the output only without the mechanism, and that no line repeats.
fn check_draws(site: &Site, runtime: Mechanism, line: &str) -> Option<Vec<String>> {
    let plain = rules_with(&[Mechanism::Trace])?;
    let edited = rules_with(&[Mechanism::Trace, runtime])?;
    let both = |rules| ["0", "003"].map(|it| run(site, rules, &format!("{line} {it}")));
    let [one, other] = both(&plain);
    assert_ne!(one, other);
    let [one, other] = both(&edited);
    assert_eq!(one, other);
    assert_eq!(BTreeSet::from_iter(&one).len(), one.len(), "{one:?}");
    Some(one)
}

pub(crate) fn javas_generators_and_sets_agree_and_repeat_nothing() {
    let site = Site::with_common_secret();
    if build(
        Command::new("javac").arg("-d").arg(site.path("shop")).arg(format!("{SOURCES}/Draws.java")),
    ) && let Some(lines) = check_draws(&site, Mechanism::Java, "java -Xverify:all -cp . Draws")
    {
        assert!(lines.len() > 20, "{lines:?}");
    }
}

pub(crate) fn gos_generators_maps_and_times_agree_or_the_operator_is_told_long() {
    let version = Command::new("go")
        .args(["env", "GOVERSION"])
        .output()
        .map(|it| it.stdout)
        .unwrap_or_default();
    if !(22..=27).any(|minor| version.starts_with(format!("go1.{minor}").as_bytes())) {
        return skip("Go 1.22 to 1.27 is missing");
    }
    let site = Site::with_common_secret();
    let binary = site.path("shop/draws");
    for flags in [&[][..], &["-ldflags=-s -w", "-buildmode=pie"]] {
        build(
            Command::new("go")
                .arg("build")
                .args(flags)
                .arg("-o")
                .arg(&binary)
                .arg(format!("{SOURCES}/draws.go")),
        );
        let Some(lines) = check_draws(&site, Mechanism::Go, "./draws") else { return };
        assert_eq!(lines[15..], ["has-monotonic false"]);
    }
    assert_eq!(site.plan().notices.all(), [].into());
    let rules = rules_with(&[Mechanism::Trace, Mechanism::Go]).unwrap();
    let cheap = run(&site, &rules, "sh -c './draws cheap; ./draws cheap'");
    assert!(BTreeSet::from_iter(&cheap).len() > 195, "{cheap:?}");
    // Other commands may start in any order, and must not change the hash key.
    assert_eq!(run(&site, &rules, "env ./draws 0"), run(&site, &rules, "./draws 0"));

    let mut bytes = fs::read(&binary).unwrap();
    let build_info = bytes.windows(14).position(|it| it == b"\xff Go buildinf:").unwrap();
    bytes[build_info + 33..][..6].copy_from_slice(b"go1.99");
    fs::write(&binary, bytes).unwrap();
    let lines = run(&site, &rules, "./draws 0");
    assert_eq!(lines[15..], ["has-monotonic true"]);
    assert_eq!(site.plan().notices.all(), [Notice::GoUnedited].into());
}

pub(crate) fn pythons_sqlite_gets_its_time_from_the_tracer_from_edition_3_on() {
    const SCRIPT: &str = "import sqlite3
database = sqlite3.connect(':memory:')
print(*database.execute(\"select strftime('%s', 'now'), random(), randomblob(4)\").fetchone())
own = database.execute('select name from pragma_function_list where not builtin').fetchall()
print(('strftime',) in own, ('random',) in own)";
    let Some(rules) = rules_with(&Mechanism::DEFAULT) else { return };
    let site = Site::with_common_secret();
    let output = |edition| {
        let site = site.sibling_replica();
        fs::write(site.path("shop/dates.py"), SCRIPT).unwrap();
        run(&site, &Profile { edition, ..rules.clone() }, "python3 dates.py")
    };
    let [old, new] = [2, 3].map(output);
    assert!(new[0].starts_with("1763658123 "), "{new:?}");
    assert_eq!([&*new[0], &new[1], &old[1]], [&old[0], "False True", "True True"]);
}

pub(crate) fn openssl_makes_equal_keys_that_never_repeat_from_edition_4_on() {
    let Some(rules) = rules_with(&Mechanism::DEFAULT) else { return };
    if Command::new("openssl").arg("version").output().is_err() {
        return skip("it needs the program openssl");
    }
    let first = Site::with_common_secret();
    let line =
        "sh -c 'openssl rand -hex 16; openssl rand -hex 16; openssl genpkey -algorithm ed25519'";
    let outputs = |rules: &Profile| [(); 2].map(|()| run(&first.sibling_replica(), rules, line));
    let [one, other] = outputs(&rules);
    assert_eq!(one, other);
    assert_ne!(one[0], one[1]);
    assert_ne!(one, run(&Site::with_common_secret(), &rules, line), "another secret");
    let [one, other] = outputs(&Profile { edition: 3, ..rules });
    assert_ne!(one, other);
}

pub(crate) fn openssl_agrees_in_an_image_that_overwrites_its_preloads_from_edition_5_on() {
    let script = "export LD_PRELOAD= OPENSSL_CONF=/dev/null; openssl rand -hex 16";
    let Some(mut image) = TestImage::new(script, &[]) else { return };
    if Command::new("openssl").arg("version").output().is_err() {
        return skip("it needs the program openssl");
    }
    image.shell(
        r"cp $(which openssl) root/bin
        cp -L --parents $(ldd root/bin/openssl | grep -o '/[^ ]*\.so[^ ]*') root",
    );
    let outputs = |image: &TestImage| [(); 2].map(|()| image.run());
    for setup in ["true", "touch root/etc/ld.so.preload"] {
        image.shell(setup);
        let [one, other] = outputs(&image);
        assert!(one == other && !one.contains("preload"), "{one} {other}");
    }
    image.rules.edition = 4;
    let [one, other] = outputs(&image);
    assert_ne!(one, other);
}
