//! Load generator for the shop in `examples/session`: `shoppers URL CLIENTS SESSIONS`.
//!
//! Each client repeats the paper's 20 steps: it starts a session, lists the items, puts one into
//! the cart, views the cart, places the order (a transaction with three updates) and ends the
//! session. The output has the median time of a session and the number of sessions per minute.

use bytes::Bytes;
use http::{Method, Request, header};
use http_body_util::{BodyExt as _, Full};
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::TokioExecutor,
};
use std::{
    error::Error,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

type Shop = Client<HttpConnector, Full<Bytes>>;

/// The requests of a session: method, path, body and expected status.
const STEPS: [(&str, &str, &str, u16); 6] = [
    ("POST", "/session", r#"{"customer": "ada"}"#, 201),
    ("GET", "/items", "", 200),
    ("POST", "/cart", r#"{"item": 7, "quantity": 2}"#, 200),
    ("GET", "/cart", "", 200),
    ("POST", "/orders", "{}", 201),
    ("DELETE", "/session", "", 204),
];

async fn session(shop: &Shop, url: &str) -> Result<(), Box<dyn Error + Send + Sync>> {
    let mut cookies: Vec<(String, String)> = Vec::new();
    for (method, path, json, expected) in STEPS {
        let cookie: Vec<_> =
            cookies.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let request = Request::builder()
            .method(Method::from_bytes(method.as_bytes())?)
            .uri(format!("{url}{path}"))
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::COOKIE, cookie.join("; "))
            .body(Full::new(Bytes::from_static(json.as_bytes())))?;
        let response = shop.request(request).await?;
        let status = response.status().as_u16();
        for set in response.headers().get_all(header::SET_COOKIE) {
            let set = set.to_str()?.split(';').next().unwrap_or_default();
            let (name, value) = set.split_once('=').unwrap_or((set, ""));
            cookies.retain(|(known, _)| known != name);
            cookies.push((name.to_owned(), value.to_owned()));
        }
        let body = response.into_body().collect().await?.to_bytes();
        if status != expected {
            let body = String::from_utf8_lossy(&body).into_owned();
            return Err(format!("{method} {path}: {status} {body}").into());
        }
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error + Send + Sync>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [url, clients, sessions] = arguments.as_slice() else {
        return Err("usage: shoppers URL CLIENTS SESSIONS".into());
    };
    let (clients, sessions): (usize, usize) = (clients.parse()?, sessions.parse()?);
    let mut connector = HttpConnector::new();
    connector.set_nodelay(true);
    let shop: Shop = Client::builder(TokioExecutor::new()).build(connector);
    let (remaining, start) = (Arc::new(AtomicUsize::new(sessions)), Instant::now());
    let shoppers = (0..clients).map(|_| {
        let (shop, url, remaining) = (shop.clone(), url.clone(), Arc::clone(&remaining));
        tokio::spawn(async move {
            let mut times: Vec<Duration> = Vec::new();
            let take = |remaining: usize| remaining.checked_sub(1);
            while remaining.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok() {
                let start = Instant::now();
                session(&shop, &url).await?;
                times.push(start.elapsed());
            }
            Ok::<_, Box<dyn Error + Send + Sync>>(times)
        })
    });
    let mut times = Vec::new();
    for shopper in shoppers.collect::<Vec<_>>() {
        times.extend(shopper.await??);
    }
    let minutes = start.elapsed().as_secs_f64() / 60.0;
    times.sort();
    let median = times.get(times.len() / 2).copied().unwrap_or_default().as_secs_f64() * 1e3;
    println!("{clients}\t{median:.1}\t{:.0}", times.len() as f64 / minutes);
    Ok(())
}
