//! Writes that change no file, and those that change one outside the volumes.

use super::{
    cases::{IN_FILE, IN_MEMORY, ORDERS, SIGN_UP, fault, pass},
    program::{Fake, Instance, Version},
};
use crate::rehearsal::{routes::DiscardedRoutes, script::Change};

const EVENTS: [&str; 2] = ["POST /events oolong", "POST /events sencha"];

/// Only `GET /report` shows its events.
const COLLECTING: Version = |shop, line, body| match line {
    "POST /events" | "GET /report" => IN_MEMORY(shop, line, body),
    "POST /notes" => (201, std::mem::replace(shop.files.at("note"), body.to_owned())),
    _ => (404, String::new()),
};

#[tokio::test]
async fn a_write_without_a_trace_is_held_until_it_is_read_or_discarded() {
    let held = fault(Fake::after(COLLECTING, &EVENTS).checkpoint().await);
    assert_eq!(held.text, "POST /events changes no file, and nothing shows its data");
    let change = Change { earlier: held.evidence, ..Change::default() };
    for (later, text) in
        [("POST /notes tea", "POST /events changes"), ("GET /report", "GET /report")]
    {
        let mut fake = Fake::after(COLLECTING, &[&EVENTS[..], &[later]].concat());
        assert!(fault(fake.rehearse(&change).await).text.starts_with(text), "{later}");
    }
    let change = Change { discarded: DiscardedRoutes::among(&held.routes), ..change };
    assert!(pass(Fake::after(COLLECTING, &EVENTS).rehearse(&change).await).covers_evidence);
}

#[tokio::test]
async fn a_search_and_a_login_store_nothing_but_an_echo_or_a_number_is_no_search() {
    let searching: Version = |_shop, line, body| match line {
        "POST /events" => (200, format!("{} hits for {body}", usize::from(body == "oolong"))),
        _ => (200, String::new()),
    };
    let lines = [&EVENTS[..], &SIGN_UP].concat();
    pass(Fake::after(searching, &lines).checkpoint().await);
    let echoing: Version = |_shop, line, body| match line {
        "POST /events" => (201, format!("stored {body}")),
        _ => (404, String::new()),
    };
    let numbering: Version = |shop, line, _body| {
        shop.memory.at("events").extend((line == "POST /events").then_some('.'));
        (if line == "POST /events" { 201 } else { 404 }, shop.memory.at("events").len().to_string())
    };
    for shop in [echoing, numbering] {
        assert_eq!(fault(Fake::after(shop, &EVENTS).checkpoint().await).routes, ["/events"]);
    }
}

#[tokio::test]
async fn an_upload_outside_the_volumes_is_lost_but_a_cache_is_not() {
    let shop: Version = |shop, line, body| {
        match line {
            "POST /photos" => *shop.outside.at("srv/uploads/1") = body.to_owned(),
            "GET /orders" => *shop.outside.at("srv/pages/orders") = IN_FILE(shop, line, body).1,
            "GET /once" if shop.now < 9 => *shop.outside.at("srv/compiled/once") = "code".into(),
            _ => {}
        }
        IN_FILE(shop, line, body)
    };
    let lines = [&ORDERS[..], &["GET /once"; 5]].concat();
    pass(Fake::after(shop, &lines).checkpoint().await);
    let lines = [&lines[..], &["POST /photos pixels"]].concat();
    for verdict in
        [Fake::after(shop, &lines).checkpoint().await, Fake::after(shop, &lines).deploy(shop).await]
    {
        let held = fault(verdict);
        assert_eq!(held.text, "requests have changed /srv/uploads, outside the volumes");
        assert!(held.remedy().unwrap().contains("`--edition 6 --volume /srv/uploads`"));
    }
}

#[tokio::test]
async fn a_write_that_serves_as_a_probe_restores_nothing() {
    fn profile(place: &mut String, line: &str, body: &str) -> Option<(u16, String)> {
        if line == "POST /profile" {
            body.clone_into(place);
        }
        (line == "GET /profile").then(|| (200, place.clone()))
    }
    let in_memory: Version = |shop, line, body| {
        profile(shop.memory.at("profile"), line, body).unwrap_or_else(|| orders(shop, line, body))
    };
    let outside: Version = |shop, line, body| {
        profile(shop.outside.at("srv/photos/1"), line, body);
        orders(shop, line, body)
    };
    fn orders(shop: &mut Instance, line: &str, body: &str) -> (u16, String) {
        IN_FILE(shop, if line == "POST /orders" { line } else { "GET /orders" }, body)
    }
    let lines = [&ORDERS[..], &["POST /profile gardener"]].concat();
    assert_eq!(fault(Fake::after(in_memory, &lines).checkpoint().await).routes, ["/profile"]);
    assert_eq!(fault(Fake::after(outside, &lines).checkpoint().await).routes, ["srv/photos"]);
}

#[tokio::test]
async fn an_invalid_form_and_a_page_that_ignores_the_method_store_nothing() {
    let site: Version = |_shop, line, body| match line {
        "POST /contact" => (200, format!(r#"<p>Too short</p><input value="{body}">"#)),
        _ => (200, "<h1>Welcome</h1>".to_owned()),
    };
    pass(Fake::after(site, &["POST /contact hello", "POST / payload"]).checkpoint().await);
}

#[tokio::test]
async fn one_route_that_stays_unavailable_hides_no_loss() {
    let shop: Version = |shop, line, body| match line {
        "GET /vault" if shop.started > 0 => (503, String::new()),
        "GET /vault" => (200, String::new()),
        _ => IN_MEMORY(shop, line, body),
    };
    let lines = [&ORDERS[..], &["GET /vault"]].concat();
    assert_eq!(fault(Fake::after(shop, &lines).checkpoint().await).routes, ["/orders"]);
}
