use super::*;
use quorate_config::{ClusterPlan, Config};
use quorate_crypto::{ReplicaKeys, VoteSigner, report_statement};
use quorate_proof::{
    Entry, EntryKind, Frontier, cosignature_message, engine_digest, head_text, state_digest,
};
use quorate_protocol::wire::{Header, Vote};
use quorate_types::{
    Cosignature, Digest, Epoch, Head, Index, Report, Slot, StateRecord, UnixMillis, View,
};
use serde_json::{Value, json};
use std::path::PathBuf;

/// A cluster's files and keys.
struct Cluster {
    config: Config,
    keys: Vec<ReplicaKeys>,
    _dir: tempfile::TempDir,
}

const SLOT: Slot = Slot(3);
const TIME: UnixMillis = UnixMillis(1_700_000_000_000);

impl Cluster {
    fn new() -> Self {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("c");
        let plan = ClusterPlan {
            has_aggregates: false,
            outbox: None,
            sites: Default::default(),
            groups: Default::default(),
            replicas: 4,
            dir: dir.clone(),
            engine: quorate_protocol::EngineKind::Pbft,
            service: "kv".into(),
            program: None,
            port: 7400,
            hosts: Vec::new(),
            name: "dev.localhost".into(),
            answers: quorate_config::AnswerRules::default(),
        };
        quorate_config::init(&plan).unwrap();
        let index = |i: usize| -> PathBuf { dir.join(format!("r{i}")) };
        let keys = (0..4).map(|i| ReplicaKeys::load(&index(i).join("keys")).unwrap().0).collect();
        let config = Config::load(&index(0).join("quorate.toml")).unwrap();
        Self { config, keys, _dir: temp }
    }

    fn policy(&self) -> &Policy {
        self.config.policy()
    }

    fn cosign(&self, replica: u16, head: Head) -> Cosign {
        let text = head_text(self.policy().origin_text(), &head);
        let message = cosignature_message(&text, TIME.seconds());
        let signature = self.keys[usize::from(replica)].cosigner().cosign(&message);
        Cosign { slot: SLOT, head, time: TIME, signature }
    }

    /// Returns a certificate by r0, r1 and r3 for the log after the slot.
    fn certificate(&self) -> StableCertificate {
        let digest = |n| Digest([n; 32]);
        let record = StateRecord {
            slot: SLOT,
            next_index: Index(2),
            epoch: Epoch(0),
            time: TIME,
            service: digest(1),
            replay: digest(2),
            engine: engine_digest(&self.policy().digest(), ""),
        };
        let state = state_digest(&record);
        let entry =
            Entry { index: Index(1), epoch: Epoch(0), time: TIME, state, kind: EntryKind::Mark };
        let mut log = Frontier::new();
        log.push(digest(4));
        let path = log.append(&[entry.leaf()]).remove(0);
        let head = Head { size: log.size(), root: log.root() };
        let cosignatures = [0, 1, 3].map(|i| {
            let Cosign { signature, .. } = self.cosign(i, head);
            Cosignature { replica: ReplicaId(i), signature }
        });
        StableCertificate {
            head,
            cosignatures: cosignatures.into(),
            last_entry: entry.text(),
            path,
            record,
        }
    }

    /// Returns the evidence that `status` shows after r2 cosigned a different root.
    fn wrong_result(&self) -> Value {
        let certificate = self.certificate();
        let head = Head { root: Digest([9; 32]), ..certificate.head };
        document(2, WRONG_RESULT, [self.cosign(2, head).to_wire(), certificate.to_wire()])
    }

    fn vote(&self, replica: u16, phase: Phase, view: u64, digest: u8) -> Vec<u8> {
        let header = Header { view: View(view), slot: SLOT, digest: Digest([digest; 32]) };
        let signer: VoteSigner = self.keys[usize::from(replica)].vote_signer();
        let domain = Domain::new(self.policy().origin_text());
        let vote = Vote::sign(header, phase, ReplicaId(replica), &signer, &domain, 0);
        SignedVote { instance: 0, phase, vote }.to_wire()
    }

    fn report(&self, replica: u16, answer: u8) -> Vec<u8> {
        let domain = Domain::new(self.policy().origin_text());
        let answers = vec![Some(Digest([answer; 32])), None];
        let signer: VoteSigner = self.keys[usize::from(replica)].vote_signer();
        let signature = signer.sign(&report_statement(&domain, SLOT, &answers));
        Report { reporter: ReplicaId(replica), slot: SLOT, answers, signature }.to_wire()
    }

    /// Checks evidence. Passes the configuration only if the charge needs it.
    fn check(&self, evidence: &Value) -> Result<String, String> {
        let bytes = evidence.to_string();
        let charge = evidence["evidence"]["charge"].as_str().unwrap_or_default();
        let config = (charge != WRONG_RESULT).then_some(&self.config);
        self.check_bytes(bytes.as_bytes(), config)
    }

    fn check_bytes(&self, bytes: &[u8], config: Option<&Config>) -> Result<String, String> {
        let result = check_all(
            bytes,
            &quorate_proof::PolicyChain::of(self.policy().clone()).unwrap(),
            config,
        );
        let lines = |all: Vec<Conviction>| all.iter().map(Conviction::line).collect::<Vec<_>>();
        result.map(|all| lines(all).join("\n")).map_err(|failure| failure.code.into_owned())
    }
}

fn document(id: u16, charge: &str, messages: [Vec<u8>; 2]) -> Value {
    let messages = messages.map(|bytes| STANDARD.encode(bytes));
    json!({ "id": id, "evidence": { "charge": charge, "messages": messages } })
}

fn refused(code: &str) -> Result<String, String> {
    Err(code.to_owned())
}

#[test]
fn two_reports_about_one_slot_convict_whoever_signed_both() {
    let cluster = Cluster::new();
    let [first, second] = [1, 2].map(|answer| cluster.report(2, answer));
    let line = cluster.check(&document(2, DOUBLE_REPORT, [first.clone(), second])).unwrap();
    let expected = "of double-report: it signed two different outcome reports for slot 3 \
                    (development keys)";
    assert!(line.ends_with(expected), "{line}");
    let same = document(2, DOUBLE_REPORT, [first.clone(), first.clone()]);
    assert_eq!(cluster.check(&same), refused("evidence-wrong"));
    let mixed_signers = document(2, DOUBLE_REPORT, [first.clone(), cluster.report(1, 2)]);
    assert_eq!(cluster.check(&mixed_signers), refused("evidence-wrong"));
    let without_keys = document(2, DOUBLE_REPORT, [first, cluster.report(2, 2)]);
    let result = cluster.check_bytes(without_keys.to_string().as_bytes(), None);
    assert_eq!(result, refused("evidence-needs-config"));
}

#[test]
fn a_wrong_cosignature_convicts_by_the_policy_alone() {
    let cluster = Cluster::new();
    let line = cluster.check(&cluster.wrong_result()).unwrap();
    assert!(line.starts_with("convicted: r2 ("), "{line}");
    let expected = "of wrong-result: after slot 3 it cosigned a log of 2 entries that differs \
                    from the one that 3 of 4 replicas certified (development keys)";
    assert!(line.ends_with(expected), "{line}");
}

#[test]
fn two_votes_for_one_slot_convict_by_the_vote_keys() {
    let cluster = Cluster::new();
    let vote = |phase, digest| cluster.vote(1, phase, 7, digest);
    for (phase, charge, what) in [
        (Phase::PrePrepare, "equivocation", "proposals"),
        (Phase::Prepare, "double-vote", "prepare votes"),
        (Phase::Commit, "double-vote", "commit votes"),
    ] {
        let evidence = document(1, charge, [vote(phase, 1), vote(phase, 2)]);
        let line = cluster.check(&evidence).unwrap();
        let expected = format!("of {charge}: it signed two different {what} for slot 3 in view 7");
        assert!(line.starts_with("convicted: r1 (") && line.contains(&expected), "{line}");
        let without = cluster.check_bytes(evidence.to_string().as_bytes(), None);
        assert_eq!(without, refused("evidence-needs-config"));
        let elsewhere = Cluster::new();
        let foreign = cluster.check_bytes(evidence.to_string().as_bytes(), Some(&elsewhere.config));
        assert_eq!(foreign, refused("evidence-config-differs"));
    }
}

#[test]
fn what_a_correct_replica_signs_convicts_nobody() {
    let cluster = Cluster::new();
    let certificate = cluster.certificate();
    let messages = |cosign: Cosign| [cosign.to_wire(), certificate.to_wire()];
    let right = cluster.cosign(1, certificate.head);
    let larger = cluster.cosign(1, Head { size: 5, root: Digest([9; 32]) });
    let wrong = cluster.cosign(2, Head { root: Digest([9; 32]), ..certificate.head });
    for (id, cosign, reason) in [
        (1, right, "it signed what the quorum signed"),
        (1, larger, "a longer log is not a contradiction"),
        (1, wrong, "another replica signed it"),
        (2, Cosign { slot: Slot(4), ..wrong }, "another slot"),
        (2, Cosign { time: UnixMillis(TIME.0 + 1), ..wrong }, "the time was changed"),
        (4, wrong, "there is no such replica"),
    ] {
        let evidence = document(id, WRONG_RESULT, messages(cosign));
        assert_eq!(cluster.check(&evidence), refused("evidence-wrong"), "{reason}");
    }
    let commit = |view, digest| cluster.vote(1, Phase::Commit, view, digest);
    let prepare = cluster.vote(1, Phase::Prepare, 7, 2);
    for (messages, reason) in [
        ([commit(7, 1), commit(7, 1)], "one vote, twice"),
        ([commit(7, 1), commit(8, 2)], "two views"),
        ([commit(7, 1), prepare], "two phases"),
        ([commit(7, 1), cluster.vote(3, Phase::Commit, 7, 2)], "two replicas"),
    ] {
        let evidence = document(1, "double-vote", messages);
        assert_eq!(cluster.check(&evidence), refused("evidence-wrong"), "{reason}");
    }
}

#[test]
fn evidence_from_another_cluster_convicts_nobody_here() {
    let (cluster, elsewhere) = (Cluster::new(), Cluster::new());
    assert_eq!(cluster.check(&elsewhere.wrong_result()), refused("evidence-wrong"));
    let vote = |digest| elsewhere.vote(1, Phase::Commit, 7, digest);
    let votes = document(1, "double-vote", [vote(1), vote(2)]);
    assert_eq!(cluster.check(&votes), refused("evidence-wrong"));
}

#[test]
fn evidence_of_which_any_byte_was_changed_convicts_nobody() {
    let cluster = Cluster::new();
    let vote = |digest| cluster.vote(1, Phase::Commit, 7, digest);
    let votes = document(1, "double-vote", [vote(1), vote(2)]);
    for evidence in [cluster.wrong_result(), votes] {
        assert!(cluster.check(&evidence).is_ok());
        // Change the JSON text.
        let text = evidence.to_string().into_bytes();
        for offset in 0..text.len() {
            for bit in [0x01, 0x04, 0x20] {
                let mut changed = text.clone();
                changed[offset] ^= bit;
                let result = cluster.check_bytes(&changed, Some(&cluster.config));
                assert!(result.is_err(), "byte {offset}: {}", String::from_utf8_lossy(&changed));
            }
        }
        // Change, truncate and extend each decoded message.
        for index in 0..2 {
            let message = evidence["evidence"]["messages"][index].as_str().unwrap();
            let message = STANDARD.decode(message).unwrap();
            let convicts = |bytes: &[u8]| {
                let mut other = evidence.clone();
                other["evidence"]["messages"][index] = STANDARD.encode(bytes).into();
                cluster.check(&other).is_ok()
            };
            assert!(convicts(&message));
            for offset in 0..message.len() {
                let mut changed = message.clone();
                changed[offset] ^= 1 << (offset % 8);
                assert!(!convicts(&changed), "byte {offset} of message {index}");
            }
            assert!(!convicts(&message[..message.len() - 1]));
            assert!(!convicts(&[&message[..], &[0]].concat()));
        }
    }
}

#[test]
fn a_status_document_convicts_all_accused_replicas_or_none() {
    let cluster = Cluster::new();
    let vote = |digest| cluster.vote(1, Phase::Commit, 7, digest);
    let votes = document(1, "double-vote", [vote(1), vote(2)]);
    let mut status = json!({ "replica": 0, "divergent": [cluster.wrong_result(), votes] });
    let lines = cluster.check(&status).unwrap();
    assert_eq!(lines.lines().count(), 2, "{lines}");
    let divergent_instance = json!({ "id": 2, "evidence": { "copy": "differs", "slot": 7 } });
    status["divergent"].as_array_mut().unwrap().push(divergent_instance.clone());
    assert_eq!(cluster.check(&status).unwrap(), lines, "a divergent instance is not a charge");
    assert_eq!(cluster.check(&divergent_instance), refused("evidence-malformed"));
    status["divergent"][1]["id"] = json!(3);
    assert_eq!(cluster.check(&status), refused("evidence-wrong"));
    status["divergent"] = json!([]);
    assert_eq!(cluster.check(&status), refused("evidence-none"));
    assert_eq!(cluster.check(&json!({ "sequencer": "s0" })), refused("evidence-none"));
}

#[test]
fn malformed_evidence_is_reported_as_malformed() {
    let cluster = Cluster::new();
    let messages = || [vec![1], vec![2]];
    let mut three = document(1, WRONG_RESULT, messages());
    three["evidence"]["messages"] = json!(["", "", ""]);
    let mut more = document(1, WRONG_RESULT, messages());
    more["more"] = json!(1);
    let mut not_base64 = document(1, WRONG_RESULT, messages());
    not_base64["evidence"]["messages"] = json!(["?", ""]);
    for evidence in
        [json!([]), json!({"id": 1}), three, more, not_base64, document(1, "rude", messages())]
    {
        assert_eq!(cluster.check(&evidence), refused("evidence-malformed"), "{evidence}");
    }
    let deep = "[".repeat(100_000);
    assert_eq!(cluster.check_bytes(deep.as_bytes(), None), refused("evidence-malformed"));
}
