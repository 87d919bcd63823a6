//! What `quorate policy chain` takes from a gateway. `join` and `audit` trust the same.

use crate::{
    binary::User,
    cluster::{MockGateway, plain_response},
};
use quorate_proof::{Policy, PolicyTree, Strict};
use std::fs;

fn chain(name: &str) -> PolicyTree {
    let path = format!("{}/../proof/testdata/epochs/{name}", env!("CARGO_MANIFEST_DIR"));
    PolicyTree::parse(&fs::read_to_string(path).unwrap(), &Strict).unwrap()
}

/// Asks a gateway that serves this chain, and has no valid proof of any entry.
fn follow(trusted: &Policy, served: &PolicyTree) -> crate::binary::Run {
    let (user, text) = (User::new(), served.text());
    let gateway = MockGateway::start(move |_| plain_response(200, "", &text));
    let file = user.home.path().join("policy.txt");
    fs::write(&file, trusted.text()).unwrap();
    user.run(&["policy", "chain", &gateway.url, "--policy", file.to_str().unwrap()])
}

#[test]
fn later_epochs_and_splits_need_only_one_gateway() {
    for served in ["chain.txt", "split.txt"].map(chain) {
        assert_eq!(follow(served.root(), &served).exits(0).stdout, served.text());
    }
}

#[test]
fn an_earlier_epoch_needs_the_current_members_confirmation() {
    for served in ["chain.txt", "split.txt"].map(chain) {
        let run = follow(&served.current().unwrap(), &served).exits(3);
        assert!(run.stderr.contains("do not confirm it"), "{run:?}");
    }
}

#[test]
fn a_gateway_cannot_vouch_for_a_recovery() {
    let served = chain("recover.txt");
    follow(served.root(), &served).fails(3, "policy-changed");
}
