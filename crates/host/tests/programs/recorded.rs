//! Logs replay through an edition's values, so a recorded run must repeat on every machine.

use crate::{block_on, image::TestImage};
use quorate_host::{
    ReplayProgram,
    agreed::save_program_secret,
    program::{InstanceAddress, Program},
};
use quorate_replica::checkpoints::ProgramSecret;
use quorate_types::{Digest, Index, UnixMillis};
use serde_json::json;
use std::{
    fs,
    io::{Read as _, Write as _},
};

/// Gives the image's files fixed modes and times.
const FILES: &str = "mkdir root/data/inner; cd root
    touch -d @1700000000 etc/key data/shipped data/inner/shipped
    chmod 640 etc/key data/shipped data/inner/shipped";

async fn call(program: &mut Program, address: &InstanceAddress, time: UnixMillis) -> String {
    program.begin_request(time, Digest([time.0 as u8; 32])).await;
    let mut connection = crate::connect(address);
    connection.write_all(b"?").unwrap();
    let mut response = String::new();
    connection.read_to_string(&mut response).unwrap();
    response
}

pub(crate) fn an_image_of_edition_4_repeats_its_recorded_run_across_a_checkpoint() {
    check_run(4, include_str!("edition_4.txt"));
}

pub(crate) fn an_image_of_edition_5_repeats_its_recorded_run_across_a_checkpoint() {
    check_run(5, include_str!("edition_5.txt"));
}

pub(crate) fn an_image_of_edition_5_sees_its_recorded_files() {
    let Some(mut image) = TestImage::new("edition_5_files >/data/notes", &["edition_5_files"])
    else {
        return;
    };
    image.shell(
        "cd root; mkdir -m 1777 tmp; mkdir -m 2770 srv; : >srv/tool; ln srv/tool srv/twin
        chmod 4775 srv/tool; cp -a srv data; touch -d @1700000000 srv srv/* data/srv data/srv/*",
    );
    image.rules.edition = 5;
    image.owners = &[("srv", "70:71"), ("data/srv", "72:73")];
    image.run();
    let notes = fs::read_to_string(image.site.path("data/program/work/data/notes")).unwrap();
    assert!(notes == include_str!("edition_5_files.txt"), "this run differs:\n{notes}");
}

fn check_run(edition: u8, recorded: &str) {
    let Some(mut image) = TestImage::new("", &["edition_4"]) else { return };
    image.shell(FILES);
    image.rules.edition = edition;
    image.owners = &[("data/shipped", "70:71"), ("etc/key", "0:72")];
    image.config["Entrypoint"] = json!(["/bin/edition_4"]);
    image.config["Volumes"] = json!({ "/data": {}, "/data/inner": {} });
    fs::remove_file(image.site.path("keys/common.key")).unwrap();
    let secret = ProgramSecret { secret: [7; 32], hash_seed: 7 };
    save_program_secret(&image.site.keys(), &secret).unwrap();

    let mut program = ReplayProgram::new(image.plan()).unwrap();
    let mut notes = String::new();
    block_on(async {
        for index in [9, 19] {
            let address = program.restart().await.unwrap();
            let time = UnixMillis(1_800_000_000_000 + index);
            notes = call(program.process().unwrap(), &address, time).await;
            let kept = program.checkpoint(Index(index), time, None).await;
            assert_eq!(kept.map_err(|problem| problem.reason), Ok(()));
        }
    });
    let filled = image.site.path("data/versions/kept-19/work/.quorate-volumes");
    notes += &fs::read_to_string(filled).unwrap();
    assert!(notes == recorded, "this run differs:\n{notes}");
}
