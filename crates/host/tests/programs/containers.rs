//! An image behaves as in its container, from edition 4 on.

use crate::{
    block_on,
    image::TestImage,
    stops::{checkpoint, has_saved},
};
use quorate_host::{ReplayProgram, program::Program};
use quorate_types::{Digest, Index, UnixMillis};
use rustix::io::{FdFlags, fcntl_setfd};
use std::{fs, os::unix::fs::MetadataExt as _};

pub(crate) fn an_image_of_edition_5_has_its_users_and_owners_and_only_one_capability() {
    let Some(mut image) = TestImage::new("exec users", &["users"]) else { return };
    image.shell("mkdir root/data/of-root; : >root/etc/key");
    image.owners = &[("data", "70:71"), ("etc/key", "0:72")];
    image.rules.edition = 5;
    let output = image.run();
    assert!(output.ends_with("output:\n(ended with exit status: 0)"), "{output}");
}

pub(crate) fn a_container_follows_linux_with_and_without_its_library() {
    for script in ["exec container", "LD_PRELOAD= exec container"] {
        let Some(mut image) = TestImage::new(script, &["container"]) else { return };
        image.shell(
            "cd root; : >etc/key; ln etc/key etc/twin; chmod 640 etc/key
            cp bin/container bin/raise; chmod 4755 bin/raise
            : >etc/resolv.conf; chmod 700 . etc/resolv.conf",
        );
        image.owners = &[("data", "70:71")];
        let output = image.run();
        assert!(output.ends_with("output:\n(ended with exit status: 0)"), "{output}");
    }
}

pub(crate) fn process_1_may_end_a_stop_in_another_root() {
    let script = "exec container jailed";
    let Some(image) = TestImage::new(script, &["container"]) else { return };
    assert_eq!(checkpoint(image.plan()), Ok(()));
}

/// `openat` with the library's mark passes the tracer, as an attacker's code could.
pub(crate) fn the_kernel_closes_an_images_files_to_a_user_that_cannot_become_root() {
    for (mode, expected) in [("755", "<closed open>"), ("4755", "<open open>")] {
        let script = "echo own >/data/own && echo own >/tmp/own && exec container unchecked";
        let Some(mut image) = TestImage::new(script, &["container"]) else { return };
        image.shell(&format!("cd root; : >etc/key; chmod 600 etc/key; chmod {mode} bin/env"));
        image.owners = &[("data", "70:71")];
        image.config["User"] = "70:71".into();
        let output = image.run();
        assert!(output.contains(expected), "{output}");
    }
}

pub(crate) fn an_image_decides_on_its_surroundings_from_edition_4_on() {
    let script =
        r#"echo "<$TZ$LANG$TMPDIR|$HOME|$([ -p /data/pipe ] && [ -p /etc/pipe ]; echo $?)>""#;
    for (edition, expected) in [(4, "<|/root|0>"), (3, "<UTCC.UTF-8/quorate/tmp|/root|1>")] {
        let Some(mut image) = TestImage::new(script, &[]) else { return };
        image.shell("mkfifo root/data/pipe root/etc/pipe");
        image.rules.edition = edition;
        let output = image.run();
        assert!(output.contains(expected), "{output}");
    }
}

pub(crate) fn root_cannot_write_to_the_machine_and_a_checkpoint_keeps_its_closed_file() {
    let script = r#"echo rows >closed; chmod 0 closed; echo more >>closed
        for path in "$OPEN/file" "$OPEN/new" /quorate/agreed/secret /proc/sys/kernel/hostname; do
            (: >>"$path") && exit 1
        done
        cat "$OPEN/file" && ! cat "$KEYS/common.key" && exec server 80"#;
    let Some(mut image) = TestImage::new(script, &["server"]) else { return };
    image.shell("mkdir open; : >open/file");
    let [open, keys] = ["open", "keys"].map(|name| image.site.path(name));
    let variables = [format!("OPEN={}", open.display()), format!("KEYS={}", keys.display())];
    image.config["Env"] = variables.as_slice().into();
    let mut plan = image.plan();
    plan.exceptions.open.push(open);
    assert_eq!(checkpoint(plan), Ok(()));
    let kept = image.site.path("data/versions/kept-9/work/data/closed");
    assert_eq!(fs::read_to_string(kept).unwrap(), "rows\nmore\n");
    assert_eq!(image.site.path("open/file").metadata().unwrap().size(), 0);
}

pub(crate) fn the_entrypoint_is_process_1_and_inherits_nothing_of_the_machine() {
    let script = r#"sh -c 'echo "<$PPID $$>" >/proc/1/fd/1'; cd /proc/1/fd; echo "<" * ">"
        cat /proc/1/fdinfo/0 >/tmp/input
        while read key id; do [ $key != mnt_id: ] || mount=$id; done </tmp/input
        while read id _ _ _ path options _; do
            [ $id != $mount ] || echo "<$path ${options%%,*}>"
        done </proc/self/mountinfo"#;
    let Some(image) = TestImage::new(script, &[]) else { return };
    let leaked = fs::File::open(image.site.keys()).unwrap();
    fcntl_setfd(&leaked, FdFlags::empty()).unwrap();
    let output = image.run();
    // The shell has its script as 10, and the listing as 3.
    for expected in ["<1 2>", "< 0 1 10 1000 1001 2 3 999 >", "</dev/null ro>"] {
        assert!(output.contains(expected), "{output}");
    }
}

pub(crate) fn the_end_of_process_1_lets_the_others_save_and_still_counts() {
    for (script, is_kept) in [
        ("server 80 out & wait", true),
        ("server 80 out & trap 'exit 0' TERM; wait", true),
        ("server 80 out & trap 'trap - TERM; kill $$' TERM; wait; sleep 600", true),
        ("server 81 out & exec server 80", true),
        ("server 80 out & trap ': >/data/own; exit 3' TERM; wait", false),
        ("server 80 out & trap 'kill -SEGV $$' TERM; wait; sleep 600", false),
    ] {
        let Some(image) = TestImage::new(script, &["server"]) else { return };
        assert_eq!(checkpoint(image.plan()).is_ok(), is_kept, "{script}");
        assert_eq!(has_saved(&image.site, "data/out"), is_kept, "{script}");
    }
}

pub(crate) fn a_fault_ends_process_1_and_only_the_machines_kill_is_blamed_on_it() {
    for (script, expected) in [
        ("kill -TERM 1; kill -ABRT 1; sleep 600", "\"start\" ended with signal: 6"),
        ("sleep 600 & exit 3", "output:\n(ended with exit status: 3)"),
    ] {
        let Some(image) = TestImage::new(script, &[]) else { return };
        let output = image.run();
        assert!(output.contains(expected), "{output}");
    }
    let script =
        "cat /bin/sleep >/tmp/victim; chmod +x /tmp/victim; /tmp/victim 600 & exec server 80";
    let Some(image) = TestImage::new(script, &["server"]) else { return };
    let mut program = Program::new(image.plan());
    let ended = block_on(async {
        program.restart().await.unwrap();
        crate::deaths::kill_victim();
        program.wait().await.to_string()
    });
    assert!(ended.contains("the machine ended the process \"victim\""), "{ended}");
}

/// These are the two recipes of `examples/recipes/README.md`.
pub(crate) fn a_link_leads_data_into_a_volume_and_a_file_guards_a_single_run() {
    let script = "ln -sf /data/db /etc/db; echo start >>/etc/db
        [ -e /data/done ] || { echo once >>/etc/db; : >/data/done; }; exec server 80";
    let Some(image) = TestImage::new(script, &["server"]) else { return };
    image.shell("echo shipped >root/etc/db");
    let mut program = ReplayProgram::new(image.plan()).unwrap();
    block_on(async {
        for index in [9, 19] {
            program.restart().await.unwrap();
            program.process().unwrap().begin_request(UnixMillis(index), Digest::ZERO).await;
            let kept = program.checkpoint(Index(index), UnixMillis(index), None).await;
            assert_eq!(kept.map_err(|problem| problem.reason), Ok(()));
        }
    });
    let kept = image.site.path("data/versions/kept-19/work/data/db");
    assert_eq!(fs::read_to_string(kept).unwrap(), "start\nonce\nstart\n");
}
