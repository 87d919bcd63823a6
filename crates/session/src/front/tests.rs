//! The client side before middle tiers that answer as they are told.

use super::*;
use crate::{
    door::Door,
    saved::Saved,
    seal::{CLIENT_KEYS, ClientKey, TierKey, make_keys},
};
use http_body_util::Full;
use std::sync::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// What each request to a middle tier said: its number in the session, and its path.
type Heard = Arc<Mutex<Vec<String>>>;

/// A middle tier that answers each path with this text and the path, when it gets its turn.
async fn tier(text: &'static str, turns: Option<Arc<Semaphore>>) -> (Endpoint, Heard) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = Endpoint::parse(&listener.local_addr().unwrap().to_string()).unwrap();
    let heard = Heard::default();
    let told = Arc::clone(&heard);
    tokio::spawn(async move {
        loop {
            let (socket, _) = listener.accept().await.unwrap();
            let (told, turns) = (Arc::clone(&told), turns.clone());
            let service = service_fn(move |request: Request<Incoming>| {
                let (told, turns) = (Arc::clone(&told), turns.clone());
                async move {
                    let path = request.uri().path().to_owned();
                    let session = request.headers()["quorate-session"].to_str().unwrap().to_owned();
                    let number = session.split(' ').nth(1).unwrap();
                    told.lock().unwrap().push(format!("{number}{path}"));
                    if let Some(turns) = turns {
                        turns.acquire().await.unwrap().forget();
                    }
                    Ok::<_, Infallible>(Response::new(Full::new(Bytes::from(format!(
                        "{text}{path}"
                    )))))
                }
            });
            let server = hyper::server::conn::http1::Builder::new();
            tokio::spawn(server.serve_connection(TokioIo::new(socket), service));
        }
    });
    (endpoint, heard)
}

fn options(replicas: Vec<Endpoint>) -> Options {
    Options {
        listen: "127.0.0.1:0".parse().unwrap(),
        replicas,
        at_once: 4,
        timeout: Duration::from_secs(120),
        body_bytes_max: 1000,
        keys: Vec::new(),
        save: None,
        votes: true,
        tls: None,
        authorities: Default::default(),
    }
}

/// Asks as curl does, with a cookie; gives the whole answer.
async fn ask(address: SocketAddr, path: &str, cookie: &str) -> String {
    let mut socket = TcpStream::connect(address).await.unwrap();
    let head = format!("GET {path} HTTP/1.1\r\nHost: a\r\nCookie: {cookie}\r\n");
    socket.write_all(format!("{head}Connection: close\r\n\r\n").as_bytes()).await.unwrap();
    let mut answer = String::new();
    socket.read_to_string(&mut answer).await.unwrap();
    answer
}

#[tokio::test]
async fn one_that_answers_wrongly_is_outvoted_and_named() {
    let mut tiers = Vec::new();
    for text in ["right", "wrong", "right"] {
        tiers.push(tier(text, None).await.0);
    }
    let front = Front::open(options(tiers)).await.unwrap();
    let (address, mut incidents) = (front.address(), front.incidents());
    tokio::spawn(front.run());
    let answer = ask(address, "/a", "").await;
    assert!(answer.starts_with("HTTP/1.1 200") && answer.ends_with("right/a"), "{answer}");
    let incident = incidents.recv().await.unwrap();
    assert_eq!(incident.replica, Some(1));
    assert!(incident.reason.contains("`wrong/a`, elsewhere `right/a`"), "{incident:?}");
}

#[tokio::test]
async fn with_more_than_f_wrong_there_is_no_answer_and_the_reason_is_told() {
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let nobody = Endpoint::parse(&closed.local_addr().unwrap().to_string()).unwrap();
    let tiers = vec![tier("a", None).await.0, tier("b", None).await.0, nobody];
    let front = Front::open(options(tiers)).await.unwrap();
    let (address, mut incidents) = (front.address(), front.incidents());
    tokio::spawn(front.run());
    let answer = ask(address, "/", "").await;
    let silent = incidents.recv().await.unwrap();
    assert!(silent.replica == Some(2) && silent.reason.contains("no connection"), "{silent:?}");
    assert!(answer.starts_with("HTTP/1.1 502"), "{answer}");
    assert!(answer.contains("session-no-agreement") && answer.contains("elsewhere"), "{answer}");
}

#[tokio::test]
async fn a_slow_one_gets_all_requests_of_a_session_in_their_order_and_delays_nobody() {
    let turns = Arc::new(Semaphore::new(0));
    let (slow, heard) = tier("a", Some(Arc::clone(&turns))).await;
    let tiers = vec![tier("a", None).await.0, slow, tier("a", None).await.0];
    let front = Front::open(options(tiers)).await.unwrap();
    let address = front.address();
    tokio::spawn(front.run());
    let first = ask(address, "/0", "").await;
    let cookie = first.split("set-cookie: ").nth(1).unwrap().split(';').next().unwrap().to_owned();
    let began = Instant::now();
    for path in ["/1", "/2", "/3"] {
        assert!(ask(address, path, &cookie).await.ends_with(path));
    }
    assert!(heard.lock().unwrap().len() <= 1);
    turns.add_permits(4);
    while heard.lock().unwrap().len() < 4 && began.elapsed().as_secs() < 120 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(*heard.lock().unwrap(), ["0/0", "1/1", "2/2", "3/3"]);
}

#[tokio::test]
async fn an_exchange_behind_doors_is_saved_with_signatures_that_hold() {
    let folder = tempfile::tempdir().unwrap();
    let (keys, saved) = (folder.path().join("keys"), folder.path().join("saved"));
    make_keys(&keys, 3).unwrap();
    std::fs::create_dir(&saved).unwrap();
    let mut doors = Vec::new();
    for (id, text) in ["a", "a", "b"].into_iter().enumerate() {
        let key = TierKey::read(&keys.join(format!("r{id}.key"))).unwrap();
        let program = tier(text, None).await.0;
        let listen = "127.0.0.1:0".parse().unwrap();
        let door = Door::open(listen, program, key, 1000).await.unwrap();
        doors.push(Endpoint::parse(&door.address().to_string()).unwrap());
        tokio::spawn(door.run());
    }
    let keys = ClientKey::read(&keys.join(CLIENT_KEYS)).unwrap();
    let door = doors[0].address().parse().unwrap();
    let options = Options { keys: keys.clone(), save: Some(saved.clone()), ..options(doors) };
    let front = Front::open(options).await.unwrap();
    let address = front.address();
    tokio::spawn(front.run());
    assert!(ask(address, "/x", "").await.ends_with("a/x"));
    assert!(ask(door, "/x", "").await.starts_with("HTTP/1.1 403"), "a door let a stranger in");
    let path = std::fs::read_dir(&saved).unwrap().next().unwrap().unwrap().path();
    let text = std::fs::read_to_string(path).unwrap();
    let exchange: Saved = serde_json::from_str(&text).unwrap();
    assert_eq!(exchange.check(&keys), Some(vec![0, 1]));
    let changed: Saved = serde_json::from_str(&text.replace("\"/x\"", "\"/y\"")).unwrap();
    assert_eq!(changed.check(&keys), None);
}

#[tokio::test]
async fn a_door_finds_a_client_side_that_sends_different_requests() {
    let folder = tempfile::tempdir().unwrap();
    make_keys(folder.path(), 1).unwrap();
    let key = TierKey::read(&folder.path().join("r0.key")).unwrap();
    let (program, heard) = tier("a", None).await;
    let door = Door::open("127.0.0.1:0".parse().unwrap(), program, key, 1000).await.unwrap();
    let at = Endpoint::parse(&door.address().to_string()).unwrap();
    tokio::spawn(door.run());
    let key = ClientKey::read(&folder.path().join(CLIENT_KEYS)).unwrap().pop();
    let tier = Tier::new(at, key, false, 1000, &Default::default());
    let chain = |paths: [&str; 5]| {
        let session = Sessions::new(3).of(None, "ab").0;
        let mut lanes = session.turn.try_lock().unwrap();
        paths.map(|path| {
            let head = Request::get(path).body(()).unwrap().into_parts().0;
            Agreed::next(&head, Bytes::new(), "ab", &mut lanes, (7, None))
        })
    };
    let (ours, theirs) =
        (chain(["/a", "/b", "/c", "/d", "/e"]), chain(["/a", "/b", "/x", "/d", "/e"]));
    assert!(ours[1].request == theirs[1].request && ours[3].request != theirs[3].request);
    // To miss a request is no fault.
    assert!(tier.ask(&ours[0]).await.is_ok() && tier.ask(&ours[2]).await.is_ok());
    assert!(tier.ask(&theirs[3]).await.unwrap_err().contains("follows another one"));
    assert!(tier.ask(&theirs[4]).await.unwrap_err().contains("chain is broken"));
    assert_eq!(*heard.lock().unwrap(), ["0/a", "2/c"]);
}

#[tokio::test]
async fn an_offer_to_upgrade_is_ignored_unless_it_opens_a_websocket() {
    let mut tiers = Vec::new();
    for _ in 0..3 {
        tiers.push(tier("right", None).await.0);
    }
    let front = Front::open(options(tiers)).await.unwrap();
    let address = front.address();
    tokio::spawn(front.run());
    for (offer, status) in [("TLS/1.2", 200), ("h2c", 200), ("h2c, WebSocket", 501)] {
        let answer = ask(address, "/a", &format!("a=1\r\nUpgrade: {offer}")).await;
        assert!(answer.starts_with(&format!("HTTP/1.1 {status}")), "{offer}: {answer}");
    }
}

#[tokio::test]
async fn a_retry_under_one_idempotency_key_gets_the_first_answer_and_runs_nowhere() {
    let (first, heard) = tier("a", None).await;
    let (second, also_heard) = tier("a", None).await;
    let front = Front::open(options(vec![first, second, tier("b", None).await.0])).await.unwrap();
    let address = front.address();
    tokio::spawn(front.run());
    for key in ["k", "\"k\""] {
        let answer = ask(address, "/x", &format!("a=1\r\nIdempotency-Key: {key}")).await;
        assert!(answer.ends_with("a/x"), "{answer}");
    }
    assert_eq!(heard.lock().unwrap().len() + also_heard.lock().unwrap().len(), 2);
    let other = ask(address, "/y", "a=1\r\nIdempotency-Key: k").await;
    assert!(other.starts_with("HTTP/1.1 422"), "{other}");
}
