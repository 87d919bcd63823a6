//! A gateway that submits an altered copy of each request.

use crate::{
    cluster::{MockGateway, request_header},
    layer2::clients::{forward, on_the_wire},
};
use quorate_client::{Call, Client};
use quorate_proof::SentRequest;
use std::sync::{Arc, Mutex};

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Mutation {
    Incidental,
    Set(&'static str, &'static str),
    Drop(&'static str),
    Method,
    Target,
    Body,
    SignatureTime,
    StripSigner,
    OtherSigner,
}

pub(super) const MUTATIONS: [Mutation; 15] = [
    Mutation::Incidental,
    Mutation::Set("range", "bytes=0-1"),
    Mutation::Set("x-tenant", "other"),
    Mutation::Set("prefer", "return=other"),
    Mutation::Set("cookie", "user=other"),
    Mutation::Set("authorization", "Bearer other"),
    Mutation::Set("if-match", "*"),
    Mutation::Drop("x-tenant"),
    Mutation::Drop("prefer"),
    Mutation::Method,
    Mutation::Target,
    Mutation::Body,
    Mutation::SignatureTime,
    Mutation::StripSigner,
    Mutation::OtherSigner,
];

/// Which requests the gateway submits (`true` is the copy), and whose response it returns.
pub(super) type Order = (&'static [bool], usize);

pub(super) const ORDERS: [Order; 5] = [
    (&[true], 0),
    (&[true, false], 1),
    (&[true, false], 0),
    (&[false, true], 1),
    (&[false, true], 0),
];

/// What the gateway does now, and the paths and keys that it has seen since that was set.
pub(super) type Script = Arc<Mutex<(Mutation, Order, Vec<(String, String)>)>>;

fn set(request: &mut SentRequest, name: &str, value: Option<&str>) {
    request.fields.retain(|(other, _)| !other.eq_ignore_ascii_case(name));
    request.fields.extend(value.map(|it| (name.to_owned(), it.to_owned())));
}

fn mutate(mutation: Mutation, mut request: SentRequest, forger: &Client) -> SentRequest {
    match mutation {
        Mutation::Incidental => {
            set(&mut request, "user-agent", Some("other"));
            set(&mut request, "x-b3-spanid", Some("1"));
            set(&mut request, "x-request-id", None);
        }
        Mutation::Set(name, value) => set(&mut request, name, Some(value)),
        Mutation::Drop(name) => set(&mut request, name, None),
        Mutation::Method => request.method = "PUT".to_owned(),
        Mutation::Target => request.query = "?other".to_owned(),
        Mutation::Body => {
            request.body = "other".into();
            set(&mut request, "content-digest", None);
        }
        Mutation::SignatureTime => {
            let input = request_header(&request, "signature-input");
            let input = input.map(|it| it.replace("created=", "created=1"));
            set(&mut request, "signature-input", input.as_deref());
        }
        Mutation::StripSigner => {
            set(&mut request, "signature-input", None);
            set(&mut request, "signature", None);
        }
        Mutation::OtherSigner => {
            let SentRequest { method, path, query, fields, body } =
                mutate(Mutation::StripSigner, request, forger);
            return forger.prepare(Call { method, path, query, fields, body }).unwrap();
        }
    }
    request
}

/// Starts the gateway in front of a real one. `forger` signs with the gateway's own key.
pub(super) fn start(url: String, forger: Client) -> (MockGateway, Script) {
    let script = Script::new(Mutex::new((MUTATIONS[0], ORDERS[0], Vec::new())));
    let shared = Arc::clone(&script);
    let gateway = MockGateway::start(move |request| {
        if request.path.starts_with("/.well-known/") {
            return on_the_wire(&forward(&url, request));
        }
        let (mutation, (submitted, returned), keys) = &mut *shared.lock().unwrap();
        keys.push((
            request.path.clone(),
            request_header(request, "idempotency-key").unwrap().to_owned(),
        ));
        let copy = mutate(*mutation, request.clone(), &forger);
        let submit = |is_copy: &bool| forward(&url, if *is_copy { &copy } else { request });
        on_the_wire(&submitted.iter().map(submit).collect::<Vec<_>>()[*returned])
    });
    (gateway, script)
}
