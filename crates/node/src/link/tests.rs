use super::*;
use quorate_config::settings::SharedSettings;
use quorate_crypto::{Role, SecretKey};
use quorate_types::{Chain, Digest};
use tokio::{
    io::AsyncReadExt as _,
    sync::mpsc::{Receiver, Sender, channel},
};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The policy of all members of a chain.
const POLICY: Digest = Digest([7; 32]);

/// Forwards received frames to a channel. A connection is not read after a frame of bulk.
struct Collect(Sender<(ReplicaId, Bytes)>);

impl Receive for Collect {
    async fn receive(&self, from: ReplicaId, bytes: Bytes) -> io::Result<()> {
        let blocks = Self::is_bulk(&bytes);
        self.0.send((from, bytes)).await.map_err(io::Error::other)?;
        if blocks { std::future::pending().await } else { Ok(()) }
    }

    fn is_bulk(frame: &[u8]) -> bool {
        frame == b"bulk"
    }

    fn is_new(frame: &[u8]) -> bool {
        frame == b"new"
    }

    fn link(&self, _peer: ReplicaId, _up: bool) {}
}

struct Node {
    links: Links,
    received: Receiver<(ReplicaId, Bytes)>,
}

impl Node {
    async fn expect(&mut self) -> (ReplicaId, Bytes) {
        timeout(TIMEOUT, self.received.recv()).await.expect("in time").expect("open")
    }
}

fn key(seed: u8) -> SecretKey {
    SecretKey::from_seed(Role::Tls, &[seed; 32])
}

fn chain(text: &str) -> Chain {
    Chain::parse(text).unwrap()
}

fn ours() -> Chain {
    chain("0123456789abcdef")
}

async fn listener() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

/// Returns an address at which nobody ever answers a handshake.
async fn silent_address() -> String {
    let (listener, address) = listener().await;
    tokio::spawn(async move {
        let _listener = listener;
        std::future::pending::<()>().await;
    });
    address
}

fn node(listener: TcpListener, chain: Chain, key: &SecretKey, peers: &[Peer]) -> Node {
    let identity = Identity::new(chain, &POLICY, SharedSettings::default(), key).unwrap();
    node_with(listener, &identity, peers)
}

fn node_with(listener: TcpListener, identity: &Identity, peers: &[Peer]) -> Node {
    let (sender, received) = channel(1024);
    let receive = Arc::new(Collect(sender));
    let links = Links::start(listener, identity, peers, Vec::new(), receive).unwrap();
    Node { links, received }
}

fn peer(id: u16, address: &str, key: &SecretKey) -> Peer {
    Peer { id: ReplicaId(id), address: address.to_owned(), key: key.public() }
}

/// Starts two nodes that know each other.
async fn pair() -> (Node, Node) {
    let ((a, at_a), (b, at_b)) = (listener().await, listener().await);
    let a = node(a, ours(), &key(0), &[peer(1, &at_b, &key(1))]);
    let b = node(b, ours(), &key(1), &[peer(0, &at_a, &key(0))]);
    (a, b)
}

#[tokio::test]
async fn only_a_peer_of_this_release_gets_its_new_frames() {
    for (is_previous, expected) in [(false, "new"), (true, "last")] {
        let (a, at_a) = listener().await;
        let (b, at_b) = listener().await;
        let a = node(a, ours(), &key(0), &[peer(1, &at_b, &key(1))]);
        let identity = Identity::new(ours(), &POLICY, SharedSettings::default(), &key(1)).unwrap();
        let identity = if is_previous { identity.of_previous_release() } else { identity };
        let mut b = node_with(b, &identity, &[peer(0, &at_a, &key(0))]);
        a.links.send(ReplicaId(1), Bytes::from_static(b"first"));
        b.expect().await;
        for frame in ["new", "last"] {
            a.links.send(ReplicaId(1), frame.into());
        }
        assert_eq!(b.expect().await.1, expected);
    }
}

#[tokio::test]
async fn messages_arrive_in_order_with_their_sender() {
    let (mut a, mut b) = pair().await;
    for number in 0_u32..100 {
        a.links.send(ReplicaId(1), number.to_be_bytes().to_vec().into());
    }
    b.links.send(ReplicaId(0), Bytes::from_static(b"back"));
    for number in 0_u32..100 {
        let (from, bytes) = b.expect().await;
        assert_eq!((from, &bytes[..]), (ReplicaId(0), &number.to_be_bytes()[..]));
    }
    assert_eq!(a.expect().await, (ReplicaId(1), Bytes::from_static(b"back")));
    assert!(a.links.states().all(|state| state.up && state.dropped == 0));
}

#[tokio::test]
async fn the_largest_frame_arrives_whole() {
    let (a, mut b) = pair().await;
    let large: Bytes = (0..FRAME_BYTES_MAX).map(|i| (i % 251) as u8).collect::<Vec<_>>().into();
    a.links.send(ReplicaId(1), large.clone());
    assert!(b.expect().await.1 == large);
}

#[tokio::test]
async fn a_peer_that_starts_late_is_reached() {
    let ((a, at_a), (b, at_b)) = (listener().await, listener().await);
    drop(b);
    let mut a = node(a, ours(), &key(0), &[peer(1, &at_b, &key(1))]);
    a.links.send(ReplicaId(1), Bytes::from_static(b"early"));
    sleep(Duration::from_millis(100)).await;
    let again = TcpListener::bind(&at_b).await.unwrap();
    let mut b = node(again, ours(), &key(1), &[peer(0, &at_a, &key(0))]);
    assert_eq!(b.expect().await.1, &b"early"[..]);
    b.links.send(ReplicaId(0), Bytes::from_static(b"hello"));
    assert_eq!(a.expect().await.1, &b"hello"[..]);
}

/// Checks whether a link from this dialler to this listener carries a frame.
async fn carries(dialler: (Chain, &SecretKey), pinned: &SecretKey, listening: Chain) -> bool {
    let (b, at_b) = listener().await;
    let (a, at_a) = listener().await;
    let mut b = node(b, listening, &key(1), &[peer(0, &at_a, &key(0))]);
    let a = node(a, dialler.0, dialler.1, &[peer(1, &at_b, pinned)]);
    a.links.send(ReplicaId(1), Bytes::from_static(b"let me in"));
    let received = timeout(Duration::from_millis(500), b.received.recv()).await;
    matches!(received, Ok(Some(_)))
}

#[tokio::test]
async fn only_members_of_the_same_chain_can_link() {
    assert!(carries((ours(), &key(0)), &key(1), ours()).await, "the control");
    assert!(!carries((ours(), &key(9)), &key(1), ours()).await, "a key of no member dialled");
    assert!(!carries((ours(), &key(0)), &key(9), ours()).await, "another key was pinned");
    let other = chain("fedcba9876543210");
    assert!(!carries((other, &key(0)), &key(1), ours()).await, "another chain");
}

/// Runs a handshake, and returns the errors of the dialler and the acceptor.
async fn handshake(
    dialler: &Identity,
    acceptor: &Identity,
) -> (Option<io::Error>, Option<io::Error>) {
    let (listener, address) = listener().await;
    let connector = dialler.connector(key(1).public()).unwrap();
    let acceptor = acceptor.acceptor(vec![(ReplicaId(0), key(0).public())], &[]).unwrap();
    let dialling = async { connector.connect(TcpStream::connect(&address).await.unwrap()).await };
    let accepting = async { acceptor.accept(listener.accept().await.unwrap().0).await };
    // Neither end is dropped before both have ended.
    let (dialled, accepted) = tokio::join!(dialling, accepting);
    (dialled.err(), accepted.err())
}

#[tokio::test]
async fn a_member_that_was_made_for_another_policy_is_refused_by_a_code_of_its_own() {
    let acceptor = Identity::new(ours(), &POLICY, SharedSettings::default(), &key(1)).unwrap();
    let same = Identity::new(ours(), &POLICY, SharedSettings::default(), &key(0)).unwrap();
    let (dialled, accepted) = handshake(&same, &acceptor).await;
    assert!(dialled.is_none() && accepted.is_none(), "{dialled:?} {accepted:?}");

    let other =
        Identity::new(ours(), &Digest([8; 32]), SharedSettings::default(), &key(0)).unwrap();
    let (dialled, accepted) = handshake(&other, &acceptor).await;
    assert_eq!(code_of(&dialled.unwrap(), "link-refused"), "link-policy-differs");
    assert_eq!(code_of(&accepted.unwrap(), UNKNOWN_PEER), "link-policy-differs");

    let foreign =
        Identity::new(chain("fedcba9876543210"), &POLICY, SharedSettings::default(), &key(0))
            .unwrap();
    let (dialled, accepted) = handshake(&foreign, &acceptor).await;
    assert_eq!(code_of(&dialled.unwrap(), "link-refused"), "link-refused");
    assert_eq!(code_of(&accepted.unwrap(), UNKNOWN_PEER), UNKNOWN_PEER);
}

#[tokio::test]
async fn members_with_another_setting_are_refused_by_its_name_and_outdated_ones_with_the_way_out() {
    let with = |field: &str, value: &str, seed: u8| {
        let settings = SharedSettings::default().with([(field.to_owned(), value.to_owned())]);
        Identity::new(ours(), &POLICY, settings, &key(seed)).unwrap()
    };
    let acceptor = with("genesis_ms", "1", 1);
    let (dialled, accepted) = handshake(&with("genesis_ms", "2", 0), &acceptor).await;
    for refused in [dialled.unwrap(), accepted.unwrap()] {
        assert_eq!(code_of(&refused, "link-refused"), "link-settings-differ");
        assert!(refused.to_string().contains("`genesis_ms`"), "{refused}");
    }
    let (dialled, accepted) = handshake(&with("genesis_ms", "1", 0), &acceptor).await;
    assert!(dialled.is_none() && accepted.is_none(), "{dialled:?} {accepted:?}");
    let slower = with("ordering.view_timeout_ms", "1", 1);
    let (dialled, accepted) = handshake(&with("ordering.view_timeout_ms", "2", 0), &slower).await;
    assert!(dialled.is_none() && accepted.is_none(), "{dialled:?} {accepted:?}");
    let (dialled, accepted) =
        handshake(&Identity::outdated(ours(), &POLICY, &key(0)), &acceptor).await;
    for refused in [dialled.unwrap(), accepted.unwrap()] {
        assert!(refused.to_string().contains("upgrade through 0.8.0"), "{refused}");
    }
}

#[tokio::test]
async fn a_members_key_determines_its_id() {
    // Replica 2 dials. Only its key determines its id.
    let (b, at_b) = listener().await;
    let nowhere = &silent_address().await;
    let members = [peer(0, nowhere, &key(0)), peer(2, nowhere, &key(2))];
    let mut b = node(b, ours(), &key(1), &members);
    let (c, _) = listener().await;
    let c = node(c, ours(), &key(2), &[peer(1, &at_b, &key(1))]);
    c.links.send(ReplicaId(1), Bytes::from_static(b"x"));
    assert_eq!(b.expect().await.0, ReplicaId(2));
}

#[tokio::test]
async fn a_dialler_that_names_no_protocol_is_refused() {
    let (b, at_b) = listener().await;
    let mut b = node(b, ours(), &key(1), &[peer(0, &silent_address().await, &key(0))]);
    let identity = Identity::without_alpn(&key(0));
    let connector = identity.connector(key(1).public()).unwrap();
    let stream = TcpStream::connect(&at_b).await.unwrap();
    // The handshake itself may succeed, but no frame is accepted afterwards.
    if let Ok(mut link) = connector.connect_unchecked(stream).await {
        let mut frame = Vec::new();
        put_frame(&mut frame, b"hello");
        let _ = link.write_all(&frame).await;
    }
    assert!(timeout(Duration::from_millis(300), b.received.recv()).await.is_err());
}

#[tokio::test]
async fn garbage_and_plain_text_end_the_connection_and_nothing_else() {
    let (mut a, b) = pair().await;
    let address = {
        let (c, at_c) = listener().await;
        let _keep = node(c, ours(), &key(1), &[peer(0, &silent_address().await, &key(0))]);
        at_c
    };
    for garbage in [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0; 64], &[0xff; 4096], &[0x16, 3, 1]] {
        let mut stream = TcpStream::connect(&address).await.unwrap();
        stream.write_all(garbage).await.unwrap();
        let mut answer = Vec::new();
        // An alert may arrive. The connection closes at the latest when the handshake times out.
        let ended = timeout(HANDSHAKE_TIMEOUT + TIMEOUT, stream.read_to_end(&mut answer)).await;
        assert!(ended.is_ok(), "{garbage:?} is still connected");
    }
    b.links.send(ReplicaId(0), Bytes::from_static(b"still here"));
    assert_eq!(a.expect().await.1, &b"still here"[..]);
}

/// Opens a raw authenticated link to replica 1.
async fn raw(at: &str) -> impl AsyncRead + AsyncWrite + Unpin {
    let identity = Identity::new(ours(), &POLICY, SharedSettings::default(), &key(0)).unwrap();
    let connector = identity.connector(key(1).public()).unwrap();
    connector.connect(TcpStream::connect(at).await.unwrap()).await.unwrap().0
}

#[tokio::test]
async fn an_oversized_frame_of_a_member_ends_its_link_and_the_next_one_works() {
    let (b, at_b) = listener().await;
    let mut b = node(b, ours(), &key(1), &[peer(0, &silent_address().await, &key(0))]);
    let mut link = raw(&at_b).await;
    let length = u32::try_from(FRAME_BYTES_MAX + 1).unwrap();
    link.write_all(&length.to_be_bytes()).await.unwrap();
    let mut end = Vec::new();
    let _ = timeout(TIMEOUT, link.read_to_end(&mut end)).await.expect("the link ends");
    let mut link = raw(&at_b).await;
    let mut frame = Vec::new();
    put_frame(&mut frame, b"well");
    link.write_all(&frame).await.unwrap();
    link.flush().await.unwrap();
    assert_eq!(b.expect().await.1, &b"well"[..]);
}

#[tokio::test]
async fn a_second_link_of_a_member_replaces_the_first() {
    let (b, at_b) = listener().await;
    let mut b = node(b, ours(), &key(1), &[peer(0, &silent_address().await, &key(0))]);
    let (mut first, mut second) = (raw(&at_b).await, raw(&at_b).await);
    let mut frame = Vec::new();
    put_frame(&mut frame, b"second");
    second.write_all(&frame).await.unwrap();
    second.flush().await.unwrap();
    assert_eq!(b.expect().await.1, &b"second"[..]);
    let mut end = Vec::new();
    let _ = timeout(TIMEOUT, first.read_to_end(&mut end)).await.expect("the first link ends");
}

#[tokio::test]
async fn unknown_peers_that_hold_handshakes_open_do_not_keep_a_member_out() {
    let (b, at_b) = listener().await;
    let mut b = node(b, ours(), &key(1), &[peer(0, &silent_address().await, &key(0))]);
    let mut held = Vec::new();
    for _ in 0..200 {
        let mut unknown_peer = TcpStream::connect(&at_b).await.unwrap();
        // The beginning of a handshake whose rest never comes.
        unknown_peer.write_all(&[0x16, 3, 1, 2, 0]).await.unwrap();
        held.push(unknown_peer);
    }
    let mut link = raw(&at_b).await;
    let mut frame = Vec::new();
    put_frame(&mut frame, b"member");
    link.write_all(&frame).await.unwrap();
    link.flush().await.unwrap();
    assert_eq!(b.expect().await.1, &b"member"[..]);
    // Most of them are evicted already, and the rest time out.
    for mut unknown_peer in held {
        let _ = timeout(TIMEOUT, unknown_peer.read_to_end(&mut Vec::new())).await.expect("closed");
    }
}

#[tokio::test]
async fn a_peer_is_not_up_while_only_one_direction_works() {
    let ((a, _), (b, at_b)) = (listener().await, listener().await);
    let a = node(a, ours(), &key(0), &[peer(1, &at_b, &key(1))]);
    let mut b = node(b, ours(), &key(1), &[peer(0, &silent_address().await, &key(0))]);
    a.links.send(ReplicaId(1), Bytes::from_static(b"heard"));
    b.expect().await;
    assert!(a.links.states().chain(b.links.states()).all(|state| !state.up));
}

#[tokio::test]
async fn a_vote_does_not_wait_behind_bulk() {
    let (a, mut b) = pair().await;
    for frame in ["first", "bulk", "vote"] {
        a.links.send(ReplicaId(1), frame.into());
        assert_eq!(b.expect().await.1, frame);
    }
}

#[tokio::test(start_paused = true)]
async fn a_link_stays_up_while_one_frame_takes_a_minute() {
    let ((near, far), (sender, mut received)) = (tokio::io::duplex(64), channel(1));
    tokio::spawn(async move { incoming::receive_all(ReplicaId(0), far, &Collect(sender)).await });
    let ((mut reader, mut writer), mut frame) = (split(near), Vec::new());
    put_frame(&mut frame, &[7; 600]);
    let sending = async {
        for part in frame.chunks(10) {
            writer.write_all(part).await.unwrap();
            sleep(HEARTBEAT).await;
        }
    };
    tokio::select! {
        error = read_heartbeats(&mut reader) => panic!("{error}"),
        () = sending => assert_eq!(received.recv().await.unwrap().1.len(), 600),
    }
}
