//! New versions of the service's program.

use super::*;
use crate::{
    outcomes::{
        answers::was_called,
        deploy::{Deployments, decided, withdrawal},
    },
    pipeline::admit::Proposal,
};
use quorate_crypto::{Claim, Claims, VoteSigner, acceptance_statement};
use quorate_proof::ChainRules;
use quorate_types::{Acceptance, DEPLOY_PATH, Response};

fn acceptance(replica: u16, deployment: u64, version_byte: u8, serial: u64) -> Request {
    let replica = ReplicaId(replica);
    let version = digest(version_byte);
    let signature = Signature([0; 64]);
    let mut acceptance = Acceptance { replica, deployment, version, serial, signature };
    let signer = VoteSigner::Mac { keyring: keyring(), replica };
    acceptance.signature = signer.sign(&acceptance_statement(&config().domain, &acceptance));
    let [number, version] = [replica.0, u16::from(version_byte)].map(u128::from);
    let salt = number << 96 | version << 64 | u128::from(deployment) << 32 | u128::from(serial);
    acceptance.into_request(Salt(salt.to_be_bytes()))
}

struct Fixture(Execution);

impl Fixture {
    fn new(version: ChainRules) -> Self {
        let service = Box::new(quorate_service::Elsewhere::default());
        let rules =
            ExecutionRules { has_instances: true, version, ..ExecutionRules::from(&config()) };
        Self(Execution::genesis(service, rules))
    }

    fn order(&mut self, requests: &[Request]) -> Vec<(u16, Option<Digest>)> {
        let slot = self.0.record().slot;
        let items = requests.iter().cloned().map(item).collect();
        let time = UnixMillis(GENESIS.0 + 10 * (1 + slot.0));
        let slot = Ordered::new(slot.next(), Some(Arc::new(Batch { time, items })));
        let calls = self.0.calls(&slot);
        let answers = vec![Response::new(200); calls.len()];
        let executed = self.0.execute_answered(&slot, answers);
        let exchanges = executed.fresh.into_iter().filter_map(|fresh| fresh.exchange);
        exchanges.map(|it| (it.response.status, decided(ChainRules::V2, &it))).collect()
    }

    fn deployments(&self) -> Deployments {
        Deployments::of(self.0.state())
    }
}

#[test]
fn a_version_is_deployed_once_a_quorum_accepts_it() {
    let mut scene = Fixture::new(ChainRules::V2);
    assert_eq!(scene.order(&[acceptance(0, 1, 7, 1)]), [(202, None)]);
    assert_eq!(
        scene.order(&[acceptance(1, 1, 8, 1), acceptance(2, 1, 7, 1)]),
        [(202, None), (202, None)]
    );
    assert_eq!(scene.deployments().accepted.len(), 3);
    // The operator who accepted another version changes to this one.
    assert_eq!(scene.order(&[acceptance(1, 1, 7, 2)]), [(200, Some(digest(7)))]);
    let Deployments { count, version, decided, accepted } = scene.deployments();
    assert_eq!((count, version, decided, accepted.len()), (1, Some(digest(7)), Index(4), 0));
    // One is too late for this deployment, and one too early for a later deployment.
    assert_eq!(
        scene.order(&[acceptance(3, 1, 7, 1), acceptance(3, 3, 9, 1)]),
        [(409, None), (409, None)]
    );
    assert_eq!(
        scene.order(&[acceptance(3, 2, 7, 2)]),
        [(409, None)],
        "this version is already running"
    );
    assert_eq!(scene.order(&[acceptance(3, 2, 6, 3)]), [(202, None)]);
}

#[test]
fn an_old_acceptance_never_replaces_a_newer_one() {
    let mut scene = Fixture::new(ChainRules::V2);
    let old = acceptance(0, 1, 7, 1);
    scene.order(&[old.clone(), acceptance(0, 1, 8, 2)]);
    let again = Request { salt: Salt([9; 16]), ..old };
    assert_eq!(scene.order(&[again]), [(409, None)]);
    assert_eq!(scene.deployments().accepted[&ReplicaId(0)].version, digest(8));
}

#[test]
fn an_acceptance_needs_the_signature_of_its_replica() {
    let claims = |request: &Request| {
        let mut claims = Vec::new();
        request.claims(&config().domain, &mut claims);
        claims
    };
    let [claim] = &claims(&acceptance(2, 1, 7, 1))[..] else { panic!("one claim") };
    assert!(matches!(claim, Claim::Vote { signer: ReplicaId(2), .. }));
    let rules = Config { has_instances: true, ..config() };
    let admit = |request: Request| {
        let proposal = Proposal::part_of_verified(Arc::new(request));
        Admission::new(&rules).admit(proposal).map(drop)
    };
    assert_eq!(admit(acceptance(2, 1, 7, 1)), Ok(()));
    for owner in [1, 2] {
        let own = Acceptance::in_request(&acceptance(2, 1, 7, 1)).unwrap();
        let withdrawing = Acceptance { version: withdrawal(ReplicaId(owner)), ..own };
        assert_eq!(admit(withdrawing.into_request(Salt([1; 16]))).is_ok(), owner == 2);
    }
    let mut broken = acceptance(2, 1, 7, 1);
    broken.body = Bytes::from_static(b"hello");
    assert_eq!(admit(broken).unwrap_err().code, "deploy-malformed");
}

#[test]
fn instances_see_acceptances_only_under_rules_v1() {
    let mut scene = Fixture::new(ChainRules::V1);
    let request = acceptance(0, 1, 7, 1);
    assert_eq!(request.path, DEPLOY_PATH);
    assert_eq!(
        scene.order(std::slice::from_ref(&request)),
        [(200, Some(digest(7)))],
        "the service's answer"
    );
    assert_eq!(scene.deployments(), Deployments::default());
    let exchange =
        quorate_types::Exchange { request: Arc::new(request), response: Response::new(200) };
    assert!(was_called(ChainRules::V1, &exchange));
    assert!(!was_called(ChainRules::V2, &exchange));
    assert_eq!(decided(ChainRules::V1, &exchange), None);
}
