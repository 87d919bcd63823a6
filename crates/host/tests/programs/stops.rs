//! The order of signals at a stop, and which endings count.

use crate::{
    block_on,
    image::TestImage,
    site::Site,
    traced::{compile, rules_with},
};
use quorate_host::{
    ReplayProgram,
    program::{ProgramPlan, Saving, report},
};
use quorate_sandbox::Notice;
use quorate_types::{Digest, Index, UnixMillis};
use quorate_version::{Mechanism, Profile, Readiness};
use std::{fs, io::Write as _, time::Duration};

/// Starts a program, and takes a checkpoint. Returns why its files were not kept, if they were not.
pub(crate) fn checkpoint(plan: ProgramPlan) -> Result<(), String> {
    let mut program = ReplayProgram::new(plan).unwrap();
    block_on(async {
        program.restart().await.unwrap();
        program.process().unwrap().begin_request(UnixMillis(5), Digest::ZERO).await;
        program.checkpoint(Index(9), UnixMillis(5), None).await.map_err(|problem| problem.reason)
    })
}

/// Returns the plan for a script that may use `./server`. It must print `ready`.
fn plan_of(site: &Site, rules: &Profile, script: &str) -> ProgramPlan {
    compile(site, "server");
    let readiness = Readiness { output: Some("ready".to_owned()), ..Readiness::default() };
    ProgramPlan { version: site.version(rules.join(script)), readiness, ..site.plan() }
}

pub(crate) fn has_saved(site: &Site, name: &str) -> bool {
    fs::read(site.path("data/versions/kept-9/work").join(name)).is_ok_and(|text| text == b"saved")
}

fn with_and_without_tracer() -> impl Iterator<Item = Profile> {
    [Some(Profile::NEWEST), rules_with(&Mechanism::DEFAULT)].into_iter().flatten()
}

pub(crate) fn a_server_gets_one_signal_whether_or_not_its_wrapper_forwards_it() {
    let forwarding = "./server {port} out & trap 'kill $!; wait $!; exit' TERM; echo ready; wait";
    for rules in with_and_without_tracer() {
        for script in [forwarding, "echo ready; ./server {port} out; exit 1"] {
            let site = Site::with_common_secret();
            assert_eq!(checkpoint(plan_of(&site, &rules, script)), Ok(()));
            assert!(has_saved(&site, "out"), "{script}");
        }
    }
    let Some(rules) = rules_with(&Mechanism::DEFAULT) else { return };
    let site = Site::with_common_secret();
    let leaving = "./server {port} out & trap 'kill $!; exit 0' TERM; echo ready; wait";
    assert_eq!(checkpoint(plan_of(&site, &rules, leaving)), Ok(()));
    assert!(has_saved(&site, "out"));
}

/// Only in an image does the tracer know that a wrapper holds no data.
pub(crate) fn a_wrapper_that_exits_before_its_server_is_judged_by_that() {
    for (trap, is_saved) in [
        ("kill $!; exit 1", true),
        ("kill $!; wait $!; exit 1", false),
        ("kill -9 $!; exit 1", false),
        (": >/data/own; kill $!; exit 1", false),
    ] {
        let script = format!("server 80 out & trap '{trap}' TERM; wait");
        let Some(image) = TestImage::new(&script, &["server"]) else { return };
        let result = checkpoint(image.plan());
        let outcome = [result.is_ok(), has_saved(&image.site, "data/out")];
        assert_eq!(outcome, [is_saved; 2], "{trap}: {result:?}");
    }
    let Some(rules) = rules_with(&Mechanism::DEFAULT) else { return };
    let script = "./server {port} out & trap 'kill $!; exit 1' TERM; echo ready; wait";
    assert!(checkpoint(plan_of(&Site::with_common_secret(), &rules, script)).is_err());
}

pub(crate) fn a_wrapper_that_ignores_the_stop_only_delays_it() {
    for rules in with_and_without_tracer() {
        let site = Site::with_common_secret();
        let plan = plan_of(&site, &rules, "trap : TERM; echo ready; ./server {port} out");
        let saving = Saving { timeout: Duration::from_secs(6), ..Saving::default() };
        assert_eq!(checkpoint(ProgramPlan { saving, ..plan }), Ok(()));
        assert!(has_saved(&site, "out"));
        site.wait_for(&Notice::StopNotPassedOn);
    }
}

pub(crate) fn a_save_that_its_own_supervisor_kills_is_no_checkpoint_from_edition_4_on() {
    let Some(rules) = rules_with(&Mechanism::DEFAULT) else { return };
    let script = |status| {
        format!(
            "./server {{port}} out & trap 'kill -9 $!; wait $!; exit {status}' TERM; echo ready; wait"
        )
    };
    let site = Site::with_common_secret();
    let reason = checkpoint(plan_of(&site, &rules, &script(0))).unwrap_err();
    assert!(reason.contains("\"server\" ended with signal: 9"), "{reason}");
    site.wait_for(&Notice::KilledAtStop("server".to_owned()));

    let site = Site::with_common_secret();
    let older = Profile { edition: 3, ..rules };
    let ignoring = "trap '' TERM; ./server {port} & trap 'kill -9 $!; wait $!; exit 137' TERM";
    assert_eq!(
        checkpoint(plan_of(&site, &older, &format!("{ignoring}; echo ready; wait"))),
        Ok(())
    );
    let status = report::status(site.states().versions(), None, quorate_gateway::Audience::Public);
    assert!(status.warnings.iter().any(|warning| warning.code == "program-not-saved"));
}

pub(crate) fn the_first_thread_gets_a_signal_that_a_continue_follows() {
    let Some(rules) = rules_with(&Mechanism::DEFAULT) else { return };
    let script = "./server {port} out & trap 'kill $!; kill -CONT $!; wait $!; exit $?' TERM
        echo ready; wait";
    for _attempt in 0..6 {
        let site = Site::with_common_secret();
        assert_eq!(checkpoint(plan_of(&site, &rules, script)), Ok(()));
        assert!(has_saved(&site, "out"));
    }
}

pub(crate) fn the_crash_of_a_server_ends_the_program_unless_its_version_is_named_or_older() {
    let Some(newest) = rules_with(&Mechanism::DEFAULT) else { return };
    let script = "echo ready; ./server {port}; echo noticed; : >noticed; exec sleep 600";
    for (edition, is_named, survives) in [(4, false, false), (4, true, true), (3, false, true)] {
        let site = Site::with_common_secret();
        let plan = plan_of(&site, &Profile { edition, ..newest.clone() }, script);
        let keep_killed = is_named.then(|| site.add(plan.version.text()).to_string());
        let saving = Saving { keep_killed, ..Saving::default() };
        let mut replay = ReplayProgram::new(ProgramPlan { saving, ..plan }).unwrap();
        block_on(async {
            let endpoint = replay.restart().await.unwrap();
            let program = replay.process().unwrap();
            program.begin_request(UnixMillis(5), Digest::ZERO).await;
            crate::connect(&endpoint).write_all(b"!").unwrap();
            if survives {
                crate::wait_until(|| site.path("data/program/work/noticed").exists());
                program.begin_request(UnixMillis(6), Digest::ZERO).await;
                site.wait_for(&Notice::ServerCrashed("server".to_owned()));
                return program.stop().await;
            }
            let ended = program.wait().await.to_string();
            assert!(ended.contains("the server \"server\" ended with signal: 6"), "{ended}");
            assert!(!site.path("data/program/work/noticed").exists());
        });
    }
}

pub(crate) fn a_server_may_fail_within_the_request_that_has_started_it_from_edition_5_on() {
    let Some(newest) = rules_with(&Mechanism::DEFAULT) else { return };
    // Like an office suite that has created its profile.
    let helper = "import os, socket, time
listener = socket.create_server(('127.0.0.1', 0)); open('up', 'w').close()
while not os.path.exists('end'): time.sleep(0.05)
os._exit(81)";
    let script = "./server {port} & echo ready; until [ -e go ]; do sleep 0.05; done
        python3 helper.py; : >noticed; wait";
    for (edition, is_in_later_request, survives) in
        [(5, false, true), (5, true, false), (4, false, false)]
    {
        let site = Site::with_common_secret();
        fs::write(site.path("shop/helper.py"), helper).unwrap();
        let plan = plan_of(&site, &Profile { edition, ..newest.clone() }, script);
        let mut replay = ReplayProgram::new(plan).unwrap();
        let file = |name: &str| site.path("data/program/work").join(name);
        block_on(async {
            replay.restart().await.unwrap();
            let program = replay.process().unwrap();
            program.begin_request(UnixMillis(5), Digest::ZERO).await;
            fs::write(file("go"), "").unwrap();
            crate::wait_until(|| file("up").exists());
            if is_in_later_request {
                program.begin_request(UnixMillis(6), Digest::ZERO).await;
            }
            fs::write(file("end"), "").unwrap();
            if survives {
                crate::wait_until(|| file("noticed").exists());
                return program.stop().await;
            }
            let ended = program.wait().await.to_string();
            assert!(
                ended.contains("ended with exit status: 81, and may have lost data"),
                "{ended}"
            );
        });
    }
}

pub(crate) fn in_an_image_only_a_process_that_can_hold_data_fails_a_stop_long() {
    let failing = "trap 'exit 1' TERM; : >/tmp/up; while :; do sleep 0.05; done";
    let stubborn = "trap '' TERM; : >/tmp/up; exec sleep 600";
    for (helper, is_kept) in [
        (format!("({failing})"), true),
        (format!("({stubborn})"), true),
        (format!("(: >/data/rows; {failing})"), false),
        (format!("exec 3>/data/rows; ({failing})"), false),
    ] {
        let script =
            format!("{helper} & until [ -e /tmp/up ]; do sleep 0.05; done; exec server 80 out");
        let Some(image) = TestImage::new(&script, &["server"]) else { return };
        assert_eq!(checkpoint(image.plan()).is_ok(), is_kept, "{helper}");
        assert_eq!(has_saved(&image.site, "data/out"), is_kept);
    }
}

pub(crate) fn an_exit_code_fails_the_stop_of_an_image_only_if_that_may_have_been_saving() {
    for (on_stop, edition, is_kept) in [
        ("exit 30", 6, true),
        ("exit 30", 5, false),
        ("exit 137", 6, false),
        (": >/data/rows; exit 30", 6, false),
        ("true >/data/missing/rows; exit 30", 6, false),
        ("ln /start /data/rows; exit 30", 6, false),
    ] {
        let script = format!("trap 'kill $!; wait; {on_stop}' TERM; server 80 & wait");
        let Some(mut image) = TestImage::new(&script, &["server"]) else { return };
        image.rules.edition = edition;
        assert_eq!(checkpoint(image.plan()).is_ok(), is_kept, "{on_stop} in edition {edition}");
    }
}

pub(crate) fn in_an_image_a_helper_does_not_notice_that_its_parent_has_stopped() {
    let script =
        "sh -c 'watcher; exit' & until [ -e /tmp/up ]; do sleep 0.05; done; exec server 80";
    let Some(image) = TestImage::new(script, &["server", "watcher"]) else { return };
    assert_eq!(checkpoint(image.plan()), Ok(()));
    assert!(has_saved(&image.site, "data/watched"));
}

pub(crate) fn a_stop_signal_that_can_do_nothing_is_replaced() {
    let Some(mut image) = TestImage::new("server 80 out; exit 1", &["server"]) else { return };
    image.config["StopSignal"] = "SIGWINCH".into();
    assert_eq!(checkpoint(image.plan()), Ok(()));
    assert!(has_saved(&image.site, "data/out"));
    assert!(!image.site.plan().notices.all().contains(&Notice::StopNotPassedOn));
}

pub(crate) fn an_images_own_signal_reaches_an_init_that_waits_and_spares_whoever_gets_it() {
    let saving = "trap 'sleep 0.5; printf saved >out; exit 0' USR1; server 80 & wait";
    let forwarding = format!("({saving}) & trap 'kill -USR1 $!; exit 0' USR1; wait");
    for (signal, script) in [("WINCH", "exec forward server 80 out"), ("USR1", &forwarding)] {
        let Some(mut image) = TestImage::new(script, &["server", "forward"]) else { return };
        image.config["StopSignal"] = signal.into();
        assert_eq!(checkpoint(image.plan()), Ok(()));
        assert!(has_saved(&image.site, "data/out"), "{signal}");
    }
}
