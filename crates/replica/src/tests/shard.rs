//! A group admits only its own tenants, whatever a gateway does.

use super::*;
use crate::pipeline::admit::{Admission, Proposal};
use quorate_proof::{GroupId, Shard, TenantRule};

/// The hash of `b` begins with the bit 0, and that of `a` with 1.
fn refusal_in_g0(by: &str, request: Request) -> Option<&'static str> {
    let shard =
        Shard { group: GroupId::parse("g0").unwrap(), rule: TenantRule::parse(by, &[]).unwrap() };
    let admission = Admission::new(&Config { shard: Some(shard), has_instances: true, ..config() });
    admission.admit(Proposal::part_of_verified(request.into())).err().map(|it| it.code)
}

#[test]
fn a_tenant_of_another_group_is_refused() {
    for (path, code) in [
        ("/shops/b", None),
        ("/shops/00%42/x", None),
        ("/shops/a", Some("group-wrong")),
        ("/shops/b/../a", Some("tenant-ambiguous")),
        (crate::acceptance::ACCEPT_PATH, Some("tenant-missing")),
    ] {
        let request =
            Request { path: path.into(), fields: Vec::new(), signature: None, ..signed(1, 0) };
        assert_eq!(refusal_in_g0("path:/shops/{tenant}", request), code, "{path}");
    }
}

#[test]
fn a_signature_must_cover_the_header_that_names_the_tenant() {
    let mut request = signed(1, 0);
    request.fields.push(("x-shop".to_owned(), "b".to_owned()));
    assert_eq!(refusal_in_g0("header:x-shop", request.clone()), Some("signature-uncovered"));
    let params = &mut request.signature.as_mut().unwrap().params;
    *params = params.replace(')', " \"x-shop\")");
    assert_eq!(refusal_in_g0("header:x-shop", request), None);
}

#[test]
fn a_hidden_tenant_is_refused_only_where_all_replicas_know_that_rule() {
    let rule = TenantRule::parse("path:/shops/{tenant}", &["/*".to_owned()]).unwrap();
    let groups = ["g0", "g1"].map(|it| GroupId::parse(it).unwrap());
    let home = Shard { group: groups.into_iter().find(|it| it.owns(b"")).unwrap(), rule };
    for (hardening, code) in [(Hardening::None, None), (Hardening::V1, Some("tenant-ambiguous"))] {
        let config =
            Config { shard: Some(home.clone()), has_instances: true, hardening, ..config() };
        let request = Request { path: "//x/shops/b".into(), ..put(1, "a", "v") };
        let admitted = Admission::new(&config).admit(Proposal::part_of_verified(request.into()));
        assert_eq!(admitted.err().map(|it| it.code), code);
    }
}
