//! A program that serves can be restarted.

use super::{COUNTER, Fixture};
use crate::running::{gateway, wait_for};
use std::fs;

/// Returns a counter whose reads count too. A request sleeps for the seconds in its path.
fn sleeping_counter() -> String {
    let sleep = "import time; time.sleep(int(self.path[1:] or 0)); text = read";
    let reads = "Counter.do_GET = Counter.do_POST\nhttp.server.HTTPServer";
    COUNTER.replace("text = read", sleep).replace("http.server.HTTPServer", reads)
}

impl Fixture {
    fn sleep(&self, method: &str, seconds: u32) -> String {
        let url = format!("{}/{seconds}", gateway(&self.ready, 0).trim_end_matches('/'));
        self.user.run(&["curl", "-X", method, &url]).stdout
    }

    fn log(&self, i: usize) -> String {
        fs::read_to_string(self.data(i).with_file_name("replica.log")).unwrap()
    }
}

#[test]
fn a_slow_write_is_answered_and_an_endless_read_leaves_a_log_that_replays() {
    let options = ["--call-timeout", "2000"];
    let Some((fixture, _dev)) = Fixture::start_with(&sleeping_counter(), &options) else { return };
    assert_eq!(fixture.sleep("POST", 4), "1");
    wait_for("the warning", || fixture.log(0).contains("copy-slow"));
    assert!(!fixture.log(0).contains("copy-timed-out"));
    fixture.sleep("GET", 1_000);
    fixture.wait_for_count(1);
    assert_eq!(fixture.count(0).exits(0).stdout, "2");
    fixture.kill(1);
    fixture.wait_for_count(2);
}
