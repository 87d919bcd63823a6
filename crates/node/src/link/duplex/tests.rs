use super::*;
use crate::link::tls::Identity;
use quorate_config::settings::SharedSettings;
use quorate_crypto::{Role, SecretKey};
use quorate_types::{Chain, Digest, ReplicaId};
use std::time::Duration;
use tokio::io::AsyncReadExt as _;
use tokio::{
    io::{DuplexStream, duplex},
    net::TcpStream,
    sync::mpsc::{UnboundedReceiver, unbounded_channel},
    task::JoinHandle,
};

type Message = Vec<u8>;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The events of one end of a link.
struct End(UnboundedReceiver<LinkEvent<Message, Message>>);

impl End {
    fn new(queue_bytes: usize) -> (Duplex<Message, Message>, Self) {
        let (sender, events) = unbounded_channel();
        (Duplex::new("s0".to_owned(), queue_bytes, move |it| _ = sender.send(it)), Self(events))
    }

    /// Runs an end on a pipe. Returns it with the pipe's other end, and the reason why it closed.
    fn on_pipe(queue_bytes: usize) -> (Self, DuplexStream, JoinHandle<String>) {
        let ((link, end), (near, far)) = (Self::new(queue_bytes), duplex(1 << 16));
        let run = async move { link.run(near, pending::<()>()).await.unwrap_err().to_string() };
        (end, far, tokio::spawn(run))
    }

    async fn next(&mut self) -> LinkEvent<Message, Message> {
        timeout(TIMEOUT, self.0.recv()).await.expect("an event in time").expect("the link runs")
    }

    async fn up(&mut self) -> Outbox<Message> {
        let LinkEvent::Up(outbox, _) = self.next().await else { panic!("the link is not up") };
        outbox
    }

    async fn message(&mut self) -> (Message, Charge) {
        let LinkEvent::Message(message, charge) = self.next().await else { panic!("no message") };
        (message, charge)
    }

    async fn down(&mut self) {
        assert!(matches!(self.next().await, LinkEvent::Down));
    }
}

fn key(seed: u8) -> SecretKey {
    SecretKey::from_seed(Role::Tls, &[seed; 32])
}

fn identity_with(seed: u8, policy: u8, settings: &[(&str, &str)]) -> Identity {
    let settings = settings.iter().map(|(field, value)| ((*field).into(), (*value).into()));
    let (chain, settings) = (Chain::of(&Digest::ZERO), SharedSettings::default().with(settings));
    Identity::new(chain, &Digest([policy; 32]), settings, &key(seed)).unwrap()
}

fn identity(seed: u8) -> Identity {
    identity_with(seed, 7, &[])
}

fn framed(message: &Message) -> Vec<u8> {
    put_message(Vec::new(), message, message.len() + 4).unwrap()
}

/// Starts sequencer 0, and returns its end and its address.
async fn listening() -> (End, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (link, end) = End::new(PEER_QUEUE_BYTES);
    link.accept().listen(listener, identity(0).peer_acceptor(1, key(1).public()).unwrap());
    (end, address)
}

#[tokio::test]
async fn small_and_large_messages_arrive_in_order_in_both_directions() {
    let ((mut first, address), (link, mut second)) = (listening().await, End::new(1 << 30));
    link.dial(address, identity(1).peer_connector(key(0).public()).unwrap());
    let (mut from_first, mut from_second) = (first.up().await, second.up().await);
    let messages: Vec<_> =
        (0..).zip([0, 1, 3 << 20, 2, 300 << 10, 3]).map(|(n, size)| vec![n; size]).collect();
    for message in &messages {
        from_first.send(message.clone());
        from_second.send(message.clone());
    }
    for message in &messages {
        assert!(first.message().await.0 == *message && second.message().await.0 == *message);
    }
}

#[tokio::test]
async fn a_new_connection_replaces_the_old_one_and_gets_none_of_its_messages() {
    let (mut end, address) = listening().await;
    let connector = identity(1).peer_connector(key(0).public()).unwrap();
    let _old = dial(&address, &connector).await.unwrap();
    let mut to_old = end.up().await;
    let mut new = dial(&address, &connector).await.unwrap();
    end.down().await;
    let mut to_new = end.up().await;
    to_old.send(b"old".to_vec());
    to_new.send(b"new".to_vec());
    let mut length = 0;
    while length == 0 {
        length = new.read_u32().await.unwrap();
    }
    assert_eq!(read_exactly(&mut new, length as usize).await.unwrap(), b"\x03\0\0\0new");
}

#[tokio::test]
async fn a_dialler_returns_after_its_connection_was_closed() {
    let ((mut first, address), (link, mut second)) = (listening().await, End::new(8));
    link.dial(address, identity(1).peer_connector(key(0).public()).unwrap());
    first.up().await;
    second.up().await.send(vec![0; 9]);
    for end in [&mut second, &mut first] {
        end.down().await;
        end.up().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_message_arrives_and_a_silent_link_is_closed() {
    let (mut end, mut far, closed) = End::on_pipe(1 << 20);
    let _outbox = end.up().await;
    for byte in framed(&vec![7; 5]) {
        sleep(SILENCE_MAX - Duration::from_millis(100)).await;
        far.write_all(&[byte]).await.unwrap();
    }
    assert_eq!(end.message().await.0, [7; 5]);
    assert_eq!(closed.await.unwrap(), "the peer is silent");
    end.down().await;
    let mut heartbeats = Vec::new();
    far.read_to_end(&mut heartbeats).await.unwrap();
    assert!(heartbeats.len() >= 4 * 50 && heartbeats.iter().all(|byte| *byte == 0));
}

#[tokio::test(start_paused = true)]
async fn a_queue_that_overflows_closes_the_link() {
    for (queue_bytes, count, size) in
        [(1 << 20, 3, 400 << 10), (1 << 30, outbox::MESSAGES_MAX + 1, 0)]
    {
        let (mut end, _far, closed) = End::on_pipe(queue_bytes);
        let mut outbox = end.up().await;
        (0..count).for_each(|_| outbox.send(vec![0; size]));
        assert_eq!(closed.await.unwrap(), "the peer does not read its messages fast enough");
    }
}

#[tokio::test(start_paused = true)]
async fn a_link_is_not_read_while_its_messages_wait() {
    let (mut end, mut far, _closed) = End::on_pipe(1 << 20);
    let _outbox = end.up().await;
    let fitting = MESSAGE_BYTES_MAX / EVENT_BYTES_MIN;
    far.write_all(&framed(&vec![1]).repeat(fitting + 1)).await.unwrap();
    let mut held = Vec::new();
    for _ in 0..fitting {
        held.push(end.message().await);
    }
    assert!(timeout(3 * SILENCE_MAX, end.0.recv()).await.is_err(), "no message, and no closing");
    held.pop();
    assert_eq!(end.message().await.0, [1]);
}

#[tokio::test]
async fn a_malformed_or_oversized_message_closes_the_link() {
    for (bytes, reason) in [(&[0, 0, 0, 1, 9][..], "malformed"), (&[0xff; 4], "too long")] {
        let (_end, mut far, closed) = End::on_pipe(1 << 20);
        far.write_all(bytes).await.unwrap();
        assert!(closed.await.unwrap().contains(reason));
    }
}

/// Runs a handshake with replica 0, which knows replica 1 by key 1 and sequencer 0 by key 2.
async fn handshake(
    connector: Connector,
    replica: &Identity,
) -> (io::Result<()>, io::Result<Dialler>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let acceptor = replica.acceptor(vec![(ReplicaId(1), key(1).public())], &[key(2).public()]);
    let accepting = async { acceptor.unwrap().accept(listener.accept().await.unwrap().0).await };
    let (dialled, accepted) = tokio::join!(connector.connect(stream), accepting);
    (dialled.map(drop), accepted.map(|(dialler, _)| dialler))
}

#[tokio::test]
async fn a_key_is_accepted_only_with_the_protocol_of_its_role() {
    for (seed, as_sequencer, expected) in [
        (1, false, Some(Dialler::Replica(ReplicaId(1)))),
        (2, true, Some(Dialler::Sequencer(0))),
        (1, true, None),
        (2, false, None),
        (9, true, None),
    ] {
        let connector = match as_sequencer {
            true => identity(seed).replica_connector(key(0).public()),
            false => identity(seed).connector(key(0).public()),
        };
        let (dialled, accepted) = handshake(connector.unwrap(), &identity(0)).await;
        assert_eq!((dialled.is_ok(), accepted.ok()), (expected.is_some(), expected), "key {seed}");
    }
}

#[tokio::test]
async fn both_ends_compare_the_policy_and_the_settings_that_the_sequencer_states() {
    let replica = identity_with(0, 7, &[("service", "kv"), ("engine", "pbft")]);
    for (policy, stated, refusal) in [
        (7, ("service", "kv"), None),
        (7, ("service", "cart"), Some(("link-settings-differ", "`service`"))),
        (7, ("ordering.key_window", "9"), Some(("link-settings-differ", "`ordering.key_window`"))),
        (8, ("service", "kv"), Some(("link-policy-differs", "`policy`"))),
    ] {
        let connector = identity_with(2, policy, &[stated]).replica_connector(key(0).public());
        let (dialled, accepted) = handshake(connector.unwrap(), &replica).await;
        for error in [dialled.err(), accepted.err()] {
            let code = error.as_ref().map(|error| code_of(error, "link-refused"));
            assert_eq!(code, refusal.map(|(code, _)| code), "{stated:?}");
            assert!(error.zip(refusal).is_none_or(|(it, (_, name))| it.to_string().contains(name)));
        }
    }
}
