//! Aggregate proofs, across changes of members.

use super::*;
use base64::{Engine as _, engine::general_purpose::STANDARD};

/// Writes until an aggregate verifies from the first policy. A
/// head that a later one overtakes has none.
fn await_aggregate(members: &Consortium<'_>, folder: u16) {
    let (user, url) = (members.user, members.url(folder));
    wait_for("an aggregate", || {
        let _ = fs::remove_dir_all(user.path("saved"));
        user.line(&format!(
            "curl --policy {POLICY} -X PUT -H Prefer:proof=aggregate --save saved {url}/kv/a"
        ))
        .exits(0);
        let saved = fs::read_to_string(user.path("saved/response.http")).unwrap();
        let header =
            saved.lines().find(|it| it.to_lowercase().starts_with("quorate-proof:")).unwrap();

        has_aggregate(header)
    });
}

fn has_aggregate(header: &str) -> bool {
    let proof =
        String::from_utf8(STANDARD.decode(header.rsplit(':').nth(1).unwrap()).unwrap()).unwrap();
    proof.contains("quorate-aggregate/1") && proof.matches('\u{2014}').count() == 2
}

#[test]
fn a_chain_gains_aggregate_proofs_and_keeps_them_when_members_change() {
    let (user, port) = (User::new(), free_ports());
    for mode in ["--engine steward", "--groups 2"] {
        user.line(&format!("init --dir other --aggregate {mode}")).exits(2);
    }
    user.line(&format!("init --dir cluster --engine linear-pbft --port {port}")).exits(0);
    let mut members = Consortium::start(&user, port, &[0, 1, 2, 3]);
    let files = [0, 1, 2, 3].map(|it| members.operate(it, "member export").exits(0).stdout);
    (1..4).for_each(|it| {
        _ = user.write(&format!("m{it}"), format!("\u{feff}{}", files[it].replace('\n', "\r\n")))
    });
    members.new_member(4);
    let key = |text: &str| text.lines().last().unwrap().to_owned();
    let stranger = fs::read_to_string(user.path("cluster/r4/member.toml")).unwrap();
    user.write("forged", files[3].replace(&key(&files[3]), &key(&stranger)));
    for files in ["m1 m2", "m1 m2 forged"] {
        members
            .operate(0, &format!("propose aggregate --member {files}"))
            .fails(2, "proposal-invalid");
    }

    members.agree("aggregate --member m1 m2 m3");
    members.wait_for_epoch(1);
    await_aggregate(&members, 2);
    let proxy = Proxy::start(&user, &["--aggregate", "--policy", POLICY, &members.url(0)]);
    let is_aggregate = |headers| {
        let fields = proxy.request("PUT /kv/a", headers, "").fields;
        let (_, proof) =
            fields.iter().find(|it| it.0.eq_ignore_ascii_case("quorate-proof")).unwrap();
        has_aggregate(proof)
    };
    wait_for("an aggregate from the proxy", || is_aggregate(""));
    assert!(!is_aggregate("Prefer: proof=inline\r\n"));
    members.agree("rotate");
    members.wait_for_epoch(2);
    members.agree("replace r3 --member cluster/r4/member.toml");
    members.join(4, &[]);
    members.wait_until_retired(3);
    members.wait_for_epoch(3);
    // Every quorum now has the rotated key and the new one.
    members.kill(1);
    await_aggregate(&members, 4);
}
