//! Losses that a rehearsal must find, and harmless changes that it must let pass.

use super::program::{Fake, Instance, Version};
use crate::rehearsal::{
    routes::DiscardedRoutes,
    script::Change,
    stage::{Replayed, Setback},
    verdict::{Fault, FaultKind, Pass, Verdict},
};

pub(super) const ORDERS: [&str; 4] =
    ["POST /orders oolong", "POST /orders sencha", "POST /orders matcha", "GET /orders"];

fn list(rows: &mut String, line: &str, body: &str) -> (u16, String) {
    if line.starts_with("POST") {
        *rows += &format!("{body};");
        return (201, String::new());
    }
    (200, rows.clone())
}

pub(super) const IN_FILE: Version = |shop, line, body| list(shop.files.at("orders"), line, body);
pub(super) const IN_MEMORY: Version = |shop, line, body| list(shop.memory.at("orders"), line, body);

#[track_caller]
pub(super) fn fault(verdict: Verdict) -> Fault {
    let Verdict::Failed(fault) = verdict else { panic!("{verdict:?}") };
    fault
}

#[track_caller]
pub(super) fn pass(verdict: Verdict) -> Pass {
    let Verdict::Passed(pass) = verdict else { panic!("{verdict:?}") };
    pass
}

#[tokio::test]
async fn rows_in_a_file_pass_with_four_starts_and_rows_in_memory_are_named() {
    let mut fake = Fake::after(IN_FILE, &ORDERS);
    assert_eq!((pass(fake.checkpoint().await).requests, fake.starts), (1, 4));
    let mut fake = Fake::after(IN_MEMORY, &ORDERS);
    let Fault { text, routes, .. } = fault(fake.checkpoint().await);
    assert_eq!(text, "GET /orders no longer shows what entries 0, 1 and 1 more wrote");
    assert_eq!(routes, ["/orders"]);
    let change = Change { discarded: DiscardedRoutes::among(&routes), ..Change::default() };
    assert_eq!(pass(fake.rehearse(&change).await).requests, 0);
}

#[tokio::test]
async fn only_a_sample_that_has_the_lost_marks_covers_a_hold() {
    let earlier = fault(Fake::after(IN_MEMORY, &ORDERS).checkpoint().await).evidence;
    let change = Change { earlier, ..Change::default() };
    assert!(pass(Fake::after(IN_FILE, &ORDERS).rehearse(&change).await).covers_evidence);
    let others = ["POST /orders rooibos"];
    assert!(!pass(Fake::after(IN_FILE, &others).rehearse(&change).await).covers_evidence);
}

/// Gives each row an id that follows from the request's seed, and shows the new row.
fn create(rows: &mut String, id: usize, line: &str, body: &str) -> (u16, String) {
    if line.starts_with("GET") {
        return (200, rows.clone());
    }
    if rows.contains(&format!("#{id} ")) {
        return (400, "the id is taken".to_owned());
    }
    *rows += &format!("#{id} {body};");
    (200, body.to_owned())
}

#[tokio::test]
async fn writes_that_draw_the_same_id_as_probes_are_left_out_together() {
    let in_file: Version = |shop, line, body| create(shop.files.at("a"), shop.now, line, body);
    let in_memory: Version = |shop, line, body| create(shop.memory.at("a"), shop.now, line, body);
    // Each write also repeats a word of the first, so it may be a query.
    let orders = Vec::from_iter(('a'..='t').map(|it| format!("POST /orders oolong sencha{it}")));
    let lines = Vec::from_iter(orders.iter().map(String::as_str).chain(["GET /orders"]));
    pass(Fake::after(in_file, &lines).checkpoint().await);
    assert_eq!(fault(Fake::after(in_memory, &lines).checkpoint().await).routes, ["/orders"]);
}

/// Shows only how many bytes were written.
fn count(rows: &mut String, line: &str, body: &str) -> (u16, String) {
    let (status, rows) = list(rows, line, body);
    (status, rows.len().to_string())
}

#[tokio::test]
async fn a_number_that_goes_back_is_lost() {
    let in_memory: Version = |shop, line, body| count(shop.memory.at("n"), line, body);
    let in_file: Version = |shop, line, body| count(shop.files.at("n"), line, body);
    let in_other_file: Version = |shop, line, body| count(shop.files.at("m"), line, body);
    for verdict in [
        Fake::after(in_memory, &ORDERS).checkpoint().await,
        Fake::after(in_memory, &ORDERS).deploy(in_memory).await,
        Fake::after(in_file, &ORDERS).deploy(in_other_file).await,
    ] {
        assert_eq!(fault(verdict).text, "GET /orders answers as if clients had not written to it");
    }
    pass(Fake::after(in_file, &ORDERS).deploy(in_file).await);
}

#[tokio::test]
async fn a_value_of_each_start_a_cache_and_a_counter_are_no_loss() {
    let shop: Version = |shop, line, body| match line {
        "GET /token" => (200, shop.started.to_string()),
        "GET /cached" if shop.memory.at("page").is_empty() => {
            *shop.memory.at("page") = format!("made at {}", shop.now);
            (200, shop.memory.at("page").clone())
        }
        "GET /cached" => (200, shop.memory.at("page").clone()),
        "GET /hits" => {
            shop.memory.at("hits").push('.');
            (200, shop.memory.at("hits").clone())
        }
        _ => IN_FILE(shop, line, body),
    };
    let lines = [&ORDERS[..], &["GET /token", "GET /cached", "GET /hits"]].concat();
    pass(Fake::after(shop, &lines).checkpoint().await);
    pass(Fake::after(shop, &lines).deploy(shop).await);
}

#[tokio::test]
async fn a_new_version_may_change_its_page_and_show_less_but_not_another_file() {
    let shorter: Version = |shop, line, body| {
        let (status, rows) = IN_FILE(shop, line, body);
        (status, format!("<h1>Teas</h1>{}", rows.split(';').next().unwrap()))
    };
    let notes = pass(Fake::after(IN_FILE, &ORDERS).deploy(shorter).await).notes;
    assert_eq!(notes, ["GET /orders no longer shows what entries 1 and 2 wrote"]);
    let other: Version = |shop, line, body| list(shop.files.at("store"), line, body);
    for lines in [&ORDERS[..], &ORDERS[2..]] {
        assert_eq!(fault(Fake::after(IN_FILE, lines).deploy(other).await).routes, ["/orders"]);
    }
}

#[tokio::test]
async fn what_both_versions_lose_counts_and_a_version_that_finds_it_again_passes() {
    // It saves a draft, and never reads that.
    let old: Version = |shop, line, body| {
        if body == "matcha" {
            *shop.files.at("draft") = body.to_owned();
            return IN_MEMORY(shop, line, body);
        }
        let (status, rows) = IN_FILE(shop, line, body);
        (status, rows + shop.memory.at("orders"))
    };
    let fixed: Version = |shop, line, body| {
        let (status, rows) = IN_FILE(shop, line, body);
        (status, rows + shop.files.at("draft"))
    };
    let text = fault(Fake::after(old, &ORDERS).deploy(IN_FILE).await).text;
    assert_eq!(text, "GET /orders no longer shows what entry 2 wrote");
    pass(Fake::after(old, &ORDERS).deploy(fixed).await);
}

#[tokio::test]
async fn a_post_that_reads_is_a_probe_and_one_that_deletes_raises_no_alarm() {
    let rpc: Version = |shop, line, body| match body {
        _ if line != "POST /orders" => (405, String::new()),
        "list" => IN_MEMORY(shop, "GET", ""),
        _ => IN_MEMORY(shop, line, body),
    };
    let lines = [&ORDERS[..3], &["POST /orders list"]].concat();
    assert!(fault(Fake::after(rpc, &lines).checkpoint().await).text.starts_with("POST /orders"));

    let queue: Version = |shop, line, body| {
        if !["POST /next", "GET /take", "GET /drop"].contains(&line) {
            return IN_FILE(shop, line, body);
        }
        let rows = shop.files.at("orders");
        let length = rows.find(';').map_or(0, |end| end + 1);
        let taken = String::from_iter(rows.drain(..length));
        (200, if line == "GET /drop" { String::new() } else { taken })
    };
    let writes = Vec::from_iter((0..20).map(|number| format!("POST /orders item{number}")));
    for next in ["POST /next", "GET /take", "GET /drop"] {
        let lines = Vec::from_iter(writes.iter().map(String::as_str).chain([next, "GET /orders"]));
        assert!(pass(Fake::after(queue, &lines).checkpoint().await).requests > 0, "{next}");
    }
}

#[tokio::test]
async fn a_write_that_shows_a_mark_pushes_no_row_off_a_page() {
    fn paged(shop: &mut Instance, line: &str, body: &str, has_id: bool) -> (u16, String) {
        let rows = shop.files.at("orders");
        if line == "GET /orders" {
            return (200, Vec::from_iter(rows.rsplit(';').take(8)).join(" "));
        }
        *rows += &format!(";{body}");
        (201, format!("{} for alice", if has_id { rows.len() } else { 0 }))
    }
    let items = ["alice", "1", "2", "oolong", "sencha", "3", "3", "3", "3", "3"];
    let writes = items.map(|item| format!("POST /orders {item}"));
    for count in 6..=items.len() {
        let lines = writes[..count].iter().map(String::as_str).chain(["GET /orders"]);
        let lines = Vec::from_iter(lines);
        pass(
            Fake::after(|shop, line, body| paged(shop, line, body, true), &lines)
                .checkpoint()
                .await,
        );
        pass(
            Fake::after(|shop, line, body| paged(shop, line, body, false), &lines)
                .checkpoint()
                .await,
        );
    }
}

#[tokio::test]
async fn a_probe_without_an_answer_is_left_out_and_leaves_a_doubt_if_no_other_shows_data() {
    let shop: Version = |shop, line, body| match line {
        _ if !line.starts_with("GET /poll") => IN_MEMORY(shop, line, body),
        _ if shop.now > 20 => (0, String::new()),
        _ => (200, String::new()),
    };
    let polls = Vec::from_iter((0..17).map(|number| format!("GET /poll/{number}")));
    let lines = Vec::from_iter(ORDERS.into_iter().chain(polls.iter().map(String::as_str)));
    assert_eq!(fault(Fake::after(shop, &lines).checkpoint().await).routes, ["/orders"]);

    let silent: Version = |shop, line, body| match line {
        "GET /orders" if shop.now >= ORDERS.len() => (0, String::new()),
        _ => IN_FILE(shop, line, body),
    };
    let limited: Version = |shop, line, body| match line {
        "GET /orders" if shop.now >= ORDERS.len() => (429, String::new()),
        _ => IN_FILE(shop, line, body),
    };
    for shop in [silent, limited] {
        let reason = "GET /orders gives no data, and no other request shows any".to_owned();
        assert_eq!(Fake::after(shop, &ORDERS).checkpoint().await, Verdict::Untested(reason));
    }
}

#[tokio::test]
async fn a_replay_that_differs_is_judged_unless_it_loses_a_write() {
    let mut fake = Fake::after(IN_MEMORY, &ORDERS);
    fake.failing_replays = vec![Replayed::Exactly];
    assert_eq!(fault(fake.checkpoint().await).routes, ["/orders"]);
    fake.failing_replays.push(Replayed::All);
    assert!(matches!(fake.checkpoint().await, Verdict::Untested(_)));
}

#[tokio::test]
async fn a_case_that_a_further_instance_fails_to_decide_is_a_doubt() {
    let in_memory: Version = |shop, line, body| count(shop.memory.at("n"), line, body);
    let mut fake = Fake::after(in_memory, &ORDERS);
    fake.failing_replays = vec![Replayed::Reads];
    assert!(matches!(fake.checkpoint().await, Verdict::Untested(_)));
}

#[tokio::test]
async fn a_failed_save_or_start_is_evidence_unless_the_machine_may_be_its_cause() {
    let mut fake = Fake::after(IN_FILE, &ORDERS);
    fake.restart = Err(Setback::Failure("no module".into()));
    assert_eq!(fault(fake.deploy(IN_FILE).await).kind, FaultKind::NotStarting);
    let obstacle = Some("the replay is too long".to_owned());
    let change = Change { is_new_version: true, obstacle, ..Change::default() };
    assert_eq!(fault(fake.rehearse(&change).await).kind, FaultKind::NotStarting);
    fake.restart = Err(Setback::Doubt("no room".into()));
    assert_eq!(fake.checkpoint().await, Verdict::Untested("no room".into()));
    fake.save = Err(Setback::Failure("exit code 1".into()));
    assert_eq!(fault(fake.checkpoint().await).kind, FaultKind::NotSaved);
}

fn is_loading(shop: &mut Instance, waits: usize) -> bool {
    shop.started > 0 && shop.memory.at("waits").len() < waits
}

#[tokio::test]
async fn a_503_is_repeated_while_the_program_may_still_start() {
    let slow: Version = |shop, line, body| {
        if is_loading(shop, 5) { (503, String::new()) } else { IN_FILE(shop, line, body) }
    };
    let locked: Version = |shop, line, body| {
        if is_loading(shop, 500) { (503, String::new()) } else { IN_FILE(shop, line, body) }
    };
    assert_eq!(pass(Fake::after(slow, &ORDERS).checkpoint().await).requests, 1);
    assert_eq!(fault(Fake::after(locked, &ORDERS).checkpoint().await).kind, FaultKind::Unavailable);
    for (old, kind) in [(locked, FaultKind::Unavailable), (IN_FILE, FaultKind::NotStarting)] {
        assert_eq!(fault(Fake::after(old, &ORDERS).deploy(locked).await).kind, kind);
    }
}

/// Keeps its sessions in memory, and its users in a file.
pub(super) fn members(shop: &mut Instance, line: &str, body: &str) -> (u16, String) {
    let is_known = shop.files.at("users") == body;
    match line {
        "POST /register" if is_known => return (409, String::new()),
        "POST /login" if !is_known => return (401, String::new()),
        "POST /register" | "POST /login" => {
            *shop.files.at("users") = body.to_owned();
            shop.cookie = format!("sid={}", shop.now);
            *shop.memory.at("sessions") += &shop.cookie;
            return (200, String::new());
        }
        _ => {}
    }
    if shop.cookie.is_empty() || !shop.memory.at("sessions").contains(&shop.cookie) {
        (401, String::new())
    } else if line.ends_with("/cart") {
        IN_MEMORY(shop, line, body)
    } else {
        IN_FILE(shop, line, body)
    }
}

pub(super) const SIGN_UP: [&str; 2] =
    [r#"POST /register {"pass":"x"}"#, r#"POST /login {"pass":"x"}"#];

#[tokio::test]
async fn a_lost_session_is_no_loss_but_its_cart_and_its_user_are() {
    let lines = [&SIGN_UP[..], &ORDERS].concat();
    let Pass { requests, notes, .. } = pass(Fake::after(members, &lines).checkpoint().await);
    assert!(requests == 1 && notes.is_empty(), "{notes:?}");

    let with_cart = [&lines[..], &["POST /cart rooibos"]].concat();
    let text = fault(Fake::after(members, &with_cart).checkpoint().await).text;
    assert_eq!(text, "GET /cart no longer shows what entry 6 wrote");

    let without_users: Version = |shop, line, body| {
        shop.files.at("users").clear();
        members(shop, line, body)
    };
    let text = fault(Fake::after(members, &lines).deploy(without_users).await).text;
    assert!(text.ends_with("cannot log in again"), "{text}");
}

/// Has a fixed user. Its form shows the session's token, and the number of orders if `counts`.
fn form(shop: &mut Instance, line: &str, footer: &str, counts: bool) -> (u16, String) {
    if line == "POST /login" {
        shop.cookie = format!("sid={}", shop.now);
        *shop.files.at("sessions") += &shop.cookie;
        return (200, String::new());
    }
    if shop.cookie.is_empty() || !shop.files.at("sessions").contains(&shop.cookie) {
        return (401, String::new());
    }
    let orders = shop.files.at("orders");
    if line == "POST /orders" {
        orders.push('.');
        return (201, String::new());
    }
    let count = if counts { orders.len() } else { 0 };
    (200, format!("{} {count} {footer}", shop.cookie))
}

const FILLING_IN: [&str; 3] = [SIGN_UP[1], "POST /orders", "GET /form"];

#[tokio::test]
async fn the_token_of_a_session_is_no_data_but_a_number_beside_it_is() {
    let old: Version = |shop, line, _body| form(shop, line, "v1", false);
    let new: Version = |shop, line, _body| form(shop, line, "v2", false);
    pass(Fake::after(old, &FILLING_IN).deploy(new).await);

    let counting: Version = |shop, line, _body| form(shop, line, "v1", true);
    let text = fault(Fake::after(counting, &FILLING_IN).deploy(new).await).text;
    assert!(text.contains("answers as if"), "{text}");
}

#[tokio::test]
async fn a_token_that_changes_with_each_restart_holds_no_checkpoint() {
    fn forget(shop: &mut Instance, names: &[&'static str]) {
        if shop.memory.at("started").is_empty() {
            shop.memory.at("started").push('.');
            names.iter().for_each(|name| shop.files.at(name).clear());
        }
    }
    let without_sessions: Version = |shop, line, _body| {
        forget(shop, &["sessions"]);
        form(shop, line, "", true)
    };
    pass(Fake::after(without_sessions, &FILLING_IN).checkpoint().await);
    let without_tokens: Version = |shop, line, _body| {
        forget(shop, &["sessions"]);
        form(shop, line, "", false)
    };
    pass(Fake::after(without_tokens, &FILLING_IN).checkpoint().await);
    let without_orders: Version = |shop, line, _body| {
        forget(shop, &["sessions", "orders"]);
        form(shop, line, "", true)
    };
    fault(Fake::after(without_orders, &FILLING_IN).checkpoint().await);
}

#[tokio::test]
async fn a_login_that_can_never_be_repeated_leaves_its_probes_out() {
    let lines = [&SIGN_UP[..1], &ORDERS].concat();
    let Pass { requests, notes, .. } = pass(Fake::after(members, &lines).checkpoint().await);
    assert!(requests == 0 && notes[0].contains("for lack of a login"), "{notes:?}");
}

/// Its login answers a challenge, so a repeated one fails, with the status of a good one. Without a
/// user, it shows an installer.
fn challenged(shop: &mut Instance, line: &str, body: &str, users: &'static str) -> (u16, String) {
    if line == "POST /install" {
        *shop.files.at(users) = "admin".to_owned();
    } else if shop.files.at(users).is_empty() {
        return (200, "installer".to_owned());
    } else if line == "GET /login" {
        shop.cookie = format!("sid={}", shop.now);
    } else if line == "POST /login" {
        if body == format!("nonce {}", shop.now) {
            *shop.memory.at("sessions") = shop.cookie.clone();
        }
    } else if shop.cookie.is_empty() || *shop.memory.at("sessions") != shop.cookie {
        let status = if shop.files.at("hides").is_empty() { 403 } else { 200 };
        shop.memory.at("forms").push('.');
        return (status, format!("log in {}", shop.memory.at("forms")));
    } else {
        return IN_FILE(shop, line, body);
    }
    (200, String::new())
}

#[tokio::test]
async fn a_login_with_a_challenge_raises_no_alarm_but_an_installer_does() {
    let denying: Version = |shop, line, body| challenged(shop, line, body, "users");
    let hiding: Version = |shop, line, body| {
        *shop.files.at("hides") = "yes".to_owned();
        challenged(shop, line, body, "users")
    };
    let empty: Version = |shop, line, body| challenged(shop, line, body, "others");
    let lines = [&["POST /install", "GET /login", "POST /login nonce 2"], &ORDERS[..]].concat();
    for old in [denying, hiding] {
        for verdict in [
            Fake::after(old, &lines).checkpoint().await,
            Fake::after(old, &lines).deploy(old).await,
        ] {
            assert!(pass(verdict).notes[0].contains("for lack of a login"));
        }
        assert_eq!(fault(Fake::after(old, &lines).deploy(empty).await).kind, FaultKind::LostData);
    }
    // Here the session had ended before.
    let logged_out = [&lines[..], &["POST /login nonce 7"]].concat();
    let ending: Version = |shop, line, body| {
        let answer = challenged(shop, line, body, "users");
        if shop.now == 7 {
            shop.memory.at("sessions").clear();
        }
        answer
    };
    fault(Fake::after(ending, &logged_out).deploy(empty).await);
}

#[tokio::test]
async fn public_data_is_checked_although_its_reader_cannot_log_in_again() {
    let shop: Version = |shop, line, body| {
        if line.ends_with("/orders") {
            IN_MEMORY(shop, line, body)
        } else {
            members(shop, line, body)
        }
    };
    let lines = [&SIGN_UP[..1], &ORDERS].concat();
    assert_eq!(fault(Fake::after(shop, &lines).checkpoint().await).routes, ["/orders"]);
}

#[tokio::test]
async fn a_status_page_about_saved_data_may_start_empty_but_a_queue_may_not() {
    let shop: Version = |shop, line, body| match line {
        "GET /jobs/status" | "GET /jobs" => IN_MEMORY(shop, line, body),
        "POST /orders" => (IN_MEMORY(shop, line, body).0, IN_FILE(shop, line, body).1),
        _ => IN_FILE(shop, line, body),
    };
    pass(Fake::after(shop, &[&ORDERS[..], &["GET /jobs/status"]].concat()).checkpoint().await);
    let mut queueing = Fake::after(shop, &[&ORDERS[..], &["GET /jobs"]].concat());
    assert_eq!(fault(queueing.checkpoint().await).routes, ["/jobs"]);
}
