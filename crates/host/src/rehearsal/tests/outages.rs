//! Programs that answer nothing at the log's end, because they have used up their pool.

use super::{
    cases::{IN_FILE, IN_MEMORY, ORDERS, fault, pass},
    program::{Fake, Instance, Version},
};
use crate::rehearsal::{
    stage::Setback,
    verdict::{FaultKind, Verdict},
};

const LEAKS: [&str; 8] = ["POST /search *"; 8];

const POLLS: Version = |shop, line, body| match line {
    "GET /events" => (0, String::new()),
    _ => IN_FILE(shop, line, body),
};

/// Each search takes one of eight connections for good. Then the shop hangs.
fn leaking(shop: &mut Instance, line: &str, body: &str, inner: Version) -> (u16, String) {
    let taken = shop.memory.at("taken");
    match line {
        _ if taken.len() >= LEAKS.len() => (0, String::new()),
        "POST /search" => {
            taken.push('.');
            (400, String::new())
        }
        "GET /search" => (405, String::new()),
        _ => inner(shop, line, body),
    }
}

/// Keeps its orders in a file, and its notes there or in memory.
fn with_notes(shop: &mut Instance, line: &str, body: &str, is_saved: bool) -> (u16, String) {
    let notes = if is_saved { shop.files.at("notes") } else { shop.memory.at("notes") };
    match line {
        "POST /notes" => notes.push_str(body),
        "GET /notes" => return (200, notes.clone()),
        _ => return IN_FILE(shop, line, body),
    }
    (201, String::new())
}

fn worn_out(version: Version, last: &[&str]) -> Fake {
    Fake::after(version, &[&ORDERS[..], &LEAKS[1..], last, &LEAKS[..1]].concat())
}

#[tokio::test]
async fn data_in_files_passes_at_an_earlier_entry_and_data_in_memory_is_held() {
    let saves: Version = |shop, line, body| leaking(shop, line, body, IN_FILE);
    assert!(matches!(worn_out(saves, &[]).checkpoint().await, Verdict::Untested(_)));
    assert_eq!(pass(worn_out(saves, &[]).checkpoint_in_outage().await).requests, 1);
    pass(worn_out(saves, &["POST /orders rooibos"]).checkpoint_in_outage().await);

    let forgets: Version = |shop, line, body| leaking(shop, line, body, IN_MEMORY);
    assert_eq!(fault(worn_out(forgets, &[]).checkpoint_in_outage().await).routes, ["/orders"]);
}

#[tokio::test]
async fn a_new_kind_of_write_after_that_entry_must_show_after_the_restart() {
    let saves: Version = |shop, line, body| {
        leaking(shop, line, body, |it, line, body| with_notes(it, line, body, true))
    };
    let forgets: Version = |shop, line, body| {
        leaking(shop, line, body, |it, line, body| with_notes(it, line, body, false))
    };
    pass(worn_out(saves, &["POST /notes steeping"]).checkpoint_in_outage().await);
    // The second note has no word that a probe could look for.
    for (version, note) in [(forgets, "POST /notes steeping"), (saves, "POST /notes 7")] {
        let verdict = worn_out(version, &[note]).checkpoint_in_outage().await;
        assert!(
            matches!(&verdict, Verdict::Untested(it) if it.contains("POST /notes")),
            "{verdict:?}"
        );
    }
}

#[tokio::test]
async fn a_late_file_outside_the_volumes_and_a_failed_save_are_faults() {
    let uploads: Version = |shop, line, body| {
        if line == "POST /orders" && body == "rooibos" {
            shop.outside.at("srv/uploads/one").push_str(body);
        }
        leaking(shop, line, body, IN_FILE)
    };
    let verdict = worn_out(uploads, &["POST /orders rooibos"]).checkpoint_in_outage().await;
    assert!(fault(verdict).text.contains("srv/uploads"));

    let mut fake = worn_out(|shop, line, body| leaking(shop, line, body, IN_FILE), &[]);
    fake.save = Err(Setback::Failure("it has no connection left".into()));
    assert_eq!(fault(fake.checkpoint_in_outage().await).kind, FaultKind::NotSaved);
}

#[tokio::test]
async fn a_healthy_program_is_rehearsed_as_usual_even_if_one_probe_never_gets_an_answer() {
    let mut fake = Fake::after(IN_FILE, &ORDERS);
    assert_eq!((pass(fake.checkpoint_in_outage().await).requests, fake.starts), (1, 4));

    let log = [&ORDERS[..], &["POST /events brewed"]].concat();
    pass(Fake::after(POLLS, &log).checkpoint_in_outage().await);
}

#[tokio::test]
async fn a_probe_that_never_gets_an_answer_does_not_keep_a_worn_out_program_down() {
    let polls: Version = |shop, line, body| leaking(shop, line, body, POLLS);
    let log = [&["POST /events brewed"], &ORDERS[..], &LEAKS].concat();
    pass(Fake::after(polls, &log).checkpoint_in_outage().await);
    pass(worn_out(polls, &["POST /events brewed"]).checkpoint_in_outage().await);
}

/// The shop writes its new orders when it stops, and needs a connection for that.
#[tokio::test]
async fn a_clean_exit_that_saves_nothing_at_the_end_is_found() {
    fn flush(shop: &mut Instance) {
        if shop.memory.at("taken").len() < LEAKS.len() {
            let unsaved = std::mem::take(shop.memory.at("orders"));
            shop.files.at("orders").push_str(&unsaved);
        }
    }
    const BUFFERS: Version = |shop, line, body| {
        leaking(shop, line, body, |shop, line, body| {
            let (status, unsaved) = IN_MEMORY(shop, line, body);
            let saved = if status == 200 { shop.files.at("orders").as_str() } else { "" };
            (status, format!("{saved}{unsaved}"))
        })
    };
    let flushes_midway: Version = |shop, line, body| {
        if shop.memory.at("taken").len() == 4 {
            flush(shop);
        }
        BUFFERS(shop, line, body)
    };
    for (version, last, is_lost) in [
        (BUFFERS, &[][..], true),
        (flushes_midway, &["POST /orders rooibos"], true),
        (flushes_midway, &[], false),
    ] {
        let mut fake = worn_out(version, last);
        fake.at_stop = flush;
        let verdict = fake.checkpoint_in_outage().await;
        let is_in_doubt =
            matches!(&verdict, Verdict::Untested(it) if it.contains("no probe shows"));
        assert!(
            if is_lost { is_in_doubt } else { matches!(verdict, Verdict::Passed(_)) },
            "{verdict:?}"
        );
    }
}

#[tokio::test]
async fn a_late_lockout_is_not_lifted() {
    let locks: Version = |shop, line, body| match line {
        "POST /login" => (401, String::new()),
        _ => leaking(shop, line, body, IN_FILE),
    };
    let verdict = worn_out(locks, &["POST /login user=anna"; 3]).checkpoint_in_outage().await;
    assert!(matches!(&verdict, Verdict::Untested(it) if it.contains("attempts")), "{verdict:?}");
}
