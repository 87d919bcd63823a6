//! Timers run while nobody visits, also in a version that has had no request.

use super::{COUNTER, Fixture};
use crate::running::wait_for;
use quorate_version::Mechanism;
use std::fs;

/// Notes each second in a file.
const SCHEDULER: &str = "
import threading, time
def schedule():
    while True:
        time.sleep(1)
        open('seconds', 'a').write('.')
threading.Thread(target=schedule, daemon=True).start()";

#[test]
#[ignore = "long"]
fn an_idle_program_runs_its_timers_also_after_a_deployment_long() {
    if !crate::machine::require(&[Mechanism::Trace, Mechanism::Namespaces, Mechanism::Timers]) {
        return;
    }
    let options = ["--agree", "trace,namespaces,timers", "--call-timeout", "60000"];
    let Some((fixture, _dev)) = Fixture::start_with(&[SCHEDULER, COUNTER].concat(), &options)
    else {
        return;
    };
    let seconds = |i| fs::read(fixture.data(i).join("program/work/seconds")).unwrap_or_default();
    assert_eq!(fixture.count(0).exits(0).stdout, "1");
    let before = seconds(0).len();
    wait_for("a tick", || (0..4).all(|i| seconds(i).len() >= before + 9));

    fixture.user.write("app/form", "{} again");
    fixture.deploy_with(&fixture.line, &["--discard=/"]).exits(0);
    let before = seconds(0).len();
    wait_for("the end of the trial", || (0..4).all(|i| seconds(i).len() >= before + 9));
    assert_eq!(fixture.count(1).exits(0).stdout, "2 again");
}
