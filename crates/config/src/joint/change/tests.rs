//! Tests of the rules for proposals. One member proposes, and another one checks.

mod edits;
mod recoveries;
mod refusals;
mod repairs;
mod rotations;
mod valid;

use super::*;
use crate::{
    config::DestinationTables,
    init::{ClusterPlan, ProgramSetup},
    joint::{
        NewMember, join, new_member, new_sequencer,
        tests::{Organisations, program},
    },
};
use quorate_crypto::ReplicaKeys;
use quorate_proof::{
    Entry, EntryKind, EpochProof, PolicyChain, Strict, cosignature_message, engine_digest,
    head_text, root_from_path, state_digest,
};
use quorate_protocol::EngineKind;
use quorate_types::{
    Cosignature, Digest, Head, Index, Slot, StableCertificate, StateRecord, UnixMillis,
};

const RENEW: Change =
    Change::Renew { address: None, has_new_secret: false, public_urls: Vec::new() };
const NEW_SECRET: Change =
    Change::Renew { address: None, has_new_secret: true, public_urls: Vec::new() };

/// A cluster whose members are in the folders `m00`, `m01` and so on.
struct Cluster {
    folders: Organisations,
    proposer: Config,
    reader: Config,
}

/// A proposal that a Byzantine member may edit before it computes the hashes.
#[derive(Clone, PartialEq)]
struct Draft {
    kind: EpochKind,
    first: MembershipConfig,
    second: Option<MembershipConfig>,
    exempt: BTreeSet<ReplicaId>,
}

impl Cluster {
    /// Each member has a place: none, a site, a group, or `sequencer`.
    fn with(places: &[&str], adjust: impl Fn(&mut ClusterPlan)) -> Self {
        let folders = Organisations::empty();
        let create =
            |(number, place): (usize, &&str)| create(&folders, &format!("m{number:02}"), place);
        let files: Vec<_> = places.iter().enumerate().map(create).collect();
        let secret = CommonSecret::from_shares([&SecretShare::generate().unwrap()]);
        let [proposer, reader] = ["m00", "m01"].map(|name| {
            let mut plan = folders.plan(name);
            adjust(&mut plan);
            let config = Config::load(&join(&plan, &files).unwrap().config).unwrap();
            save_common_secret(&secret, &config.keys()).unwrap();
            config
        });
        Self { folders, proposer, reader }
    }

    fn of(members: usize) -> Self {
        Self::with(&vec![""; members], |_| {})
    }

    fn with_program(members: usize, checkpoint_entries: Option<u64>) -> Self {
        Self::with(&vec![""; members], |plan| {
            plan.program = Some(ProgramSetup { checkpoint_entries, ..program("shop {port}") });
        })
    }

    fn with_layer2() -> Self {
        Self::with(&["", "", "", "", "sequencer", "sequencer"], |_| {})
    }

    fn with_sites() -> Self {
        Self::with(&[["site-a"; 4], ["site-b"; 4], ["site-c"; 4]].concat(), |plan| {
            plan.engine = EngineKind::Steward
        })
    }

    /// The proposer and the reader belong to the ordering group.
    fn with_ring() -> Self {
        Self::with(&[&["order"; 4][..], &["g0"; 3], &["g1"; 3]].concat(), |plan| {
            plan.engine = EngineKind::Ring
        })
    }

    fn newcomer(&self, name: &str) -> PathBuf {
        create(&self.folders, name, "")
    }

    fn replace(&self, replica: u16, name: &str) -> Change {
        Change::Replace { replica: ReplicaId(replica), member: self.newcomer(name) }
    }

    fn sequencer(&self, leaves: Option<&str>, name: &str) -> Change {
        Change::Sequencer {
            leaves: leaves.map(str::to_owned),
            member: Some(create(&self.folders, name, "sequencer")),
        }
    }

    fn aggregate(&self) -> Change {
        Change::Aggregate(self.folders.files(&["m01", "m02", "m03"]))
    }

    #[track_caller]
    fn propose(&self, change: &Change) -> NextEpoch {
        propose(&self.proposer, change, &BTreeSet::new(), None).unwrap()
    }

    #[track_caller]
    fn draft(&self, change: &Change) -> Draft {
        let NextEpoch { kind, successors } = self.propose(change);
        let mut configs =
            successors.iter().map(|successor| MembershipConfig::of(successor).unwrap());
        Draft {
            kind,
            first: configs.next().unwrap(),
            second: configs.next(),
            exempt: BTreeSet::new(),
        }
    }

    fn assemble(
        &self,
        Draft { kind, first, second, exempt }: Draft,
    ) -> Result<NextEpoch, ConfigError> {
        assemble(
            &self.proposer,
            kind,
            [first].into_iter().chain(second).map(|config| (config, exempt.clone())),
        )
    }

    /// Returns what the reader is shown.
    fn read(&self, next: &NextEpoch) -> Result<Vec<String>, ConfigError> {
        Ok(describe(&self.reader, &check_next(&self.reader, next)?))
    }

    /// Certifies an entry of the current epoch, with the keys of the founding members.
    fn certify(&self, offset: u64, kind: EntryKind) -> StableCertificate {
        let (chain, time) = (self.reader.policies(), UnixMillis(1_000));
        let (index, epoch, policy) =
            (Index(chain.first_index().0 + offset), chain.epoch(), chain.newest());
        let (engine, size) = (engine_digest(&policy.digest(), ""), index.next().0);
        let record = StateRecord {
            slot: Slot(size),
            next_index: index.next(),
            epoch,
            time,
            service: Digest::ZERO,
            replay: Digest::ZERO,
            engine,
        };
        let entry = Entry { index, epoch, time, state: state_digest(&record), kind };
        let path = vec![Digest::ZERO; index.0.count_ones() as usize];
        let head =
            Head { size, root: root_from_path(&entry.leaf(), index.0, size, &path).unwrap() };
        let message = cosignature_message(&head_text(policy.origin_text(), &head), time.seconds());
        let cosign = |number| {
            let keys = ReplicaKeys::read(&self.folders.dir(&format!("m{number:02}/keys"))).ok()?;
            let replica = self.reader.member_with(&keys.public().cosign)?.id;
            Some(Cosignature { replica, signature: keys.cosigner().cosign(&message) })
        };
        StableCertificate {
            head,
            cosignatures: (0..12).filter_map(cosign).collect(),
            last_entry: entry.text(),
            path,
            record,
        }
    }

    fn decide(self, next: NextEpoch) -> Self {
        let (mut chain, certificate) = (
            PolicyChain::clone(self.reader.policies()),
            self.certify(9, EntryKind::Policy(next.digest())),
        );
        chain.push(EpochProof { certificate, next }, &Strict).unwrap();
        let [proposer, reader] =
            [self.proposer, self.reader].map(|config| config.with_chain(chain.clone()).unwrap());
        Self { proposer, reader, ..self }
    }

    fn after(self, change: impl FnOnce(&Self) -> Change) -> Self {
        let next = self.propose(&change(&self));
        self.decide(next)
    }

    /// Plans a recovery by four new members, from a backup that ends in `last`.
    fn recover(&self, last: &StableCertificate, secrets: &[PathBuf]) -> recovery::Recovery {
        let members = ["n0", "n1", "n2", "n3"].map(|name| self.newcomer(name));
        recovery::Recovery::new(
            self.proposer.clone(),
            self.proposer.policies(),
            last,
            None,
            &members,
            secrets,
        )
        .unwrap()
    }

    fn backup(&self) -> StableCertificate {
        self.certify(5, EntryKind::Rejoin(ReplicaId(0)))
    }

    /// Lets the new members sign, and returns their chain.
    fn complete(&self, recovery: &recovery::Recovery) -> quorate_proof::PolicyTree {
        let files = ["n0", "n1", "n2", "n3"].map(|name| {
            let file = self.folders.dir(name).join("recovery.txt");
            std::fs::write(&file, recovery.sign(&self.folders.dir(name)).unwrap()).unwrap();
            file
        });
        recovery.complete(&files).unwrap()
    }
}

/// Creates a member unless it exists, and returns its public file.
fn create(folders: &Organisations, name: &str, place: &str) -> PathBuf {
    let (member, named) = (folders.member(name), Some(place.to_owned()));
    if !member.dir.exists() {
        match place {
            "" => _ = new_member(&member).unwrap(),
            "sequencer" => _ = new_sequencer(&member).unwrap(),
            _ if place.starts_with("site") => {
                _ = new_member(&NewMember { site: named, ..member }).unwrap()
            }
            _ => _ = new_member(&NewMember { group: named, ..member }).unwrap(),
        }
    }
    folders.files(&[name]).remove(0)
}

fn split() -> Change {
    Change::Split(Split { by: Some("path:/shops/{tenant}".to_owned()), ..Split::default() })
}

fn add_url(url: &str) -> Change {
    Change::Renew { address: None, has_new_secret: false, public_urls: vec![url.to_owned()] }
}

fn lost(step: lost::Step) -> Change {
    Change::Lost(GroupId::parse("g0").unwrap(), step)
}

fn destination(name: &str) -> DestinationTables {
    toml::from_str(&format!("{name} = {{ url = 'https://{name}.example', kind = 'single' }}"))
        .unwrap()
}

fn ids(numbers: &[u16]) -> BTreeSet<ReplicaId> {
    numbers.iter().copied().map(ReplicaId).collect()
}

/// A valid public key that no member has.
fn key(seed: u8) -> String {
    quorate_crypto::SecretKey::from_seed(quorate_crypto::Role::Tls, &[seed; 32])
        .public()
        .to_string()
}
