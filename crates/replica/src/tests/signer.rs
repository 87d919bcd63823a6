//! A Byzantine replica needs no gateway, so admission enforces the rules for signed requests.

use super::*;
use crate::pipeline::admit::{Admission, Proposal};
use quorate_proof::{ChainRules, FieldRules, RequestRules};

fn is_admitted(requests: RequestRules, request: &Request) -> bool {
    let proposal = Proposal::part_of_verified(request.clone().into());
    Admission::new(&Config { requests, ..config() }).admit(proposal).is_ok()
}

fn completed(mut request: Request) -> Request {
    let rules = FieldRules { chain: ChainRules::V2, coverage: &config().coverage };
    RequestRules::V1.complete(rules, &mut request);
    request
}

#[test]
fn a_request_names_its_signer_exactly_if_the_chain_has_that_rule() {
    let unnamed = signed(1, 0);
    let named = completed(signed(1, 0));
    assert!(is_admitted(RequestRules::V1, &named) && !is_admitted(RequestRules::V1, &unnamed));
    assert!(is_admitted(RequestRules::None, &unnamed) && !is_admitted(RequestRules::None, &named));

    let mut forged = named;
    forged.signature.as_mut().unwrap().key = keyring().client_key(2);
    assert!(!is_admitted(RequestRules::V1, &forged));
    assert!(!is_admitted(RequestRules::V1, &Request { signature: None, ..forged }));
}

#[test]
fn a_signer_can_forbid_unsigned_headers() {
    let range = ("range".to_owned(), "bytes=0-1".to_owned());
    let mut request = completed(signed(1, 0));
    request.fields.push(range.clone());
    assert!(is_admitted(RequestRules::V1, &request));
    request.signature.as_mut().unwrap().params.push_str(";tag=\"quorate-complete\"");
    assert!(!is_admitted(RequestRules::V1, &request));

    request.fields.retain(|(name, _)| name != "quorate-signer");
    assert!(is_admitted(RequestRules::None, &request));
    let request = completed(request);
    assert!(is_admitted(RequestRules::V1, &request) && !request.fields.contains(&range));
}
