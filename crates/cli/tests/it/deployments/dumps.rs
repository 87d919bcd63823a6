//! A program whose files differ between members shares dumps of them.

use super::{
    Fixture,
    checkpoints::hold_in,
    rehearsals::{SHOP, TEAS},
};
use crate::running::{gateway, wait_for};
use std::fs;

/// Drops the file that differs. `FAULT` stands for what else it does.
const SCRIPT: &str = "#!/bin/sh -e
case $1 in
  save) mv {} rows; rm -f noise ;;
  load) mv rows {} ;;
esac
FAULT
";

fn noisy_shop() -> String {
    let noise = "open('noise', 'w').write(str(__import__('time').process_time_ns()))";
    SHOP.replace("self.send_response(204)", &format!("{noise}; self.send_response(204)"))
}

impl Fixture {
    fn deploy_script(&self, fault: &str, options: &[&str]) -> crate::binary::Run {
        self.user.write("dump.sh", SCRIPT.replace("FAULT", fault));
        self.deploy_with(&self.line, &[&["--dump", "dump.sh"], options].concat())
    }

    /// Returns the entry of a replica's newest state that members have signed, or 0.
    fn signed(&self, replica: usize) -> u64 {
        let entry_of = |name: &str| name.strip_prefix("signed-")?.split_once('-')?.0.parse().ok();
        let entries = fs::read_dir(self.data(replica).join("versions")).unwrap().flatten();
        entries.filter_map(|entry| entry_of(entry.file_name().to_str()?)).max().unwrap_or(0)
    }
}

#[test]
fn a_script_that_fails_or_drops_rows_is_refused_or_replaced_and_a_quiet_dump_is_signed() {
    let Some((fixture, _dev)) = Fixture::shop_from(&noisy_shop(), &[]) else { return };
    let failing = "[ $1 = save ] || { echo no such table; exit 1; }";
    let refusal = fixture.deploy_script(failing, &[]).fails(1, "deploy-not-starting").stderr;
    assert!(refusal.contains("dump script load") && refusal.contains("no such table"), "{refusal}");
    let dropping = "[ $1 = load ] || sed -i s/sencha// rows";
    fixture.deploy_script(dropping, &[]).fails(1, "deploy-drops-data");

    fixture.deploy_script(failing, &["--discard=/"]).fails(1, "dump-failed");
    fixture.deploy_script("", &[]).exits(0);
    assert_eq!(fixture.get("/orders"), TEAS);
    wait_for("a signed dump", || fixture.signed(0) > 0);
    assert!(fixture.data(0).join("program/before-dump/work/noise").exists());

    fixture.post("/orders", "assam");
    let first = fixture.signed(0);
    fixture.user.run(&["deploy", "--again", &gateway(&fixture.ready, 0)]).exits(0);
    wait_for("a dump without a client's call", || fixture.signed(0) > first);
    let audit =
        ["audit", "cluster/r0", "--config=cluster/r0/quorate.toml", "--policy=cluster/policy.txt"];
    fixture.user.run(&audit).exits(0);
    assert_eq!(fixture.get("/orders"), format!("{TEAS}assam "));
}

#[test]
fn a_dump_that_would_lose_a_row_is_held_while_checkpoints_go_on() {
    let script = tempfile::NamedTempFile::new().unwrap();
    let dropping = "[ $1 = load ] || sed -i s/rooibos//g rows";
    fs::write(script.path(), SCRIPT.replace("FAULT", dropping)).unwrap();
    let script = format!("--dump={}", script.path().display());
    let options = [&script, "--checkpoint-entries=10", "--dump-entries=10"];
    let Some((fixture, _dev)) = Fixture::shop_from(&noisy_shop(), &options) else { return };
    let order_until = |item: &str, what: &str, is_met: &dyn Fn() -> bool| {
        let mut count = 0;
        wait_for(what, || {
            count += 1;
            fixture.post("/orders", &format!("{item}{count}"));
            std::thread::sleep(std::time::Duration::from_millis(300));
            is_met()
        });
    };
    order_until("tea", "a signed dump", &|| fixture.signed(0) > 0);

    // One dump may have been rehearsed before the first such order, so they must keep coming.
    // Two holds prevent a quorum. Plain checkpoints may overtake a slower replica's rehearsals.
    let hold = |replica| fixture.status(replica).as_ref().and_then(hold_in);
    let holds = || Vec::from_iter((0..4).filter_map(hold));
    order_until("rooibos", "two holds", &|| holds().len() >= 2);
    for reason in holds() {
        assert!(reason.contains("after a dump, GET /orders no longer shows"), "{reason}");
    }
    fixture.post("/orders", "rooibos-held");
    let held_at = fixture.checkpoint(0);
    order_until("tea", "a plain checkpoint", &|| fixture.checkpoint(0) > held_at);
    assert!(fixture.get("/orders").contains("rooibos-held"));
}
