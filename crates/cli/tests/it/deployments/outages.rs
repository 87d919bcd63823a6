//! A program that has used something up, so that each restore brings its fault back.

use super::{
    Fixture,
    rehearsals::{SHOP, TEAS},
};
use crate::running::{Dev, gateway, wait_for, wait_longer_for};
use serde_json::Value;
use std::time::Duration;

/// Each member's rehearsal starts a dozen instances, and waits for several timeouts.
const REHEARSAL_TIME: Duration = Duration::from_secs(300);

/// Each search takes one of twelve connections for good. Then each request ends in this way.
fn worn_out_shop(ending: &str, options: &[&str], cart: &[&str]) -> Option<(Fixture, Dev)> {
    let take = format!(
        "class Shop(http.server.BaseHTTPRequestHandler):
    def parse_request(self):
        is_valid = super().parse_request()
        if len(taken) >= 12: {ending}
        if self.path == '/search':
            taken.append(self.rfile.read(int(self.headers.get('Content-Length', 0))))
            return self.send_error(400)
        return is_valid
"
    );
    let shop = SHOP.replace("class Shop(http.server.BaseHTTPRequestHandler):\n", &take);
    let (fixture, dev) =
        Fixture::shop_from(&format!("import os, time\ntaken = []{shop}"), options)?;
    cart.iter().for_each(|item| fixture.post("/cart", item));
    assert_eq!(fixture.get("/orders"), TEAS);
    for _search in 0..12 {
        fixture.post("/search", "*");
    }
    Some((fixture, dev))
}

impl Fixture {
    fn shows_orders(&self) -> bool {
        self.user.run(&["curl", &(gateway(&self.ready, 1) + "/orders")]).stdout == TEAS
    }

    /// Sends requests until the check of each member fails because of them.
    fn wait_for_outage(&self) {
        let fails = |operations: &Value| {
            let check = self.user.run(&["status", "--check", operations.as_str().unwrap()]);
            check.exit == 1 && check.stdout.contains("program-keeps-failing")
        };
        wait_for("checks that fail", || {
            // The restart may come before the slowest member has failed twice.
            self.shows_orders() || self.ready["operations"].as_array().unwrap().iter().all(fails)
        });
    }
}

#[test]
#[ignore = "long"]
fn a_program_that_leaks_until_it_hangs_comes_back_with_its_orders_long() {
    let options = ["--checkpoint-entries=10000", "--call-timeout=2000"];
    let Some((fixture, _dev)) = worn_out_shop("time.sleep(600)", &options, &[]) else { return };
    fixture.wait_for_outage();
    wait_longer_for("a checkpoint", REHEARSAL_TIME, || fixture.checkpoint(0) > 0);
    wait_for("the service to come back", || fixture.shows_orders());
}

#[test]
#[ignore = "long"]
fn a_restart_that_would_drop_a_cart_is_held_and_the_log_still_replays_long() {
    let options = ["--checkpoint-entries=10000"];
    let Some((fixture, _dev)) = worn_out_shop("os._exit(1)", &options, &["rooibos"]) else {
        return;
    };
    fixture.wait_for_outage();
    wait_longer_for("a hold", REHEARSAL_TIME, || fixture.has_logged("GET /cart no longer shows"));
    let is_in_step = |at| fixture.status(at).is_some_and(|it| it["copy"]["standing"] == "in-step");
    wait_for("replays that match", || (0..4).all(is_in_step));
    assert!(!fixture.shows_orders() && fixture.checkpoint(0) == 0);
}

#[test]
#[ignore = "long"]
fn without_checkpoints_the_operators_restart_the_program_long() {
    let options = ["--checkpoint-entries=0"];
    let Some((fixture, _dev)) = worn_out_shop("os._exit(1)", &options, &[]) else { return };
    fixture.wait_for_outage();
    assert!(!fixture.shows_orders());
    fixture.user.run(&["deploy", "--again", &gateway(&fixture.ready, 0)]).exits(0);
    wait_for("the service to come back", || fixture.shows_orders());
    let operations = fixture.ready["operations"][0].as_str().unwrap();
    wait_for("the check", || fixture.user.run(&["status", "--check", operations]).exit == 0);
}
