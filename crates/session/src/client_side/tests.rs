//! Tests of the client side with mock instances.

use super::*;
use crate::{
    RefusedRetries,
    auth::{CLIENT_KEYS, ClientKey, InstanceKey, generate_keys},
    listener::{serve_connections, serve_http},
    saved::SavedExchange,
    sidecar::Sidecar,
};
use std::{os::unix::fs::MetadataExt as _, sync::Mutex};
use tokio::io::AsyncReadExt as _;

/// The requests that an instance received: the number in the session, and the path.
type Received = Arc<Mutex<Vec<String>>>;

/// Starts an instance that replies with `text` and the path. Each reply takes one of `permits`.
async fn mock_instance(
    text: &'static str,
    permits: Option<Arc<Semaphore>>,
) -> (Endpoint, Received) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = Endpoint::parse(&listener.local_addr().unwrap().to_string()).unwrap();
    let received = Received::default();
    let log = Arc::clone(&received);
    tokio::spawn(async move {
        loop {
            let (socket, _) = listener.accept().await.unwrap();
            let (log, permits) = (Arc::clone(&log), permits.clone());
            let handle = move |request: Request<Incoming>| {
                let (log, permits) = (Arc::clone(&log), permits.clone());
                async move {
                    let path = request.uri().path().to_owned();
                    let session = request.headers()["quorate-session"].to_str().unwrap().to_owned();
                    let number = session.split(' ').nth(1).unwrap();
                    log.lock().unwrap().push(format!("{number}{path}"));
                    if let Some(permits) = permits {
                        permits.acquire().await.unwrap().forget();
                    }
                    Response::new(Bytes::from(format!("{text}{path}")))
                }
            };
            tokio::spawn(serve_http(socket, HEADER_TIMEOUT, true, handle));
        }
    });
    (endpoint, received)
}

fn options(replicas: Vec<Endpoint>) -> ClientSideOptions {
    ClientSideOptions {
        listen: "127.0.0.1:0".parse().unwrap(),
        replicas,
        workers: 0,
        concurrency: 4,
        timeout: Duration::from_secs(120),
        body_bytes_max: 1000,
        keys: Vec::new(),
        save: None,
        votes: true,
        tls: None,
        authorities: Default::default(),
    }
}

/// Sends a request with a cookie, and returns the raw response.
async fn get(address: SocketAddr, path: &str, cookie: &str) -> String {
    let mut socket = TcpStream::connect(address).await.unwrap();
    let head = format!("GET {path} HTTP/1.1\r\nHost: a\r\nCookie: {cookie}\r\n");
    socket.write_all(format!("{head}Connection: close\r\n\r\n").as_bytes()).await.unwrap();
    let mut answer = String::new();
    socket.read_to_string(&mut answer).await.unwrap();
    answer
}

#[tokio::test]
async fn an_instance_with_a_wrong_reply_is_outvoted_and_reported() {
    let mut instances = Vec::new();
    for text in ["right", "wrong", "right"] {
        instances.push(mock_instance(text, None).await.0);
    }
    let client_side = ClientSide::open(options(instances)).await.unwrap();
    let (address, mut incidents) = (client_side.address(), client_side.incidents());
    tokio::spawn(client_side.run());
    let answer = get(address, "/a", "").await;
    assert!(answer.starts_with("HTTP/1.1 200") && answer.ends_with("right/a"), "{answer}");
    let incident = incidents.recv().await.unwrap();
    assert_eq!(incident.replica, Some(1));
    assert!(incident.reason.contains("`wrong/a` instead of `right/a`"), "{incident:?}");
}

#[tokio::test]
async fn with_more_than_f_faulty_instances_the_client_gets_an_error_with_the_reason() {
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let unreachable = Endpoint::parse(&closed.local_addr().unwrap().to_string()).unwrap();
    let instances =
        vec![mock_instance("a", None).await.0, mock_instance("b", None).await.0, unreachable];
    let client_side = ClientSide::open(options(instances)).await.unwrap();
    let (address, mut incidents) = (client_side.address(), client_side.incidents());
    tokio::spawn(client_side.run());
    let answer = get(address, "/", "").await;
    let silent = incidents.recv().await.unwrap();
    assert!(silent.replica == Some(2) && silent.reason.contains("no connection"), "{silent:?}");
    assert!(answer.starts_with("HTTP/1.1 502"), "{answer}");
    assert!(answer.contains("session-no-agreement") && !answer.contains("instead of"), "{answer}");
    assert!(incidents.recv().await.unwrap().reason.contains("instead of"));
}

#[tokio::test]
async fn a_slow_instance_gets_a_sessions_requests_in_order_and_delays_nobody() {
    let permits = Arc::new(Semaphore::new(0));
    let (slow, received) = mock_instance("a", Some(Arc::clone(&permits))).await;
    let instances = vec![mock_instance("a", None).await.0, slow, mock_instance("a", None).await.0];
    let client_side = ClientSide::open(options(instances)).await.unwrap();
    let address = client_side.address();
    tokio::spawn(client_side.run());
    let first = get(address, "/0", "").await;
    let cookie = first.split("set-cookie: ").nth(1).unwrap().split(';').next().unwrap().to_owned();
    for path in ["/1", "/2", "/3"] {
        assert!(get(address, path, &cookie).await.ends_with(path));
    }
    assert!(received.lock().unwrap().len() <= 1);
    permits.add_permits(4);
    wait_until(async || received.lock().unwrap().len() == 4).await;
    assert_eq!(*received.lock().unwrap(), ["0/0", "1/1", "2/2", "3/3"]);
}

#[tokio::test]
async fn an_exchange_through_sidecars_is_saved_with_valid_signatures() {
    let folder = tempfile::tempdir().unwrap();
    let (keys, saved) = (folder.path().join("keys"), folder.path().join("saved"));
    generate_keys(&keys, 3).unwrap();
    std::fs::create_dir(&saved).unwrap();
    let mut sidecars = Vec::new();
    for (id, text) in ["a", "a", "b"].into_iter().enumerate() {
        let key = InstanceKey::read(&keys.join(format!("r{id}.key"))).unwrap();
        let program = mock_instance(text, None).await.0;
        let listen = "127.0.0.1:0".parse().unwrap();
        let sidecar =
            Sidecar::open(listen, program, key, 1000, RefusedRetries::default()).await.unwrap();
        sidecars.push(Endpoint::parse(&sidecar.address().to_string()).unwrap());
        tokio::spawn(sidecar.run());
    }
    let keys = ClientKey::read(&keys.join(CLIENT_KEYS)).unwrap();
    let sidecar = sidecars[0].address().parse().unwrap();
    let options =
        ClientSideOptions { keys: keys.clone(), save: Some(saved.clone()), ..options(sidecars) };
    let client_side = ClientSide::open(options).await.unwrap();
    let address = client_side.address();
    tokio::spawn(client_side.run());
    assert!(get(address, "/x", "").await.ends_with("a/x"));
    assert!(
        get(sidecar, "/x", "").await.starts_with("HTTP/1.1 403"),
        "a request without a MAC passed"
    );
    let path = std::fs::read_dir(&saved).unwrap().next().unwrap().unwrap().path();
    assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o600);
    let text = std::fs::read_to_string(path).unwrap();
    let exchange: SavedExchange = serde_json::from_str(&text).unwrap();
    assert_eq!(exchange.check(&keys), Some(vec![0, 1]));
    let changed: SavedExchange = serde_json::from_str(&text.replace("\"/x\"", "\"/y\"")).unwrap();
    assert_eq!(changed.check(&keys), None);
}

#[tokio::test]
async fn a_sidecar_detects_a_client_side_that_sends_different_requests() {
    let folder = tempfile::tempdir().unwrap();
    generate_keys(folder.path(), 1).unwrap();
    let key = InstanceKey::read(&folder.path().join("r0.key")).unwrap();
    let (program, received) = mock_instance("a", None).await;
    let sidecar = Sidecar::open(
        "127.0.0.1:0".parse().unwrap(),
        program,
        key,
        1000,
        RefusedRetries::default(),
    )
    .await
    .unwrap();
    let endpoint = Endpoint::parse(&sidecar.address().to_string()).unwrap();
    tokio::spawn(sidecar.run());
    let key = ClientKey::read(&folder.path().join(CLIENT_KEYS)).unwrap().pop();
    let instance = Instance::new(endpoint, key, &options(Vec::new()));
    let chain = |paths: [&str; 5]| {
        let session = Sessions::new(3).find_or_create(None, "ab").0;
        let mut state = session.state.try_lock().unwrap();
        paths.map(|path| {
            let head = Request::get(path).body(()).unwrap().into_parts().0;
            OutgoingRequest::next(&head, Bytes::new(), "ab", &mut state, 7, None)
        })
    };
    let (ours, theirs) =
        (chain(["/a", "/b", "/c", "/d", "/e"]), chain(["/a", "/b", "/x", "/d", "/e"]));
    assert!(ours[1].name == theirs[1].name && ours[3].name != theirs[3].name);
    // An instance may miss a request.
    assert!(instance.send(&ours[0]).await.is_ok() && instance.send(&ours[2]).await.is_ok());
    assert!(instance.send(&theirs[3]).await.unwrap_err().contains("different previous request"));
    assert!(instance.send(&theirs[4]).await.unwrap_err().contains("chain is broken"));
    assert_eq!(*received.lock().unwrap(), ["0/a", "2/c"]);
}

#[tokio::test]
async fn an_offer_to_upgrade_is_ignored_unless_it_opens_a_websocket() {
    let mut instances = Vec::new();
    for _ in 0..3 {
        instances.push(mock_instance("right", None).await.0);
    }
    let client_side = ClientSide::open(options(instances)).await.unwrap();
    let address = client_side.address();
    tokio::spawn(client_side.run());
    for (offer, status) in [("TLS/1.2", 200), ("h2c", 200), ("h2c, WebSocket", 501)] {
        let answer = get(address, "/a", &format!("a=1\r\nUpgrade: {offer}")).await;
        assert!(answer.starts_with(&format!("HTTP/1.1 {status}")), "{offer}: {answer}");
    }
}

#[tokio::test]
async fn a_retry_with_the_same_idempotency_key_gets_the_first_response_and_does_not_run() {
    let (first, received) = mock_instance("a", None).await;
    let (second, also_received) = mock_instance("a", None).await;
    let client_side =
        ClientSide::open(options(vec![first, second, mock_instance("b", None).await.0]))
            .await
            .unwrap();
    let address = client_side.address();
    tokio::spawn(client_side.run());
    for key in ["k", "\"k\""] {
        let answer = get(address, "/x", &format!("a=1\r\nIdempotency-Key: {key}")).await;
        assert!(answer.ends_with("a/x"), "{answer}");
    }
    assert_eq!(received.lock().unwrap().len() + also_received.lock().unwrap().len(), 2);
    let other = get(address, "/y", "a=1\r\nIdempotency-Key: k").await;
    assert!(other.starts_with("HTTP/1.1 422"), "{other}");
}

/// Starts a server that stops when the returned sender is dropped.
fn stoppable(
    run: impl FnOnce(BoxFuture<'static, ()>) -> BoxFuture<'static, ()>,
) -> (tokio::sync::oneshot::Sender<()>, tokio::task::JoinHandle<()>) {
    let (stop, stopped) = tokio::sync::oneshot::channel();
    (stop, tokio::spawn(run(Box::pin(async move { drop(stopped.await) }))))
}

async fn wait_until(mut condition: impl AsyncFnMut() -> bool) {
    let start = Instant::now();
    while !condition().await {
        assert!(start.elapsed().as_secs() < 120, "the condition never held");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Opens a sidecar for each program, and a client side in front of them.
async fn sealed(programs: Vec<Endpoint>, refused: &[RefusedRetries]) -> (ClientSide, Vec<Sidecar>) {
    let folder = tempfile::tempdir().unwrap();
    generate_keys(folder.path(), 3).unwrap();
    let mut sidecars = Vec::new();
    for (id, (program, refused)) in programs.into_iter().zip(refused).enumerate() {
        let key = InstanceKey::read(&folder.path().join(format!("r{id}.key"))).unwrap();
        let listen = "127.0.0.1:0".parse().unwrap();
        sidecars.push(Sidecar::open(listen, program, key, 1000, refused.clone()).await.unwrap());
    }
    let endpoint = |sidecar: &Sidecar| Endpoint::parse(&sidecar.address().to_string()).unwrap();
    let keys = ClientKey::read(&folder.path().join(CLIENT_KEYS)).unwrap();
    let options = ClientSideOptions { keys, ..options(sidecars.iter().map(endpoint).collect()) };
    (ClientSide::open(options).await.unwrap(), sidecars)
}

#[tokio::test]
async fn a_stopping_client_side_and_its_sidecars_finish_the_open_request_and_accept_no_other() {
    let permits = Arc::new(Semaphore::new(0));
    let (program, received) = mock_instance("a", Some(Arc::clone(&permits))).await;
    let (client_side, sidecars) = sealed(vec![program; 3], &<[_; 3]>::default()).await;
    let address = client_side.address();
    let mut addresses = Vec::from_iter(sidecars.iter().map(Sidecar::address));
    addresses.push(address);
    let mut servers = vec![stoppable(|stop| client_side.run_until(stop))];
    for sidecar in sidecars {
        servers.push(stoppable(|stop| sidecar.run_until(stop, Duration::from_secs(120))));
    }
    let mut idle = TcpStream::connect(address).await.unwrap();
    let answer = tokio::spawn(get(address, "/open", ""));
    wait_until(async || received.lock().unwrap().len() == 3).await;
    let running = Vec::from_iter(servers.into_iter().map(|(_stop, running)| running));
    for address in addresses {
        wait_until(async || TcpStream::connect(address).await.is_err()).await;
    }
    assert_eq!(idle.read(&mut [0]).await.unwrap(), 0);
    assert!(!running.iter().any(|server| server.is_finished()));
    permits.add_permits(3);
    assert!(answer.await.unwrap().ends_with("a/open"));
    for server in running {
        server.await.unwrap();
    }
}

#[tokio::test]
async fn a_retry_that_the_gate_refused_gets_a_fixed_409_instead_of_the_programs_5xx() {
    let (mut programs, refused) = (Vec::new(), <[RefusedRetries; 3]>::default());
    for noted in refused.clone() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        programs.push(Endpoint::parse(&listener.local_addr().unwrap().to_string()).unwrap());
        let handle = move |request: Request<Incoming>| {
            if request.uri().query() == Some("refused") {
                noted.note(request.headers()["quorate-request"].to_str().unwrap().to_owned());
            }
            let response = Response::builder().status(&request.uri().path()[1..]);
            std::future::ready(response.body(Bytes::from("own")).unwrap())
        };
        let serve = move |socket| serve_http(socket, HEADER_TIMEOUT, true, handle.clone());
        tokio::spawn(serve_connections(listener, 9, serve));
    }
    let (client_side, sidecars) = sealed(programs, &refused).await;
    let address = client_side.address();
    for server in sidecars.into_iter().map(Sidecar::run).chain([client_side.run()]) {
        tokio::spawn(server);
    }
    // The instances vote on these bytes, and their sidecars may run different releases.
    let fixed = "{\"title\":\"idempotency-key-had-effect\",\"status\":409,\"detail\":\"an earlier \
        request with this Idempotency-Key may have made all or some of its changes, and its \
        response is lost; a retry changes nothing, so read the data\
        \",\"code\":\"idempotency-key-had-effect\"}";
    for (path, status, body) in
        [("/500?refused", 409, fixed), ("/400?refused", 400, "own"), ("/500", 500, "own")]
    {
        let answer = get(address, path, "").await;
        assert!(answer.starts_with(&format!("HTTP/1.1 {status}")), "{answer}");
        assert!(answer.ends_with(body), "{answer}");
    }
}
