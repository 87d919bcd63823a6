//! Under `turns`, a program sees neither its machine nor the timers and the choices of TCP.

use crate::{
    image::TestImage,
    site::Site,
    traced::{compile, rules_with, run},
};
use quorate_version::{Mechanism, Profile};
use rustix::{
    process::{Resource, Rlimit, setrlimit},
    thread::{CpuSet, sched_getaffinity, sched_setaffinity},
};

const PORTS: &str = "<40001 40002 40022 40042 >";

fn rules() -> Option<Profile> {
    rules_with(&[Mechanism::Trace, Mechanism::Namespaces, Mechanism::Timers, Mechanism::Turns])
}

/// Leaves this process its last processor, and another limit for stacks.
fn shrink_machine() {
    let allowed = sched_getaffinity(None).unwrap();
    let mut last = CpuSet::new();
    last.set((0..CpuSet::MAX_CPU).rfind(|processor| allowed.is_set(*processor)).unwrap());
    sched_setaffinity(None, &last).unwrap();
    setrlimit(Resource::Stack, Rlimit { current: Some(12 << 20), maximum: None }).unwrap();
}

pub(crate) fn an_image_and_a_program_from_files_see_it_on_a_smaller_machine_too() {
    let Some(rules) = rules() else { return };
    let Some(mut image) = TestImage::new("exec one_machine", &["one_machine"]) else { return };
    image.rules = rules.clone();
    let site = Site::with_common_secret();
    compile(&site, "one_machine");
    for _machine in ["whole", "smaller"] {
        let output = image.run();
        assert!(output.contains(PORTS), "{output}");
        assert_eq!(run(&site, &rules, "./one_machine"), [PORTS]);
        shrink_machine();
    }
}
