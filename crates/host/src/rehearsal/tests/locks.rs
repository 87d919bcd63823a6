//! Refusals that a restart must keep, and those that may end.

use super::{
    cases::{IN_FILE, ORDERS, SIGN_UP, fault, members, pass},
    program::{Fake, Instance, Version},
};
use crate::rehearsal::{routes::DiscardedRoutes, script::Change};

/// Locks its account after three wrong codes.
pub(super) fn locking(failures: &mut String, line: &str, code: &str) -> (u16, String) {
    let status = match code {
        _ if line != "POST /enter" => 200,
        _ if failures.len() >= 3 => 429,
        "4711" => 200,
        _ => {
            failures.push('.');
            401
        }
    };
    (status, String::new())
}

const LOCKS_IN_MEMORY: Version = |shop, line, code| locking(shop.memory.at("n"), line, code);
pub(super) const LOCKS_IN_FILE: Version =
    |shop, line, code| locking(shop.files.at("n"), line, code);

pub(super) const ATTEMPTS: [&str; 5] =
    ["GET /", "POST /enter 1", "POST /enter 2", "POST /enter 3", "POST /enter 4711"];

#[tokio::test]
async fn a_lock_in_memory_is_lost_even_before_anybody_has_met_it() {
    for lines in [&ATTEMPTS[..], &ATTEMPTS[..4]] {
        for verdict in [
            Fake::after(LOCKS_IN_MEMORY, lines).checkpoint().await,
            Fake::after(LOCKS_IN_MEMORY, lines).deploy(LOCKS_IN_FILE).await,
        ] {
            assert_eq!(fault(verdict).text, "POST /enter is no longer refused");
        }
        pass(Fake::after(LOCKS_IN_FILE, lines).checkpoint().await);
    }
    pass(Fake::after(LOCKS_IN_MEMORY, &ATTEMPTS[..2]).checkpoint().await);
    let open: Version = |_shop, _line, _code| (200, String::new());
    pass(Fake::after(LOCKS_IN_FILE, &ATTEMPTS).deploy(open).await);
}

#[tokio::test]
async fn the_hold_of_a_lock_ends_when_that_expires_or_is_discarded() {
    let held = fault(Fake::after(LOCKS_IN_MEMORY, &ATTEMPTS).checkpoint().await);
    let expiring: Version = |shop, line, code| {
        let failures = if shop.is_later { "later" } else { "n" };
        locking(shop.memory.at(failures), line, code)
    };
    let change = Change { earlier: held.evidence, ..Change::default() };
    assert!(pass(Fake::after(expiring, &ATTEMPTS).rehearse(&change).await).covers_evidence);
    let change = Change { discarded: DiscardedRoutes::among(&held.routes), ..change };
    assert!(pass(Fake::after(LOCKS_IN_MEMORY, &ATTEMPTS).rehearse(&change).await).covers_evidence);
}

#[tokio::test]
async fn a_quota_that_only_the_rehearsal_uses_up_is_no_lock() {
    // The log leaves one request of its quota, which the control's first witness takes.
    let shop: Version = |shop, line, body| {
        let counts = shop.is_later || shop.now < 5;
        let used = shop.memory.at("used");
        used.extend(counts.then_some('.'));
        if used.len() > 6 { (429, String::new()) } else { IN_FILE(shop, line, body) }
    };
    pass(Fake::after(shop, &[&["GET /about"], &ORDERS[..]].concat()).checkpoint().await);
    let banning: Version = |shop, line, code| match shop.memory.at("n").len() {
        3.. => (429, String::new()),
        _ => LOCKS_IN_MEMORY(shop, line, code),
    };
    assert_eq!(fault(Fake::after(banning, &ATTEMPTS).checkpoint().await).routes[0], "/enter");
}

#[tokio::test]
async fn a_used_coupon_is_checked_in_a_new_session() {
    fn redeem(shop: &mut Instance, line: &str, body: &str, is_saved: bool) -> (u16, String) {
        let answer = members(shop, line, body);
        let used = if is_saved { shop.files.at("used") } else { shop.memory.at("used") };
        if line != "POST /redeem" || answer.0 == 401 {
            return answer;
        }
        (if std::mem::replace(used, body.to_owned()) == body { 409 } else { 204 }, String::new())
    }
    let lines = [&SIGN_UP[..], &["POST /redeem 17"]].concat();
    let forgetting: Version = |shop, line, body| redeem(shop, line, body, false);
    assert_eq!(fault(Fake::after(forgetting, &lines).checkpoint().await).routes, ["/redeem"]);
    pass(Fake::after(|shop, line, body| redeem(shop, line, body, true), &lines).checkpoint().await);
}

/// Its tokens never expire, but `POST /logout` puts one on a list.
fn revoking(shop: &mut Instance, line: &str, body: &str) -> (u16, String) {
    if line == "POST /login" {
        shop.cookie = format!("sid={};", shop.now);
    } else if shop.cookie.is_empty() || shop.memory.at("revoked").contains(&shop.cookie) {
        return (401, String::new());
    } else if line == "POST /logout" {
        *shop.memory.at("revoked") += &shop.cookie;
    } else {
        return IN_FILE(shop, line, body);
    }
    (200, String::new())
}

#[tokio::test]
async fn a_revoked_token_must_stay_denied() {
    let lines = [&SIGN_UP[1..], &ORDERS, &["POST /logout"]].concat();
    let text = fault(Fake::after(revoking, &lines).checkpoint().await).text;
    assert_eq!(text, "GET /orders is no longer refused");
}

#[tokio::test]
async fn the_data_behind_an_ended_session_is_checked() {
    fn ending(shop: &mut Instance, line: &str, body: &str) -> (u16, String) {
        if line == "POST /logout" {
            shop.memory.at("sessions").clear();
            return (200, String::new());
        }
        members(shop, line, body)
    }
    let lines = [&SIGN_UP[..], &ORDERS, &["POST /logout"]].concat();
    assert_eq!(pass(Fake::after(ending, &lines).checkpoint().await).requests, 1);
    let lines = [&SIGN_UP[..], &["POST /cart rooibos", "GET /cart", "POST /logout"]].concat();
    assert_eq!(fault(Fake::after(ending, &lines).checkpoint().await).routes, ["/cart"]);
}

#[tokio::test]
async fn a_lock_that_answers_403_is_lost_too() {
    let shop: Version = |shop, line, code| {
        let line = line.replace("login", "enter");
        let (status, body) = locking(shop.memory.at("n"), &line, code);
        (if status == 429 { 403 } else { status }, body)
    };
    let lines = ["POST /login 1", "POST /login 2", "POST /login 3", "POST /login 4"];
    assert_eq!(fault(Fake::after(shop, &lines).checkpoint().await).routes, ["/login"]);
}

#[tokio::test]
async fn a_link_that_works_once_must_stay_used() {
    fn redeem(used: &mut String) -> (u16, String) {
        (
            if std::mem::replace(used, "yes".to_owned()).is_empty() { 200 } else { 409 },
            String::new(),
        )
    }
    let mut forgetting = Fake::after(|shop, _, _| redeem(shop.memory.at("used")), &["GET /gift"]);
    assert_eq!(fault(forgetting.checkpoint().await).text, "GET /gift is no longer refused");
    pass(
        Fake::after(|shop, _, _| redeem(shop.files.at("used")), &["GET /gift"]).checkpoint().await,
    );
}

#[tokio::test]
async fn a_page_for_visitors_without_a_session_lifts_no_refusal() {
    let shop: Version = |shop, line, body| match members(shop, line, body) {
        (401, _) => (200, "Please log in".to_owned()),
        _ if line == "POST /admin" => (422, String::new()),
        answer => answer,
    };
    pass(Fake::after(shop, &[&SIGN_UP[..], &["POST /admin 1"]].concat()).checkpoint().await);
}

#[tokio::test]
async fn a_quota_of_one_route_that_the_repeats_use_up_is_no_lock() {
    let shop: Version = |shop, line, code| {
        let attempts = shop.memory.at("attempts");
        attempts.extend((line == "POST /login").then_some('.'));
        let status = if code == "4711" { 200 } else { 403 };
        (if attempts.len() > 3 && line == "POST /login" { 429 } else { status }, String::new())
    };
    pass(Fake::after(shop, &["POST /login 1", "POST /login 4711"]).checkpoint().await);
}
