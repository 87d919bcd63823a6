//! A program whose files differ between members shares dumps of them.

use super::{
    Fixture,
    checkpoints::hold_in,
    rehearsals::{SHOP, TEAS},
};
use crate::running::{gateway, pid, wait_for};
use rustix::process::{Signal, kill_process};
use std::{cell::RefCell, fs, thread::sleep, time::Duration};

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
#[ignore = "long"]
fn a_script_that_fails_or_drops_rows_is_refused_or_replaced_and_a_quiet_dump_is_signed_long() {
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
    wait_for("the other's dump", || fixture.signed(1) > first);
    assert!(fixture.exported("loaded", "{}").contains("assam"));
    let audit =
        ["audit", "cluster/r0", "--config=cluster/r0/quorate.toml", "--policy=cluster/policy.txt"];
    fixture.user.run(&audit).exits(0);
    assert_eq!(fixture.get("/orders"), format!("{TEAS}assam "));
}

#[test]
#[ignore = "long"]
fn a_dump_that_would_lose_a_row_is_held_while_checkpoints_go_on_long() {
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
            sleep(Duration::from_millis(300));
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

/// Lets the script fail at these members until an order cures it, but in no rehearsal. Only those
/// offer themselves to the kernel's killer. The member `stopped` does nothing meanwhile.
fn fail_a_checkpoints_dump(verb: &str, members: &str, stopped: Option<usize>) {
    let fault = format!(
        "if [ $1 = {verb} ] && [ $(cat /proc/self/oom_score_adj) != 1000 ] \
         && ! grep -qs cured rows {{}} \
         && grep -q '/r[{members}]/data' /proc/self/mountinfo; then echo no luck; exit 1; fi"
    );
    let script = tempfile::NamedTempFile::new().unwrap();
    fs::write(script.path(), SCRIPT.replace("FAULT", &fault)).unwrap();
    let script = format!("--dump={}", script.path().display());
    let options = [&script, "--checkpoint-entries=1000", "--dump-entries=20"];
    let Some((fixture, _dev)) = Fixture::shop_from(&noisy_shop(), &options) else { return };
    let signal = |signal| {
        let process = stopped.map(|at| pid(fixture.ready["replicas"][at]["pid"].as_u64().unwrap()));
        process.into_iter().for_each(|process| kill_process(process, signal).unwrap());
    };
    let answered = RefCell::new(Vec::new());
    let order = |item: &str| {
        let item = format!("{item}-{}-", answered.borrow().len());
        let url = gateway(&fixture.ready, 2) + "/orders";
        let run = fixture.user.run(&["curl", "-i", "-d", &item, &url]);
        sleep(Duration::from_millis(200));
        run.stdout.lines().next().is_some_and(|line| line.contains(" 204")) && {
            answered.borrow_mut().push(item);
            true
        }
    };
    signal(Signal::STOP);
    wait_for("a failed dump", || order("tea") & fixture.has_logged("no luck"));
    wait_for("an answer", || order("tea"));
    if members.len() > 2 {
        // A slow replica may see the votes before it runs the script.
        fixture.wait_for_hold("the last dump was given up");
        let hold = |replica| fixture.status(replica).as_ref().and_then(hold_in);
        let has_cause = |it: String| it.contains("dump script load") && it.contains("no luck");
        wait_for("a hold with its cause", || (0..4).filter_map(hold).any(has_cause));
        assert_eq!(fixture.signed(0), 0);
    }
    signal(Signal::CONT);

    wait_for("the cure", || order("cured"));
    let earlier = fixture.checkpoint(2);
    wait_for("a later dump", || {
        order("tea");
        (0..3).all(|replica| fixture.signed(replica) > earlier)
    });
    wait_for("the hold to end", || fixture.status(0).as_ref().and_then(hold_in).is_none());
    let orders = fixture.get("/orders");
    assert!(answered.borrow().iter().all(|item| orders.contains(item)), "{orders}");
    let audit = "audit cluster/r2 --config=cluster/r2/quorate.toml --policy=cluster/policy.txt";
    fixture.user.line(audit).exits(0);
}

#[test]
#[ignore = "long"]
fn a_member_whose_dump_fails_fetches_that_of_the_others_long() {
    fail_a_checkpoints_dump("save", "0", None);
}

#[test]
#[ignore = "long"]
fn a_dump_that_fails_at_two_of_three_running_members_is_given_up_long() {
    fail_a_checkpoints_dump("save", "01", Some(3));
}

#[test]
#[ignore = "long"]
fn a_dump_that_fails_at_all_members_is_given_up_and_held_until_its_cause_is_gone_long() {
    fail_a_checkpoints_dump("load", "0-3", None);
}
