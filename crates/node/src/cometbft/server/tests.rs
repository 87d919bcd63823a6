use super::{
    super::{
        ReplicaHandles,
        abci::Empty,
        last_vote::tests::record,
        peers::{Message, Progress},
        server_parts,
        transaction::Transaction,
    },
    *,
};
use crate::{
    inbox::Inbox,
    peers::carrier::{self, BodyCarrier},
};
use bytes::Bytes;
use quorate_config::Config;
use quorate_crypto::ReplicaKeys;
use quorate_replica::bodies::{BODY_BYTES_MAX, Encoded};
use quorate_types::{Asked, Batch, Index, Item, ReplicaId, Salt, UnixMillis};
use tempfile::TempDir;
use tokio::{sync::mpsc, time::timeout};

/// A minimal ABCI client that plays CometBFT.
struct Mock {
    stream: UnixStream,
    buffer: BytesMut,
}

impl Mock {
    async fn send(&mut self, requests: &[RequestKind]) {
        let mut bytes = Vec::new();
        for request in requests {
            Request { kind: Some(request.clone()) }.encode_length_delimited(&mut bytes).unwrap();
        }
        self.stream.write_all(&bytes).await.unwrap();
    }

    /// Returns the next response, or `None` if none arrives soon.
    async fn receive(&mut self) -> Option<ResponseKind> {
        loop {
            if let Some(message) = next_message(&mut self.buffer).unwrap() {
                return Response::decode(message).unwrap().kind;
            }
            let read = self.stream.read_buf(&mut self.buffer);
            match timeout(Duration::from_millis(200), read).await {
                Ok(read) => assert_ne!(read.unwrap(), 0, "the server hung up"),
                Err(_) => return None,
            }
        }
    }
}

#[test]
fn the_parent_of_a_process_is_known() {
    let own = i32::try_from(std::process::id()).unwrap();
    assert_eq!(parent_of(own), std::os::unix::process::parent_id().try_into().ok());
    assert_eq!(parent_of(i32::MAX), None);
}

/// The ABCI server of a replica whose peers are silent.
struct Fixture {
    server: Arc<Server>,
    sealer: crate::cometbft::envelope::Sealer,
    carrier: Arc<BodyCarrier>,
    notices: Arc<Mutex<Vec<CometBftNotice>>>,
    passed: watch::Sender<Option<u64>>,
    certified: watch::Sender<u64>,
    /// Whether the log can be synced.
    syncs: Arc<AtomicBool>,
}

/// Loads the keys, with retries: another test's child process may hold their lock for a moment.
fn keys(config: &Config) -> ReplicaKeys {
    let load = || ReplicaKeys::load(&config.keys()).map(|(keys, _lock)| keys);
    for _ in 0..100 {
        match load() {
            Ok(keys) => return keys,
            Err(_) => std::thread::sleep(std::time::Duration::from_millis(50)),
        }
    }
    load().unwrap()
}

impl Fixture {
    fn new(config: &Config) -> Self {
        let carrier = BodyCarrier::new(carrier::CarrierParts {
            inline_bytes: quorate_replica::bodies::LARGE_BYTES,
            me: config.me(),
            committee: config.committee(),
            outlines: true,
            inbox: Arc::new(Inbox::new(4, 1)),
            malformed: Default::default(),
            is_forward: |_| false,
            is_transfer: |_| false,
        });
        let (notices, syncs) = (Arc::new(Mutex::new(Vec::new())), Arc::new(AtomicBool::new(true)));
        let (received, can_sync) = (Arc::clone(&notices), Arc::clone(&syncs));
        let (passed, certified) = (watch::Sender::new(None), watch::Sender::new(0));
        let replica = ReplicaHandles {
            carrier: Arc::clone(&carrier),
            notices: Arc::new(move |notice| received.lock().unwrap().push(notice)),
            passed: passed.subscribe(),
            certified: certified.subscribe(),
            backlog: watch::Sender::default().subscribe(),
            sync_log: Box::new(move || match can_sync.load(Relaxed) {
                true => Ok(()),
                false => Err(io::ErrorKind::StorageFull.into()),
            }),
        };
        let parts = Arc::new(server_parts(config, &keys(config), replica).unwrap());
        let (member, signer, domain) =
            (config.me(), keys(config).vote_signer(), parts.domain.clone());
        Self {
            sealer: crate::cometbft::envelope::Sealer { member, signer, domain },
            server: Arc::new(Server::new(parts, None)),
            carrier,
            notices,
            passed,
            certified,
            syncs,
        }
    }

    /// Returns the height that the server reports to a starting CometBFT.
    async fn info(&self) -> i64 {
        match self.server.answer(Some(RequestKind::Info(Empty {})), &mut 0).await.unwrap() {
            ResponseKind::Info(info) => info.last_block_height,
            other => panic!("{other:?}"),
        }
    }

    /// Commits a block that all peers have too, and returns the `retain_height`.
    async fn commit(&self, mut block: u64) -> i64 {
        self.passed.send_replace(Some(block));
        for peer in 1..4 {
            let progress = Message::Progress(Progress { committed: block, ..Progress::default() });
            self.server.parts.exchange.peers(|it, now| it.receive(now, ReplicaId(peer), progress));
        }
        match self.server.answer(Some(RequestKind::Commit(Empty {})), &mut block).await.unwrap() {
            ResponseKind::Commit(committed) => committed.retain_height,
            other => panic!("{other:?}"),
        }
    }

    fn connect(&self) -> Mock {
        let (stream, other) = UnixStream::pair().unwrap();
        let server = Arc::clone(&self.server);
        tokio::spawn(async move { server.serve_connection(other).await });
        Mock { stream, buffer: BytesMut::new() }
    }

    /// Returns the server's proposal for this pool.
    async fn propose(&self, pool: &[Bytes]) -> Vec<Bytes> {
        let txs = pool.iter().map(|tx| self.sealer.seal(5, tx).into()).collect();
        let request = PrepareProposal { max_tx_bytes: 1 << 20, txs, height: 5 };
        match self.server.answer(Some(RequestKind::PrepareProposal(request)), &mut 0).await.unwrap()
        {
            ResponseKind::PrepareProposal(proposal) => proposal.txs,
            other => panic!("{other:?}"),
        }
    }

    async fn votes_for(&self, txs: &[Bytes]) -> bool {
        // The time is renewed, so that the speed of the machine does not matter.
        self.votes_at(wall_clock(), &txs[1..]).await
    }

    async fn votes_at(&self, time: UnixMillis, txs: &[Bytes]) -> bool {
        let txs = [&[Transaction::Time(time).to_bytes().into()], txs].concat();
        let hash = Bytes::from_static(b"\xab\xcd");
        let request = RequestKind::ProcessProposal(ProcessProposal { txs, hash, height: 5 });
        let answer = self.server.answer(Some(request), &mut 0).await.unwrap();
        answer == ResponseKind::ProcessProposal(Decision::ACCEPT)
    }

    /// Decides the first block, and returns the batches that the replica gets.
    async fn decide(&self, txs: &[Bytes]) -> Vec<Option<Batch>> {
        let block = FinalizeBlock { height: 1, txs: txs.to_vec(), time: None };
        self.server.answer(Some(RequestKind::FinalizeBlock(block)), &mut 0).await.unwrap();
        match self.notices.lock().unwrap().pop() {
            Some(CometBftNotice::Decided(block)) => block.batches,
            other => panic!("{other:?}"),
        }
    }
}

fn cluster() -> (TempDir, Vec<Config>) {
    let folder = tempfile::tempdir().unwrap();
    let created =
        quorate_config::init(&quorate_config::ClusterPlan::example(folder.path())).unwrap();
    (folder, created.configs.iter().map(|path| Config::load(path).unwrap()).collect())
}

/// Returns a batch with a body of 2 MiB, and its transaction.
fn large(fixture: &Fixture) -> (Batch, Bytes) {
    let request = quorate_types::Request {
        method: "PUT".to_owned(),
        path: "/kv/large".to_owned(),
        query: "?".to_owned(),
        fields: Vec::new(),
        body: vec![7; 2 << 20].into(),
        salt: Salt([1; 16]),
        signature: None,
    };
    let items = vec![Item::Request(Asked { request: Arc::new(request), since: Index(0) })];
    let batch = Batch { time: UnixMillis(1), items };
    (batch.clone(), fixture.server.parts.bodies.transaction(batch).to_bytes().into())
}

#[tokio::test]
async fn a_block_names_a_large_body_which_is_on_disk_before_the_vote() {
    let (_folder, configs) = cluster();
    let (first, other) = (Fixture::new(&configs[0]), Fixture::new(&configs[1]));
    let (batch, tx) = large(&first);
    let block = first.propose(&[tx]).await;
    assert!(block.iter().map(Bytes::len).sum::<usize>() < 1_000);
    assert!(first.votes_for(&block).await && !other.votes_for(&block).await);
    assert_eq!(Fixture::new(&configs[0]).decide(&block).await, [Some(batch)], "after a restart");

    // A replica that missed the body waits until state transfer brings it past the block.
    assert!(timeout(Duration::from_millis(200), other.decide(&block)).await.is_err());
    other.passed.send_replace(Some(1));
    assert_eq!(other.decide(&block).await, []);
}

#[tokio::test]
async fn a_replica_that_missed_a_body_gets_it_from_the_disk_of_a_voter() {
    let (_folder, configs) = cluster();
    let first = Fixture::new(&configs[0]);
    let (batch, tx) = large(&first);
    let block = first.propose(&[tx]).await;
    assert!(first.votes_for(&block).await);
    let fixtures = [Fixture::new(&configs[0]), Fixture::new(&configs[1])];
    for (from, to) in [(0, 1), (1, 0)] {
        let (frames, mut link) = mpsc::unbounded_channel::<Bytes>();
        let receiver = Arc::clone(&fixtures[usize::from(to)].carrier);
        fixtures[usize::from(from)].carrier.start(Box::new(move |peer, frame| {
            let _ = (peer == ReplicaId(to)).then(|| frames.send(frame));
        }));
        tokio::spawn(async move {
            while let Some(frame) = link.recv().await {
                receiver.receive(ReplicaId(from), &frame);
            }
        });
    }
    let decided = timeout(Duration::from_secs(60), fixtures[1].decide(&block)).await;
    assert_eq!(decided.unwrap(), [Some(batch)]);
}

#[tokio::test]
async fn an_outline_of_bodies_that_the_proposer_lacks_leaves_the_pool_and_is_offered_again() {
    let (_folder, configs) = cluster();
    let (first, other) = (Fixture::new(&configs[0]), Fixture::new(&configs[1]));
    let (_, tx) = large(&first);
    assert_eq!(large(&first).1, tx, "CometBFT knows it by its bytes");
    let block = other.propose(std::slice::from_ref(&tx)).await;
    assert!(block.contains(&tx) && other.votes_for(&block).await);
    assert_eq!(first.decide(&block).await, []);
    assert_ne!(large(&first).1, tx);
}

#[tokio::test]
async fn after_a_proposal_with_bodies_has_failed_the_next_one_has_none() {
    let (_folder, configs) = cluster();
    let (first, other) = (Fixture::new(&configs[0]), Fixture::new(&configs[1]));
    let pool = [large(&first).1];
    let failed = first.propose(&pool).await;
    assert!(first.votes_for(&failed).await && !other.votes_for(&failed).await);
    let next = first.propose(&pool).await;
    assert!(next.contains(&pool[0]) && other.votes_for(&next).await);
}

#[tokio::test]
async fn oversized_bodies_get_no_vote_and_oversized_outlines_are_junk() {
    let (_folder, configs) = cluster();
    let fixture = Fixture::new(&configs[0]);
    let outline = |parts: Vec<Vec<u8>>| {
        let parts: Vec<Bytes> = parts.into_iter().map(Bytes::from).collect();
        let Encoded::Outline(outline) = fixture.carrier.outline(&parts) else {
            panic!("it is large")
        };
        outline
    };
    let too_long = outline(vec![vec![7; BODY_BYTES_MAX + 1]]);
    let mut block =
        fixture.propose(&[Transaction::Offered(0, too_long.clone()).to_bytes().into()]).await;
    assert_eq!(block.len(), 2, "it is not vouched for");
    block.push(Transaction::Vouched(too_long).to_bytes().into());
    assert!(!fixture.votes_for(&block).await);

    let half_a_block = outline([vec![vec![7; 1 << 20]; 11], vec![vec![7; 2 << 20]]].concat());
    assert_eq!(Transaction::read(&Transaction::Offered(0, half_a_block).to_bytes()), None);
}

#[tokio::test]
async fn a_proposer_does_not_vouch_for_an_outline_that_is_not_a_batch() {
    let (_folder, configs) = cluster();
    let fixture = Fixture::new(&configs[0]);
    let Encoded::Outline(junk) = fixture.carrier.outline(&Bytes::from(vec![7; 2 << 20])) else {
        panic!("it is large")
    };
    let pool = [Transaction::Offered(0, junk).to_bytes().into(), large(&fixture).1];
    let block = fixture.propose(&pool).await;
    let vouched: Vec<_> = block.iter().filter_map(|it| Transaction::vouched(it)).collect();
    assert_eq!(vouched, [Transaction::offered(&pool[1]).unwrap()]);
}

#[tokio::test]
async fn a_block_references_a_bounded_number_of_bytes() {
    let (_folder, configs) = cluster();
    let fixture = Fixture::new(&configs[0]);
    let outline = Transaction::offered(&large(&fixture).1).unwrap();
    let offer = |attempt| Transaction::Offered(attempt, outline.clone()).to_bytes().into();
    let mut block = fixture.propose(&(0..100).map(offer).collect::<Vec<_>>()).await;
    assert_eq!(block.len(), 1 + 2 * 35);
    assert!(fixture.votes_for(&block).await);
    block.push(block[1].clone());
    assert!(!fixture.votes_for(&block).await);
}

#[tokio::test]
async fn a_block_is_passed_on_at_once_and_committed_when_the_replica_has_it() {
    let (_folder, configs) = cluster();
    let fixture = Fixture::new(&configs[0]);
    let (Fixture { notices, passed, .. }, connect) = (&fixture, || fixture.connect());
    let height = |answer| match answer {
        Some(ResponseKind::Info(info)) => info.last_block_height,
        other => panic!("{other:?}"),
    };

    let mut mock = connect();
    mock.send(&[RequestKind::Info(Empty {}), RequestKind::Flush(Empty {})]).await;
    assert_eq!(mock.receive().await, None, "the replica does not know its last block yet");
    passed.send_replace(Some(0));
    assert_eq!(height(mock.receive().await), 0);
    assert_eq!(mock.receive().await, Some(ResponseKind::Flush(Empty {})));

    let block = FinalizeBlock { height: 1, ..FinalizeBlock::default() };
    mock.send(&[RequestKind::FinalizeBlock(block), RequestKind::Commit(Empty {})]).await;
    assert!(matches!(mock.receive().await, Some(ResponseKind::FinalizeBlock(_))));
    let blocks = |notices: &Mutex<Vec<CometBftNotice>>| notices.lock().unwrap().len();
    assert_eq!((mock.receive().await, blocks(notices)), (None, 1));
    passed.send_replace(Some(1));
    assert_eq!(mock.receive().await, Some(ResponseKind::Commit(CommitResponse::default())));

    // State transfer brought the replica far ahead. CometBFT starts again, and would refuse an
    // application that has more blocks than itself.
    passed.send_replace(Some(900));
    let mut mock = connect();
    mock.send(&[RequestKind::Info(Empty {})]).await;
    assert_eq!(height(mock.receive().await), 1);
}

#[tokio::test]
async fn info_names_a_block_only_after_its_commit() {
    let (_folder, configs) = cluster();
    let fixture = Fixture::new(&configs[0]);
    fixture.decide(&[]).await;
    fixture.passed.send_replace(Some(1));
    assert_eq!(fixture.info().await, 0);
    fixture.commit(1).await;
    assert_eq!(fixture.info().await, 1);
}

#[tokio::test]
async fn a_backdated_proposal_gets_no_vote() {
    let (_folder, configs) = cluster();
    let fixture = Fixture::new(&configs[0]);
    assert!(!fixture.votes_at(UnixMillis(wall_clock().0 - 20_000), &[]).await);
    assert!(fixture.votes_at(wall_clock(), &[]).await);
    assert!(!fixture.server.accepts(&ProcessProposal::default()).await, "it states no time");
}

#[tokio::test]
async fn after_a_restart_a_signed_prevote_is_repeated_whatever_the_clock_says() {
    let (_folder, configs) = cluster();
    let path =
        Fixture::new(&configs[0]).server.parts.home.path.join("data/priv_validator_state.json");
    std::fs::write(&path, record(2, Some("ABCD"))).unwrap();
    assert!(Fixture::new(&configs[0]).votes_at(UnixMillis(1), &[]).await);

    std::fs::write(&path, record(2, None)).unwrap();
    let fixture = Fixture::new(&configs[0]);
    assert!(!fixture.votes_at(wall_clock(), &[]).await);
    std::fs::write(&path, record(3, None)).unwrap();
    assert!(fixture.votes_at(wall_clock(), &[]).await, "the next round");
}

#[tokio::test]
async fn blocks_are_pruned_in_steps_and_only_below_a_durable_certificate() {
    let (_folder, configs) = cluster();
    let fixture = Fixture::new(&configs[0]);
    assert_eq!(fixture.commit(50_000).await, 0, "nothing is certified");
    fixture.certified.send_replace(11_700);
    fixture.syncs.store(false, Relaxed);
    assert_eq!(fixture.commit(50_001).await, 0);
    fixture.syncs.store(true, Relaxed);
    let heights =
        [fixture.commit(50_002).await, fixture.commit(50_003).await, fixture.commit(50_004).await];
    assert_eq!(heights, [1_000, 1_700, 0]);

    let without_log = Fixture::new(&configs[0]);
    without_log.passed.send_replace(Some(0));
    assert_eq!(without_log.info().await, 1_699);
}

#[tokio::test]
async fn a_proposal_that_would_remove_envelopes_from_the_pools_gets_no_vote() {
    let (_folder, configs) = cluster();
    let fixture = Fixture::new(&configs[0]);
    let (signer, domain) = (keys(&configs[1]).vote_signer(), fixture.server.parts.domain.clone());
    let sealer = super::super::envelope::Sealer { member: ReplicaId(1), signer, domain };
    assert!(!fixture.votes_at(wall_clock(), &[sealer.seal(0, b"batch").into()]).await);
}
