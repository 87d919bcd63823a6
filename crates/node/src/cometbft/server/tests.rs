use super::{
    super::{
        Notice,
        abci::{FinalizeBlock, Nothing, PrepareProposal, Proposal},
        shelf::Shelf,
        transaction::Transaction,
    },
    *,
};
use crate::{
    carrier::{self, Carrier},
    config::Config,
    inbox::Inbox,
    run::Exchanged,
};
use bytes::Bytes;
use quorate_crypto::ReplicaKeys;
use quorate_replica::bodies::{BODY_BYTES_MAX, Encoded};
use quorate_types::{Asked, Batch, Index, Item, ReplicaId, Salt, UnixMillis};
use std::{sync::Mutex, time::Duration};
use tempfile::TempDir;
use tokio::{sync::mpsc, time::timeout};

/// What CometBFT does, in as few words.
struct Mock {
    stream: UnixStream,
    arrived: BytesMut,
}

impl Mock {
    async fn ask(&mut self, asks: &[Ask]) {
        let mut bytes = Vec::new();
        for ask in asks {
            Request { ask: Some(ask.clone()) }.encode_length_delimited(&mut bytes).unwrap();
        }
        self.stream.write_all(&bytes).await.unwrap();
    }

    /// The next answer, unless there is none yet.
    async fn hear(&mut self) -> Option<Answer> {
        loop {
            if let Some(message) = next_message(&mut self.arrived).unwrap() {
                return Response::decode(message).unwrap().answer;
            }
            let read = self.stream.read_buf(&mut self.arrived);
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
    assert_eq!(parent_of(own), Some(std::os::unix::process::parent_id()));
    assert_eq!(parent_of(i32::MAX), None);
}

/// A replica's side, whose peers say nothing.
struct Rig {
    server: Arc<Server>,
    carrier: Arc<Carrier<Exchanged>>,
    said: Arc<Mutex<Vec<Notice>>>,
    passed: watch::Sender<Option<u64>>,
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

impl Rig {
    fn new(config: &Config) -> Self {
        let home = Arc::new(Home::make(config, &keys(config)).unwrap());
        let carrier = Carrier::new(carrier::Parts {
            me: config.me(),
            committee: config.committee(),
            outlines: true,
            inbox: Arc::new(Inbox::new(4, 1)),
            malformed: Default::default(),
            is_forward: |_| false,
            is_transfer: |_| false,
        });
        let shelf = Shelf::open(home.path.join("bodies")).unwrap();
        let said = Arc::new(Mutex::new(Vec::new()));
        let ((passed, told), heard) = (watch::channel(None), Arc::clone(&said));
        let server = Arc::new(Server {
            application: Application { app_hash: vec![1; 32].into(), nodes: Default::default() },
            home,
            bodies: BlockBodies::new(Arc::clone(&carrier), shelf),
            notices: Arc::new(move |notice| heard.lock().unwrap().push(notice)),
            passed: told,
            guard: Arc::default(),
        });
        Self { server, carrier, said, passed }
    }

    fn connect(&self) -> Mock {
        let (stream, other) = UnixStream::pair().unwrap();
        let server = Arc::clone(&self.server);
        tokio::spawn(async move { server.converse(other).await });
        Mock { stream, arrived: BytesMut::new() }
    }

    /// What it proposes of this pool.
    async fn propose(&self, pool: &[Bytes]) -> Vec<Bytes> {
        let ask = PrepareProposal { max_tx_bytes: 1 << 20, txs: pool.to_vec() };
        match self.server.answer(Some(Ask::PrepareProposal(ask)), &mut 0).await.unwrap() {
            Answer::PrepareProposal(proposal) => proposal.txs,
            other => panic!("{other:?}"),
        }
    }

    async fn votes_for(&self, txs: &[Bytes]) -> bool {
        let ask = Ask::ProcessProposal(Proposal { txs: txs.to_vec() });
        let answer = self.server.answer(Some(ask), &mut 0).await.unwrap();
        answer == Answer::ProcessProposal(Judged::ACCEPT)
    }

    /// The batches that the replica is given of the first block.
    async fn decide(&self, txs: &[Bytes]) -> Vec<Option<Batch>> {
        let block = FinalizeBlock { height: 1, txs: txs.to_vec(), time: None };
        self.server.answer(Some(Ask::FinalizeBlock(block)), &mut 0).await.unwrap();
        match self.said.lock().unwrap().pop() {
            Some(Notice::Decided(block)) => block.batches,
            other => panic!("{other:?}"),
        }
    }
}

fn cluster() -> (TempDir, Vec<Config>) {
    let folder = tempfile::tempdir().unwrap();
    let made = crate::init(&crate::Plan::example(folder.path())).unwrap();
    (folder, made.configs.iter().map(|path| Config::load(path).unwrap()).collect())
}

/// A batch with a body of 2 MiB, and the transaction that a replica makes of it.
fn large(rig: &Rig) -> (Batch, Bytes) {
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
    (batch.clone(), rig.server.bodies.transaction(batch).to_bytes().into())
}

#[tokio::test]
async fn a_block_names_a_large_body_which_is_on_disk_before_the_vote() {
    let (_folder, configs) = cluster();
    let (first, other) = (Rig::new(&configs[0]), Rig::new(&configs[1]));
    let (batch, tx) = large(&first);
    let block = first.propose(&[tx]).await;
    assert!(block.iter().map(Bytes::len).sum::<usize>() < 1_000);
    assert!(first.votes_for(&block).await && !other.votes_for(&block).await);
    assert_eq!(Rig::new(&configs[0]).decide(&block).await, [Some(batch)], "after a restart");

    // Who missed it waits, until state transfer brings it past the block.
    assert!(timeout(Duration::from_millis(200), other.decide(&block)).await.is_err());
    other.passed.send_replace(Some(1));
    assert_eq!(other.decide(&block).await, []);
}

#[tokio::test]
async fn who_missed_a_body_gets_it_from_the_disk_of_one_that_voted() {
    let (_folder, configs) = cluster();
    let first = Rig::new(&configs[0]);
    let (batch, tx) = large(&first);
    let block = first.propose(&[tx]).await;
    assert!(first.votes_for(&block).await);
    let rigs = [Rig::new(&configs[0]), Rig::new(&configs[1])];
    for (from, to) in [(0, 1), (1, 0)] {
        let (frames, mut link) = mpsc::unbounded_channel::<Bytes>();
        let receiver = Arc::clone(&rigs[usize::from(to)].carrier);
        rigs[usize::from(from)].carrier.start(Box::new(move |peer, frame| {
            let _ = (peer == ReplicaId(to)).then(|| frames.send(frame));
        }));
        tokio::spawn(async move {
            while let Some(frame) = link.recv().await {
                receiver.receive(ReplicaId(from), &frame);
            }
        });
    }
    let decided = timeout(Duration::from_secs(60), rigs[1].decide(&block)).await;
    assert_eq!(decided.unwrap(), [Some(batch)]);
}

#[tokio::test]
async fn an_outline_of_bodies_that_the_proposer_lacks_leaves_the_pool_and_is_offered_anew() {
    let (_folder, configs) = cluster();
    let (first, other) = (Rig::new(&configs[0]), Rig::new(&configs[1]));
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
    let (first, other) = (Rig::new(&configs[0]), Rig::new(&configs[1]));
    let pool = [large(&first).1];
    let failed = first.propose(&pool).await;
    assert!(first.votes_for(&failed).await && !other.votes_for(&failed).await);
    let next = first.propose(&pool).await;
    assert!(next.contains(&pool[0]) && other.votes_for(&next).await);
}

#[tokio::test]
async fn no_block_names_what_others_could_not_fetch_or_what_would_stay_in_the_pool() {
    let (_folder, configs) = cluster();
    let rig = Rig::new(&configs[0]);
    let outline = |parts: Vec<Vec<u8>>| {
        let parts: Vec<Bytes> = parts.into_iter().map(Bytes::from).collect();
        let Encoded::Outline(outline) = rig.carrier.outline(&parts) else { panic!("it is large") };
        outline
    };
    let too_long = outline(vec![vec![7; BODY_BYTES_MAX + 1]]);
    let mut block =
        rig.propose(&[Transaction::Offered(0, too_long.clone()).to_bytes().into()]).await;
    assert_eq!(block.len(), 2, "it is not vouched for");
    block.push(Transaction::Vouched(too_long).to_bytes().into());
    assert!(!rig.votes_for(&block).await);

    let half_a_block = outline([vec![vec![7; 1 << 20]; 11], vec![vec![7; 2 << 20]]].concat());
    assert_eq!(Transaction::read(&Transaction::Offered(0, half_a_block).to_bytes()), None);
}

#[tokio::test]
async fn a_block_stands_for_a_bounded_number_of_bytes() {
    let (_folder, configs) = cluster();
    let rig = Rig::new(&configs[0]);
    let mut block = rig.propose(&vec![large(&rig).1; 100]).await;
    assert_eq!(block.len(), 1 + 2 * 35);
    assert!(rig.votes_for(&block).await);
    block.push(block[1].clone());
    assert!(!rig.votes_for(&block).await);
}

#[tokio::test]
async fn a_block_is_passed_on_at_once_and_committed_when_the_replica_has_it() {
    let (_folder, configs) = cluster();
    let rig = Rig::new(&configs[0]);
    let (Rig { said, passed, .. }, connect) = (&rig, || rig.connect());
    let height = |answer| match answer {
        Some(Answer::Info(info)) => info.last_block_height,
        other => panic!("{other:?}"),
    };

    let mut mock = connect();
    mock.ask(&[Ask::Info(Nothing {}), Ask::Flush(Nothing {})]).await;
    assert_eq!(mock.hear().await, None, "the replica does not know yet how far it is");
    passed.send_replace(Some(0));
    assert_eq!(height(mock.hear().await), 0);
    assert_eq!(mock.hear().await, Some(Answer::Flush(Nothing {})));

    let block = FinalizeBlock { height: 1, ..FinalizeBlock::default() };
    mock.ask(&[Ask::FinalizeBlock(block), Ask::Commit(Nothing {})]).await;
    assert!(matches!(mock.hear().await, Some(Answer::FinalizeBlock(_))));
    let blocks = |said: &Mutex<Vec<Notice>>| said.lock().unwrap().len();
    assert_eq!((mock.hear().await, blocks(said)), (None, 1));
    passed.send_replace(Some(1));
    assert_eq!(mock.hear().await, Some(Answer::Commit(Nothing {})));

    // State transfer brought the replica far ahead. CometBFT starts again, and would refuse an
    // application that has more blocks than itself.
    passed.send_replace(Some(900));
    let mut mock = connect();
    mock.ask(&[Ask::Info(Nothing {})]).await;
    assert_eq!(height(mock.hear().await), 1);
}
