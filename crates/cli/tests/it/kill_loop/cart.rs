//! Clients of the built-in shopping cart. The ordered and the remaining items must add up.

use super::{
    load::{Acknowledged, LoadState},
    random::Random,
};
use bytes::Bytes;
use quorate_client::{Call, Client};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
    time::Duration,
};

/// The initial stock of each item that clients order.
const STOCK: [(&str, u64); 3] = [("tea", 1_000_000), ("jam", 1_000_000), ("honey", 1_000)];

/// How many orders are read back at the end.
const ORDERS_READ_BACK: usize = 50;

/// The clients' record of their orders.
#[derive(Debug, Default)]
pub(crate) struct Orders(Mutex<OrderBook>);

#[derive(Debug, Default)]
struct OrderBook {
    /// The response for each order number.
    answered: BTreeMap<u64, Bytes>,
    /// The confirmed quantity of each item.
    ordered: BTreeMap<&'static str, u64>,
    /// The quantity of each item in orders whose outcome is unknown.
    uncertain: BTreeMap<&'static str, u64>,
}

impl Orders {
    fn with<T>(&self, edit: impl FnOnce(&mut OrderBook) -> T) -> T {
        edit(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Opens a cart session, places one order, and closes the session.
pub(crate) async fn shop(shared: &LoadState, client: &Client, random: &mut Random) {
    let Some(opened) = send(shared, client, "POST", "/cart/sessions", Value::Null).await else {
        return;
    };
    let session = parsed(&opened)["session"].as_str().expect("a session").to_owned();
    let path = |rest: &str| format!("/cart/sessions/{session}{rest}");
    let item = random.one_of(&STOCK).0;
    let quantity = 1 + random.below(5);
    let wanted = json!({ "item": item, "quantity": quantity });
    let added = send(shared, client, "POST", &path("/items"), wanted).await;
    if added.is_none_or(|added| added.status != 200) {
        return;
    }
    shared.orders.with(|book| *book.uncertain.entry(item).or_default() += quantity);
    let Some(response) = send(shared, client, "POST", &path("/order"), Value::Null).await else {
        return;
    };
    shared.orders.with(|book| {
        *book.uncertain.entry(item).or_default() -= quantity;
        if response.status == 201 {
            *book.ordered.entry(item).or_default() += quantity;
            let bill = parsed(&response);
            assert_eq!(bill["items"], json!({ item: quantity }), "{response:?}");
            let number = bill["order"].as_u64().expect("a number");
            let before = book.answered.insert(number, response.body.clone());
            assert_eq!(before, None, "order {number} was assigned twice");
        } else {
            // Only honey runs out.
            assert_eq!((response.status, item), (409, "honey"), "{response:?}");
        }
    });
    let closed = send(shared, client, "DELETE", &path(""), Value::Null).await;
    assert!(closed.is_none_or(|closed| closed.status == 204));
}

async fn send(
    shared: &LoadState,
    client: &Client,
    method: &str,
    path: &str,
    json: Value,
) -> Option<Acknowledged> {
    tokio::time::sleep(Duration::from_millis(20)).await;
    let body = if json.is_null() { String::new() } else { json.to_string() };
    let call =
        Call { method: method.to_owned(), body: body.into(), ..Call::get(path.to_owned(), "?") };
    let sent = client.prepare(call).expect("a request that can be sent");
    shared.send_with_retries(client, &sent).await
}

fn parsed(response: &Acknowledged) -> Value {
    serde_json::from_slice(&response.body).expect("JSON")
}

/// Checks that the remaining stock is the initial stock minus the orders, and that orders are
/// unchanged. Returns how many items were ordered.
pub(crate) async fn check_stock(shared: &LoadState) -> u64 {
    let client = shared.client(0);
    let response = client.send(Call::get("/cart/items".to_owned(), "?")).await.expect("an answer");
    let items: Vec<Value> = serde_json::from_slice(&response.response.body).expect("JSON");
    let mut sum = 0;
    for (name, stock) in STOCK {
        let item = items.iter().find(|item| item["item"] == name).expect("each item");
        let sold = stock - item["left"].as_u64().expect("a number");
        let known = |quantities: &BTreeMap<&str, u64>| quantities.get(name).copied().unwrap_or(0);
        let (ordered, uncertain) =
            shared.orders.with(|book| (known(&book.ordered), known(&book.uncertain)));
        assert!(
            (ordered..=ordered + uncertain).contains(&sold),
            "{name}: {sold}, {ordered} + {uncertain}"
        );
        sum += ordered;
    }
    let orders = shared.orders.with(|book| book.answered.clone());
    for (number, body) in orders.iter().step_by(orders.len() / ORDERS_READ_BACK + 1) {
        let call = Call::get(format!("/cart/orders/{number}"), "?");
        let response = client.send(call).await.expect("an answer");
        assert_eq!(
            (response.response.status, &response.response.body),
            (200, body),
            "order {number}"
        );
    }
    sum
}
