//! The signed list of the replicas' link addresses and TLS keys.
//!
//! A `sequencer.toml` names only gateways, and the policy has no TLS keys. So gateways serve this
//! list, and a sequencer trusts one that f + 1 replicas have signed.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_config::LinkPeer;
use quorate_crypto::{Cosigner, Domain};
use quorate_proof::{Policy, SignatureCheck as _, Strict};
use quorate_types::{Committee, PublicKey, ReplicaId, Signature};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The body of `GET /.well-known/quorate/peers`. Keys and the signature are in base64.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct SignedPeers {
    /// The replica that signed the list with its cosign key.
    replica: u16,
    /// All replicas, in the order of their ids.
    peers: Vec<ListedPeer>,
    signature: String,
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
struct ListedPeer {
    address: String,
    tls: String,
}

impl SignedPeers {
    pub(crate) fn sign(
        peers: &[LinkPeer],
        me: ReplicaId,
        cosigner: &Cosigner,
        policy: &Policy,
    ) -> Self {
        let listed = |peer: &LinkPeer| ListedPeer {
            address: peer.address.clone(),
            tls: STANDARD.encode(peer.key.0),
        };
        let peers: Vec<_> = peers.iter().map(listed).collect();
        let signature = STANDARD.encode(cosigner.cosign(&statement(&peers, policy)).0);
        Self { replica: me.0, peers, signature }
    }

    fn is_signed(&self, policy: &Policy) -> bool {
        let signer = policy.witnesses().get(usize::from(self.replica));
        signer.zip(decode(&self.signature)).is_some_and(|(signer, signature)| {
            Strict.check(&signer.key, &statement(&self.peers, policy), &Signature(signature))
        })
    }
}

fn statement(peers: &[ListedPeer], policy: &Policy) -> Vec<u8> {
    let peers: Vec<_> = peers.iter().map(|peer| (&peer.address, &peer.tls)).collect();
    Domain::new(policy.origin_text()).statement("quorate-peers/1", &peers)
}

fn decode<const N: usize>(text: &str) -> Option<[u8; N]> {
    STANDARD.decode(text).ok()?.try_into().ok()
}

/// The newest list that each replica has signed.
#[derive(Debug, Default)]
pub(crate) struct PeerLists(BTreeMap<u16, Vec<ListedPeer>>);

impl PeerLists {
    /// Adds a list. Returns the replicas once f + 1 of them have signed that list.
    ///
    /// # Errors
    /// The reason why the list does not count.
    pub(crate) fn add(
        &mut self,
        list: SignedPeers,
        policy: &Policy,
        committee: Committee,
    ) -> Result<Option<Vec<LinkPeer>>, &'static str> {
        if !list.is_signed(policy) {
            return Err("no replica of the policy signed its list");
        }
        let parse = |peer: &ListedPeer| {
            Some(LinkPeer { address: peer.address.clone(), key: PublicKey(decode(&peer.tls)?) })
        };
        let peers: Option<Vec<_>> = list.peers.iter().map(parse).collect();
        let peers = peers.filter(|it| it.len() == committee.n()).ok_or("its list is malformed")?;
        self.0.insert(list.replica, list.peers.clone());
        let signers = self.0.values().filter(|other| **other == list.peers).count();
        Ok((signers >= committee.one_correct()).then_some(peers))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_config::{ClusterPlan, Config, init};
    use quorate_crypto::ReplicaKeys;

    #[test]
    fn a_list_counts_once_two_of_four_replicas_have_signed_it() {
        let folder = tempfile::tempdir().unwrap();
        let created = init(&ClusterPlan::example(folder.path())).unwrap();
        let configs: Vec<_> = created.configs.iter().map(|it| Config::load(it).unwrap()).collect();
        let (policy, links) = (configs[0].policy(), configs[0].replica_links());
        let sign = |signer: usize, links: &[LinkPeer]| {
            let (keys, _lock) = ReplicaKeys::load(&configs[signer].keys()).unwrap();
            SignedPeers::sign(links, configs[signer].me(), &keys.cosigner(), policy)
        };
        let mut lists = PeerLists::default();
        let mut add = |list| lists.add(list, policy, configs[0].committee());
        let mut other = links.clone();
        other[2].key = other[0].key;
        assert_eq!(add(sign(0, &other)), Ok(None));
        assert_eq!(add(sign(0, &other)), Ok(None), "a replica counts once");
        assert!(add(SignedPeers { replica: 3, ..sign(0, &other) }).is_err());
        assert!(add(SignedPeers { peers: sign(0, &other).peers, ..sign(3, &links) }).is_err());
        assert!(add(sign(3, &links[1..])).is_err());
        assert_eq!(add(sign(1, &links)), Ok(None));
        assert_eq!(add(sign(2, &links)), Ok(Some(links.clone())));
    }
}
