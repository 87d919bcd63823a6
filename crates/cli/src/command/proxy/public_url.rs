//! Finds the URL that the service treats as its own.
//!
//! No proof covers it, so the proxy asks all its gateways and uses the URL that a majority reports.
//! Until then it assumes the default of `public_urls`: the service's name, with TLS if any gateway
//! uses TLS.

use quorate_client::{Authorities, Call, Endpoint, plain_with};
use quorate_gateway::PUBLIC_URLS;
use quorate_proof::PublicUrl;
use std::time::{Duration, Instant};
use tokio::{sync::Mutex, task::JoinSet};

/// The timeout of the request to each gateway.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The time for which an agreed URL, or an assumed one, is cached.
const AGREED_TTL: Duration = Duration::from_secs(300);
const ASSUMED_TTL: Duration = Duration::from_secs(10);

/// The service's public URL, fetched on first use.
pub(super) struct ServiceUrl {
    name: String,
    gateways: Vec<Endpoint>,
    authorities: Authorities,
    /// The URL, and the time at which it expires.
    cached: Mutex<(PublicUrl, Instant)>,
}

impl ServiceUrl {
    pub(super) fn new(name: &str, gateways: Vec<Endpoint>, authorities: Authorities) -> Self {
        let is_by_tls = gateways.iter().any(Endpoint::is_by_tls);
        let assumed = PublicUrl::new(is_by_tls, name)
            .unwrap_or_else(|| PublicUrl { is_by_tls, authority: name.to_owned() });
        let cached = Mutex::new((assumed, Instant::now()));
        Self { name: name.to_owned(), gateways, authorities, cached }
    }

    /// Returns the URL, and refreshes it first if it has expired.
    pub(super) async fn get(&self) -> PublicUrl {
        let mut cached = self.cached.lock().await;
        if Instant::now() >= cached.1 {
            match self.fetch_majority().await {
                Some(url) => *cached = (url, Instant::now() + AGREED_TTL),
                None => cached.1 = Instant::now() + ASSUMED_TTL,
            }
        }
        cached.0.clone()
    }

    async fn fetch_majority(&self) -> Option<PublicUrl> {
        let mut requests = JoinSet::new();
        for gateway in self.gateways.clone() {
            let fields = vec![("host".to_owned(), self.name.clone())];
            let call = Call { fields, ..Call::get(PUBLIC_URLS, "?") };
            let authorities = self.authorities.clone();
            requests.spawn(async move { plain_with(&authorities, &gateway, call, TIMEOUT).await });
        }
        let mut votes = Vec::new();
        while let Some(answer) = requests.join_next().await {
            let page = answer.ok().and_then(Result::ok).filter(|page| page.status == 200);
            let text = page.as_ref().and_then(|page| std::str::from_utf8(&page.body).ok());
            let Some(url) = text.and_then(|text| url_for_host(text, &self.name)) else { continue };
            votes.push(url.clone());
            if 2 * votes.iter().filter(|other| **other == url).count() > self.gateways.len() {
                return Some(url);
            }
        }
        None
    }
}

/// Returns the URL in `list` that the service sees in requests whose `Host` is `name`.
fn url_for_host(list: &str, name: &str) -> Option<PublicUrl> {
    let urls = || list.lines().filter_map(PublicUrl::parse);
    urls().find(|url| url.is_host(name)).or_else(|| urls().next())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    async fn gateway(list: &'static str) -> Endpoint {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = Endpoint::parse(&listener.local_addr().unwrap().to_string()).unwrap();
        tokio::spawn(async move {
            let (mut socket, _) = listener.accept().await.unwrap();
            assert!(socket.read(&mut [0; 4096]).await.unwrap() > 0);
            let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", list.len());
            socket.write_all((head + list).as_bytes()).await.unwrap();
        });
        endpoint
    }

    #[tokio::test]
    async fn only_a_majority_of_gateways_decides_the_url() {
        let (www, other) = ("https://www.shop.example\n", "https://other.example\n");
        let both = "https://www.shop.example\nhttps://shop.example\n";
        for (lists, expected) in [
            (vec![other, www, www], "https://www.shop.example"),
            (vec![both], "https://shop.example"),
            (vec![other, www], "http://shop.example"),
            (vec![other, "", "no URL"], "http://shop.example"),
        ] {
            let mut gateways = Vec::new();
            for list in lists {
                gateways.push(gateway(list).await);
            }
            let url = ServiceUrl::new("shop.example", gateways, Authorities::of_system());
            assert_eq!(Some(url.get().await), PublicUrl::parse(expected));
        }
    }
}
