//! A proof file verifies for every stored log, and no longer after any change of what it shows.

use super::*;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_proof::{
    ReceivedResponse, SentRequest,
    proof_file::{ProofFile, ProofFileError},
};
use std::{collections::BTreeMap, os::unix::fs::PermissionsExt as _};

fn read(home: &Unpacked) -> ProofFile {
    ProofFile::parse(&fs::read_to_string(home.path("proof.html")).unwrap()).unwrap()
}

#[test]
fn each_kind_of_request_in_every_stored_cluster_has_a_proof() {
    let mut ended = 0;
    for (home, config) in search::stored_replicas() {
        home.run(&format!("archive --config ~/{config} --out ~/archive")).unwrap();
        let rows = home.lines(&format!("log --config ~/{config} --all ~/archive")).unwrap();
        let has_request = |row: &&Value| row["method"].is_string();
        let kind = |row: &Value| format!("{} {} {}", row["method"], row["status"], row["signer"]);
        let rows = rows.iter().rev().filter(has_request);
        let policy = config.replace("quorate.toml", "policy.txt");
        for row in BTreeMap::from_iter(rows.map(|row| (kind(row), row))).into_values() {
            for source in ["", " ~/archive"] {
                _ = fs::remove_file(home.path("proof.html"));
                let options = format!("--reveal --out ~/proof.html --config ~/{config}{source}");
                let written = home.run(&format!("log prove {} {options}", row["index"]));
                written.unwrap_or_else(|failure| panic!("{row} {failure:?}"));
                let proven = home.run(&format!("verify --policy ~/{policy} ~/proof.html")).unwrap();
                assert_eq!([&proven["index"], &proven["time"]], [&row["index"], &row["time"]]);
                assert_eq!(proven["key"], row["signer"]["key"]);
                assert_eq!(proven["response"]["status"], row["status"]);
                ended += u32::from(proven["ended"] == true);
            }
        }
    }
    assert_eq!(ended, 4, "only the two kinds from before a split rest on an ended epoch");
}

#[test]
fn a_proof_from_an_ended_epoch_says_so_and_a_files_chain_only_extends_the_trusted_one() {
    let home = Unpacked::new("stored/epochs-0.5.0/cluster.tar.xz");
    let config = quorate_config::Config::load(&home.path("cluster/r0/quorate.toml")).unwrap();
    fs::write(home.path("chain.txt"), config.policies().text()).unwrap();
    fs::write(home.path("first.txt"), config.policies().first().text()).unwrap();
    let log = home.read("chain.txt", "cluster/r0/data");
    let end = config.policies().proofs().next().unwrap().certificate.head.size;
    home.write_archive(&log, &[0, end]).unwrap();
    for (source, has_ended) in [("archive", true), ("cluster/r0/data", false)] {
        _ = fs::remove_file(home.path("proof.html"));
        home.run(&format!("log prove 1 --out ~/proof.html --policy ~/chain.txt ~/{source}"))
            .unwrap();
        let proven = home.run("verify --policy ~/first.txt ~/proof.html").unwrap();
        assert_eq!(proven["ended"], has_ended);
        let again =
            home.run(&format!("log prove 1 --out ~/chain.txt --policy ~/chain.txt ~/{source}"));
        assert!(again.unwrap_err().message.contains("exists"));

        let searched = home.run(&format!("log --verify --policy ~/chain.txt ~/{source}")).unwrap();
        assert_eq!(searched["ended"], has_ended);
    }
    let other = Unpacked::new("stored/audited-0.6.0.tar.xz");
    let line = format!("verify --policy {} ~/proof.html", other.path("kv/policy.txt").display());
    assert_eq!(home.run(&line).unwrap_err().exit, crate::Exit::NotVerified);
}

fn header<'a>(fields: &'a mut [(String, String)], name: &str) -> &'a mut String {
    &mut fields.iter_mut().find(|(other, _value)| other.eq_ignore_ascii_case(name)).unwrap().1
}

/// Replaces a character near the end of a value.
fn spoil(value: &mut String, from_end: usize) {
    let position = value.len() - from_end;
    let other = if value.as_bytes()[position] == b'1' { "2" } else { "1" };
    value.replace_range(position..=position, other);
}

#[test]
fn a_changed_proof_fails_and_an_added_header_is_not_shown() {
    let home = Unpacked::new("stored/audited-0.6.0.tar.xz");
    home.run("log prove 1 --out ~/proof.html --policy ~/kv/policy.txt ~/kv/backup").unwrap();
    assert_eq!(home.path("proof.html").metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let honest = read(&home);
    let verify = |page: &[u8]| {
        fs::write(home.path("changed.html"), page).unwrap();
        home.run("verify --policy ~/kv/policy.txt ~/changed.html")
    };
    let expected = verify(honest.block().as_bytes()).unwrap();
    assert!(expected["key"].is_string(), "{expected}");

    type Change = fn(&mut SentRequest, &mut ReceivedResponse);
    let changes: [(&str, Change); 7] = [
        ("not-in-log", |sent, _| sent.body = "other".into()),
        ("not-in-log", |sent, _| sent.path.push('x')),
        ("not-in-log", |_, received| spoil(header(&mut received.fields, "quorate-time"), 1)),
        ("signature-wrong", |_, received| {
            let value = header(&mut received.fields, "quorate-proof");
            let mut proof =
                String::from_utf8(STANDARD.decode(value.trim_matches(':')).unwrap()).unwrap();
            spoil(&mut proof, 20);
            *value = format!(":{}:", STANDARD.encode(proof));
        }),
        ("signature-wrong", |sent, _| spoil(header(&mut sent.fields, "signature"), 20)),
        ("field-unbound", |sent, _| sent.fields.push(("signed-user".into(), "ana".into()))),
        ("field-unbound", |sent, _| sent.fields.retain(|it| !it.0.starts_with("signature"))),
    ];
    for (code, change) in changes {
        let mut file = honest.clone();
        change(&mut file.request, &mut file.response);
        assert_eq!(verify(file.block().as_bytes()).unwrap_err().code, code);
    }

    let mut file = honest.clone();
    file.request.fields.push(("x-forwarded-for".into(), "192.0.2.1".into()));
    file.response.fields.push(("x-approved".into(), "yes".into()));
    assert_eq!(verify(file.block().as_bytes()).unwrap(), expected);
    let page = fs::read_to_string(home.path("proof.html")).unwrap();
    assert_eq!(
        verify(format!("\u{feff}{}", page.replace('\n', "\r\n")).as_bytes()).unwrap(),
        expected
    );
    assert_eq!(ProofFile::parse(&page.repeat(2)), Err(ProofFileError::Block));
}

#[test]
fn a_damaged_block_never_proves_anything_else() {
    let home = Unpacked::new("stored/audited-0.6.0.tar.xz");
    home.run("log prove 1 --out ~/proof.html --policy ~/kv/policy.txt ~/kv/backup").unwrap();
    let trusted = home.policies("kv/policy.txt").into();
    let proven = |block: &str| {
        let proven = ProofFile::parse(block).ok()?.verify(&trusted, &quorate_proof::Strict).ok()?;
        Some((proven.exchange, proven.verdict.facts, proven.signer, proven.person))
    };
    let block = read(&home).block();
    let expected = proven(&block).unwrap();
    let mut random = quorate_service::Rng::new(quorate_types::Digest::ZERO);
    for _round in 0..500 {
        let mut bytes = block.clone().into_bytes();
        let position = usize::try_from(random.below(bytes.len() as u64)).unwrap();
        match random.below(3) {
            0 => bytes[position] ^= 1 << random.below(6),
            1 => drop(bytes.drain(position..bytes.len().min(position + 4))),
            _ => bytes.truncate(position),
        }
        let found = proven(str::from_utf8(&bytes).unwrap());
        assert!(found.is_none_or(|found| found == expected), "byte {position}");
    }
}
