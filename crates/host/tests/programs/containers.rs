//! An image behaves as in its container, from edition 4 on.

use crate::{image::TestImage, stops::checkpoint};
use std::{fs, os::unix::fs::MetadataExt as _};

pub(crate) fn an_image_has_its_users_and_owners_and_only_one_capability() {
    let Some(mut image) = TestImage::new("exec users", &["users"]) else { return };
    image.shell("mkdir root/data/of-root; : >root/etc/key");
    image.owners = &[("data", "70:71"), ("etc/key", "0:72")];
    let output = image.run();
    assert!(output.ends_with("output:\n(ended with exit status: 0)"), "{output}");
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
