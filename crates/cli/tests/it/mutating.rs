//! Whatever a gateway does to a request, no client accepts the response to another request.

mod gateway;

use crate::{
    agreed::python,
    binary::User,
    layer2::{self, clients::forward},
    proxy::Proxy,
    running::{self, Dev, wait_for},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use gateway::{MUTATIONS, Mutation, ORDERS, Order};
use quorate_client::{Call, Client, Options, RequestSigner, Url, read_policy};
use quorate_crypto::{Role, SecretKey};
use quorate_proof::SentRequest;
use quorate_sim::world::rng::Rng;
use quorate_testing::skip;
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    io::{BufRead as _, BufReader, Write as _},
    path::Path,
    process::{Child, Command, Stdio},
};

const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/mutating");

#[derive(Debug)]
struct Case {
    call: Call,
    is_signed: bool,
    is_final: bool,
    mutation: Mutation,
    order: Order,
}

impl Case {
    /// Consecutive seeds go through every mutation, unsigned and signed, and then every order.
    fn draw(seed: usize, caller: &str, has_layer2: bool) -> Self {
        let (mut rng, round) = (Rng::new(seed as u64), seed / MUTATIONS.len());
        let mut call = Call::get(format!("/{caller}/{seed}"), "?");
        if rng.permille(800) {
            (call.method, call.body) = ("POST".to_owned(), "tea".into());
        }
        let headers = [
            ("x-tenant", "a"),
            ("prefer", "return=minimal"),
            ("cookie", "user=a"),
            ("authorization", "Bearer a"),
            ("x-request-id", "1"),
            ("user-agent", "shop"),
        ];
        let sent = headers.into_iter().filter(|_| rng.permille(600));
        call.fields.extend(sent.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let (mutation, is_signed) = (MUTATIONS[seed % MUTATIONS.len()], round % 2 == 1);
        let order = ORDERS[round / 2 % ORDERS.len()];
        // A refusal has no final receipt, so waiting for one would only cost time.
        let keeps_signature = !is_signed
            || matches!(
                mutation,
                Mutation::Incidental | Mutation::StripSigner | Mutation::OtherSigner
            );
        let is_final = has_layer2 && keeps_signature && order.0.len() == 1 && rng.permille(500);
        Self { call, is_signed, is_final, mutation, order }
    }

    fn call(&self) -> Call {
        if self.is_final { self.call.clone().waiting_for_final() } else { self.call.clone() }
    }

    /// Returns what the program sees of the unaltered request.
    fn echo(&self, signer: &str) -> Value {
        let Call { method, path, fields, body, .. } = &self.call;
        let mut headers: BTreeMap<_, _> = fields.iter().map(|it| (&*it.0, &*it.1)).collect();
        headers.retain(|name, _| !["x-request-id", "user-agent"].contains(name));
        headers.extend(self.is_signed.then_some(("quorate-signer", signer)));
        let body = String::from_utf8_lossy(body);
        json!({"method": method, "target": path, "body": body, "headers": headers})
    }
}

/// Makes a call, and returns the accepted body or the error.
type Caller<'a> = Box<dyn FnMut(&Case) -> Result<Vec<u8>, String> + 'a>;

fn rust(clients: &[Client; 2]) -> Caller<'_> {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    Box::new(move |case| {
        let answer =
            runtime.block_on(clients[usize::from(case.is_signed)].send_layered(case.call()));
        answer.map(|it| it.response.body.into()).map_err(|error| error.to_string())
    })
}

fn proxied(proxy: Proxy, signing: &Client) -> Caller<'_> {
    Box::new(move |case| {
        let Call { method, path, mut fields, body, .. } = case.call();
        if case.is_signed {
            fields = signing.prepare(case.call()).unwrap().fields;
        }
        let headers: String = fields.iter().flat_map(|it| [&it.0, ": ", &it.1, "\r\n"]).collect();
        let got =
            proxy.request(&format!("{method} {path}"), &headers, str::from_utf8(&body).unwrap());
        let is_accepted = got.fields.iter().any(|it| it.0.eq_ignore_ascii_case("content-digest"));
        if is_accepted { Ok(got.body.into()) } else { Err(format!("{got:?}")) }
    })
}

struct Driver(Child);

impl Drop for Driver {
    fn drop(&mut self) {
        let _ = self.0.wait();
    }
}

/// Starts a client in another language. Returns `None` if `probe` shows that it cannot run.
fn foreign(
    program: &str,
    probe: [&str; 2],
    file: &str,
    arguments: [&str; 3],
) -> Option<Caller<'static>> {
    if !Command::new(program).args(probe).output().is_ok_and(|it| it.status.success()) {
        let is_required = std::env::var("QUORATE_SECOND_OPINIONS").is_ok_and(|it| it == "required");
        assert!(!is_required || program == "node", "{program} lacks a package");
        skip(format!("{program}, or a package for {file}, is missing"));
        return None;
    }
    let mut command = Command::new(program);
    command.arg(format!("{FILES}/{file}")).args(arguments);
    let mut driver = Driver(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
    let mut lines = BufReader::new(driver.0.stdout.take().unwrap()).lines();
    Some(Box::new(move |case| {
        let mut call = case.echo("");
        (call["headers"], call["signed"]) = (json!(case.call.fields), json!(case.is_signed));
        call["wait"] = json!(case.is_final.then_some("final"));
        writeln!(driver.0.stdin.as_mut().unwrap(), "{call}").unwrap();
        let result: Value = serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap();
        result["body"].as_str().map(Into::into).ok_or_else(|| result.to_string())
    }))
}

/// Returns a client that signs with a new key, and that key's id.
fn signing(user: &User, client: Client, file: &str) -> (Client, String) {
    user.run(&["keygen", file]).exits(0);
    let key = SecretKey::read(Path::new(&user.path(file)), Role::Client).unwrap();
    let id = STANDARD.encode(key.public().0);
    (client.signing_as(RequestSigner::new(key.public(), move |it| key.sign(it))), id)
}

fn executed(url: &str) -> Option<Vec<Value>> {
    let (method, path, query) = ("GET".to_owned(), "/executed".to_owned(), "?".to_owned());
    let response = forward(url, &SentRequest { method, path, query, ..SentRequest::default() });
    serde_json::from_slice(&response.body).ok()
}

fn check(options: &[&str], seeds: usize) {
    let has_layer2 = options.contains(&"--layer2");
    let Some(python) = python() else { return };
    let (user, run, port) =
        (User::new(), format!("{python} echo.py"), crate::running::free_ports().to_string());
    let mut arguments = vec!["--port", &port, "--files", FILES, "--run", &run];
    arguments.extend(options);
    let dev = Dev::start(&user, &arguments);
    let ready = dev.event("ready");
    let real = match has_layer2 {
        true => layer2::sequencer(&ready, layer2::paired_leader(&ready)),
        false => running::gateway(&ready, 0),
    };
    wait_for("the program", || executed(&real).is_some());
    let policy = ready["policy"].as_str().unwrap();
    let client = |url: &str| {
        let policy = read_policy(Path::new(policy)).unwrap().into();
        Client::new(policy, vec![Url::parse(url).unwrap().endpoint], Options::default())
    };
    let (gateway, script) = gateway::start(real.clone(), signing(&user, client(&real), "x.key").0);
    let (signed, signer) = signing(&user, client(&gateway.url), "me.key");
    let (clients, key) = ([client(&gateway.url), signed], user.path("me.key"));
    let arguments = [policy, &gateway.url, &key];
    let proxy = Proxy::start(&user, &["--policy", policy, &gateway.url]);
    let is_old = "process.exit(Number(parseInt(process.version.slice(1)) < 20))";
    let is_recent = "import cryptography as c; assert int(c.__version__.split('.')[0]) >= 42";
    let callers = [
        ("rust", Some(rust(&clients))),
        ("proxy", Some(proxied(proxy, &clients[1]))),
        ("python", foreign("python3", ["-c", is_recent], "driver.py", arguments)),
        ("javascript", foreign("node", ["-e", is_old], "driver.mjs", arguments)),
    ];
    let mut expected = Vec::new();
    for (name, mut caller) in callers.into_iter().filter_map(|it| Some((it.0, it.1?))) {
        for case in (0..seeds).map(|seed| Case::draw(seed, name, has_layer2)) {
            *script.lock().unwrap() = (case.mutation, case.order, Vec::new());
            match caller(&case).map(|body| serde_json::from_slice::<Value>(&body).unwrap()) {
                Ok(echo) => assert_eq!(echo, case.echo(&signer), "{case:?}"),
                Err(error) => assert_ne!(case.mutation, Mutation::Incidental, "{case:?}: {error}"),
            }
            let mut keys = script.lock().unwrap().2.clone();
            keys.retain(|(path, _)| *path == case.call.path);
            assert!(case.call.method == "GET" || keys.iter().all(|it| *it == keys[0]), "{case:?}");
            expected.push(case.echo(&signer));
        }
    }
    let mut seen = executed(&real).unwrap();
    seen.retain(|it| it["headers"]["quorate-signer"] == signer);
    assert!(!seen.is_empty());
    for (index, request) in seen.iter().enumerate() {
        assert!(expected.contains(request), "executed with changes under its signer: {request}");
        assert!(request["method"] == "GET" || !seen[..index].contains(request), "twice: {request}");
    }
}

#[test]
#[ignore = "long"]
fn an_accepted_proof_answers_the_request_that_was_sent_long() {
    check(&[], 30);
}

#[test]
fn an_accepted_receipt_answers_the_request_that_was_sent() {
    check(&["--layer2"], 30);
}

/// The first gateway belongs to g0, and g1 serves the shared routes.
const GROUPS: &[&str] = &["--groups", "2", "--by", "header:x-shop", "--shared", "/*"];

#[test]
#[ignore = "long"]
fn a_proof_that_a_router_relays_answers_the_request_that_was_sent_long() {
    check(GROUPS, 30);
}

#[test]
#[ignore = "slow"]
fn every_mutation_in_every_order_is_noticed_slow() {
    check(&[], 200);
    check(&["--layer2"], 200);
    check(GROUPS, 60);
}
