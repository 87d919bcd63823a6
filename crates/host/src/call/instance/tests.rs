use super::*;
use crate::fake::{Behaviour, FakeInstance, ok};
use quorate_client::Endpoint;
use quorate_types::{Digest, Index, Salt, UnixMillis};
use std::sync::Arc;

fn rules() -> CallRules {
    CallRules {
        authority: "shop.example".to_owned(),
        public_urls: Vec::new(),
        epochs: Default::default(),
        chain: ChainRules::V1,
        coverage: Coverage { request: Vec::new(), response: vec!["x-total".to_owned()] },
        volatile: Vec::new(),
        canonical_json: false,
        body_max: 1000,
        call_timeout: Duration::from_secs(30),
        reserved_paths: vec!["/reset".to_owned()],
        hardening: Hardening::V1,
    }
}

fn instance_of(fake: &FakeInstance, rules: CallRules) -> ServiceInstance {
    ServiceInstance::new(Endpoint::parse(&fake.address).unwrap(), rules)
}

fn call(method: &str, target: &str, body: &str) -> Call {
    let (path, query) = target.split_at(target.find('?').unwrap_or(target.len()));
    let request = Request {
        method: method.to_owned(),
        path: path.to_owned(),
        query: if query.is_empty() { "?" } else { query }.to_owned(),
        fields: vec![("accept".to_owned(), "text/plain".to_owned())],
        body: body.to_owned().into(),
        salt: Salt([7; 16]),
        signature: None,
    };
    let index = Index(5);
    let time = UnixMillis(1_763_658_123_456);
    Call { index, time, seed: Digest([0xab; 32]), request: Arc::new(request) }
}

async fn answer_to(bytes: impl Into<Vec<u8>>, rules: CallRules) -> Result<Response, NoAnswer> {
    let bytes = bytes.into();
    let fake = FakeInstance::start(move |_, _| Behaviour::ReplyAndClose(bytes.clone())).await;
    instance_of(&fake, rules).call(&call("GET", "/", "")).await
}

#[tokio::test]
async fn an_instance_sees_only_the_covered_parts_and_the_agreed_values() {
    let fake = FakeInstance::start(|_, _| Behaviour::Reply(ok("1"))).await;
    let mut instance = instance_of(&fake, rules());
    instance.call(&call("POST", "/a%2f//b?x=%20&", "hello")).await.unwrap();
    instance.call(&call("GET", "/", "")).await.unwrap();
    let received = fake.received.lock().unwrap();
    let seed = "ab".repeat(32);
    assert_eq!(
        received.requests[0],
        format!(
            "POST /a%2f//b?x=%20& HTTP/1.1\r\nhost: shop.example\r\naccept-encoding: identity\r\n\
             quorate-index: 5\r\nquorate-time: 1763658123456\r\nquorate-seed: {seed}\r\n\
             accept: text/plain\r\ncontent-length: 5\r\n\r\nhello"
        )
    );
    assert!(received.requests[1].starts_with("GET / HTTP/1.1\r\n"));
    assert!(!received.requests[1].contains("content-length"));
    assert_eq!(received.connections, 1, "the connection is reused");
}

fn rules_v2() -> CallRules {
    let urls = ["https://shop.example:8443", "http://127.0.0.1:7400"];
    let public_urls = urls.iter().filter_map(|url| PublicUrl::parse(url)).collect();
    CallRules {
        chain: ChainRules::V2,
        public_urls,
        volatile: vec!["x-noise".to_owned()],
        ..rules()
    }
}

#[tokio::test]
async fn an_instance_sees_the_url_that_the_client_used_only_if_it_is_a_public_url() {
    let fake = FakeInstance::start(|_, _| Behaviour::Reply(ok("1"))).await;
    let mut instance = instance_of(&fake, rules_v2());
    for used in ["", "host=\"127.0.0.1:7400\";proto=http", "host=\"evil.example\";proto=https"] {
        let mut call = call("GET", "/", "");
        if !used.is_empty() {
            let request = Arc::make_mut(&mut call.request);
            request.fields.push(("forwarded".to_owned(), used.to_owned()));
        }
        instance.call(&call).await.unwrap();
    }
    let received = fake.received.lock().unwrap();
    let usual = ["host: shop.example:8443\r\n", "x-forwarded-proto: https\r\n"];
    let other = ["host: 127.0.0.1:7400\r\n", "x-forwarded-port: 7400\r\n"];
    for (request, lines) in received.requests.iter().zip([usual, other, usual]) {
        assert!(lines.iter().all(|line| request.contains(line)), "{request}");
        assert_eq!(request.matches("\r\nforwarded: ").count(), 1, "{request}");
    }
}

#[tokio::test]
async fn rules_v2_keep_all_response_headers_that_may_pass() {
    let text = "HTTP/1.1 200 OK\r\nDate: now\r\nVary: a\r\nvary: b\r\nX-Noise: 7\r\n\
                X-Hop: 1\r\nConnection: close, X-Hop\r\nContent-Length: 0\r\n\r\n";
    let answer = answer_to(text, rules_v2()).await.unwrap();
    let headers: Vec<_> = answer.fields.iter().map(|(n, v)| (n.as_str(), v.as_str())).collect();
    assert_eq!(headers, [("vary", "a"), ("vary", "b"), ("content-length", "0")]);
}

#[tokio::test]
async fn the_covered_response_headers_are_kept() {
    let text = "HTTP/1.1 303 See Other\r\nDate: now\r\nServer: s\r\nSet-Cookie: a=1\r\n\
                X-Total: 1\r\nx-total:  2\t\r\nLocation: /next\r\nSet-Cookie: b=2\r\n\
                Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\nX-Late: 1\r\n\r\n";
    let answer = answer_to(text, rules()).await.unwrap();
    let headers = |list: &[(&str, &str)]| {
        list.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    };
    let expected: Vec<(String, String)> = headers(&[
        ("location", "/next"),
        ("set-cookie", "a=1"),
        ("set-cookie", "b=2"),
        ("x-total", "1, 2"),
    ]);
    assert_eq!((answer.status, &answer.body[..]), (303, &b"abc"[..]));
    assert_eq!(answer.fields, expected);
    let volatile = CallRules { volatile: vec!["set-cookie".to_owned()], ..rules() };
    let answer = answer_to(text, volatile).await.unwrap();
    assert_eq!(answer.fields, headers(&[("location", "/next"), ("x-total", "1, 2")]));
}

#[tokio::test]
async fn json_is_canonicalized_if_configured() {
    let text = "HTTP/1.1 200 OK\r\nContent-Type: Application/JSON; charset=utf-8\r\n\
                Content-Length: 16\r\n\r\n{\"b\": 1, \"a\":2}\n";
    let plain = answer_to(text, rules()).await.unwrap();
    assert_eq!(&plain.body[..], b"{\"b\": 1, \"a\":2}\n");
    let canonical = CallRules { canonical_json: true, ..rules() };
    assert_eq!(&answer_to(text, canonical).await.unwrap().body[..], b"{\"a\":2,\"b\":1}");
}

#[tokio::test]
async fn a_response_that_no_proof_can_cover_still_counts_as_an_answer() {
    let long = format!("HTTP/1.1 200 OK\r\nContent-Length: 1001\r\n\r\n{}", "x".repeat(1001));
    let endless = format!("HTTP/1.1 200 OK\r\n\r\n{}", "y".repeat(5000));
    let long = answer_to(long, rules()).await.unwrap();
    let endless = answer_to(endless, rules()).await.unwrap();
    assert_eq!(long, endless, "every long body becomes the same one");
    assert_eq!(long.body.len(), 1001);
    let whole = format!("HTTP/1.1 200 OK\r\n\r\n{}", "y".repeat(1000));
    assert_eq!(answer_to(whole, rules()).await.unwrap().body.len(), 1000);
    for text in [
        "HTTP/1.1 200 OK\r\nContent-Encoding: gzip\r\nContent-Length: 1\r\n\r\nx",
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: upgrade\r\n\r\n",
    ] {
        assert_eq!(answer_to(text, rules()).await, Ok(Response::new(UNCOVERABLE)), "{text}");
    }
    let odd = answer_to("HTTP/1.1 799 Odd\r\nContent-Length: 0\r\n\r\n", rules()).await;
    assert_eq!(odd.map(|answer| answer.status), Ok(799), "the replica refuses it later");
}

#[tokio::test]
async fn interim_responses_are_skipped_and_204_and_head_responses_have_no_body() {
    let text = "HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 204 No Content\r\n\r\n";
    let answer = answer_to(text, rules()).await.unwrap();
    assert_eq!((answer.status, answer.body.len()), (204, 0));
    let head = b"HTTP/1.1 200 OK\r\nContent-Length: 77\r\n\r\n".to_vec();
    let fake = FakeInstance::start(move |_, _| Behaviour::Reply(head.clone())).await;
    let mut instance = instance_of(&fake, rules());
    let answer = instance.call(&call("HEAD", "/", "")).await.unwrap();
    assert_eq!((answer.status, answer.body.len()), (200, 0));
}

#[tokio::test]
async fn each_way_of_giving_no_answer_has_its_code() {
    let code = |answer: Result<Response, NoAnswer>| answer.map_err(|error| error.code());
    let broken = [
        "",
        "HTTP/1.1 200 OK\r\nContent-Le",
        "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nabc",
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nab",
    ];
    for text in broken {
        assert_eq!(code(answer_to(text, rules()).await), Err("copy-broke-off"), "{text:?}");
    }
    let huge = format!("HTTP/1.1 200 OK\r\nX: {}\r\n\r\n", "x".repeat(1 << 20));
    for text in
        ["SSH-2.0-OpenSSH_9.6\r\n\r\n", "HTTP/1.1 200 OK\r\n: x\r\n\r\n", "{}\r\n\r\n", &huge]
    {
        let text_shown = &text[..text.len().min(40)];
        assert_eq!(code(answer_to(text, rules()).await), Err("copy-garbage"), "{text_shown:?}");
    }
    let brief = || CallRules { call_timeout: Duration::from_millis(300), ..rules() };
    let hanging = FakeInstance::start(|_, _| Behaviour::Hang).await;
    let error = instance_of(&hanging, brief()).call(&call("GET", "/", "")).await.unwrap_err();
    assert_eq!((error.code(), error.may_have_arrived()), ("copy-timed-out", true));
    let slow = b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nabc".to_vec();
    let slow = FakeInstance::start(move |_, _| Behaviour::Reply(slow.clone())).await;
    assert_eq!(
        code(instance_of(&slow, brief()).call(&call("GET", "/", "")).await),
        Err("copy-timed-out")
    );
    let unreachable = ServiceInstance::new(Endpoint::parse("127.0.0.1:1").unwrap(), rules());
    let error = { unreachable }.call(&call("GET", "/", "")).await.unwrap_err();
    assert_eq!((error.code(), error.may_have_arrived()), ("copy-unreachable", false));
}

#[tokio::test]
async fn a_request_that_may_have_been_read_is_never_sent_again() {
    let fake = FakeInstance::start(|_, before| match before {
        0 => Behaviour::Reply(ok("1")),
        1 => Behaviour::ReplyAndClose(Vec::new()),
        _ => Behaviour::ReplyAndClose(ok("3")),
    })
    .await;
    let mut instance = instance_of(&fake, rules());
    assert_eq!(&instance.call(&call("GET", "/1", "")).await.unwrap().body[..], b"1");
    assert!(instance.call(&call("GET", "/2", "")).await.is_err());
    for path in ["/3", "/4", "/5"] {
        // The instance closes after each response. A new connection opens, and no request is lost.
        assert_eq!(&instance.call(&call("GET", path, "")).await.unwrap().body[..], b"3");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let lines = ["/1", "/2", "/3", "/4", "/5"].map(|path| format!("GET {path} HTTP/1.1"));
    assert_eq!(fake.request_lines(), lines);
    assert_eq!(fake.received.lock().unwrap().connections, 4);
}

#[tokio::test]
async fn a_request_that_cannot_be_sent_gets_the_same_answer_at_all_replicas() {
    let fake = FakeInstance::start(|_, _| Behaviour::Reply(ok("1"))).await;
    let mut instance = instance_of(&fake, rules());
    for path in ["/reset", "/a/../RESET/", "//%72ese%74?x", "/./reset;a", "//x/reset"] {
        let answer = instance.call(&call("POST", path, "")).await.unwrap();
        assert_eq!(answer.status, 403, "{path}");
    }
    for unwritable in [("CONNECT", "/"), ("GET", "/\u{7f}")] {
        let answer = instance.call(&call(unwritable.0, unwritable.1, "")).await.unwrap();
        assert_eq!(answer.status, 400, "{unwritable:?}");
    }
    assert!(fake.request_lines().is_empty());
    // Every byte that a gateway allows in a target reaches the instance unchanged.
    let target: String =
        (b'!'..=b'~').filter(|byte| !b"#?<>`\"".contains(byte)).map(char::from).collect();
    let target = format!("/{target}\"?{target}`?");
    assert_eq!(instance.call(&call("GET", &target, "")).await.unwrap().status, 200);
    assert_eq!(fake.request_lines(), [format!("GET {target} HTTP/1.1")]);
}

#[test]
fn an_older_chain_replays_an_ambiguous_path_as_it_was_executed() {
    let older = CallRules { hardening: Hardening::None, ..rules() };
    assert!(older.is_reserved("/reset") && !older.is_reserved("//x/reset"));
}

/// Returns the request that a program gets, and what clients get of its `Location`.
async fn exchange_in(edition: u8, secret: Option<u8>) -> (String, Response) {
    let reply = "HTTP/1.1 303 See Other\r\nlocation: /caf\u{e9}\r\ncontent-length: 0\r\n\r\n";
    let fake = FakeInstance::start(move |_, _| Behaviour::Reply(reply.into())).await;
    let mut instance = instance_of(&fake, rules_v2());
    let rules = quorate_version::Profile { edition, ..quorate_version::Profile::NEWEST };
    let secret =
        secret.map(|byte| crate::agreed::ProgramSecret { secret: [byte; 32], hash_seed: 0 });
    instance.version = VersionRules::of(&rules, secret, Default::default()).unwrap();
    let response = instance.call(&call("GET", "/", "")).await.unwrap();
    (fake.received.lock().unwrap().requests[0].clone(), response)
}

#[tokio::test]
async fn from_edition_5_on_clients_are_distant_and_foreign_headers_are_encoded() {
    let (request, response) = exchange_in(5, None).await;
    for line in [
        "x-forwarded-for: 192.88.99.1",
        "x-real-ip: 192.88.99.1",
        "forwarded: for=192.88.99.1;host=\"shop.example:8443\";proto=https",
    ] {
        assert!(request.contains(&format!("\r\n{line}\r\n")), "{request}");
    }
    assert_eq!(response.fields[0].1, "/caf%C3%A9");
    let (request, response) = exchange_in(4, None).await;
    assert!(!request.contains("192.88.99.1") && !response.fields[0].1.is_ascii());
}

#[tokio::test]
async fn from_edition_5_on_the_seed_depends_on_the_secret() {
    let seed = async |edition, secret| {
        let (request, _response) = exchange_in(edition, secret).await;
        request.split_once("quorate-seed: ").unwrap().1[..64].to_owned()
    };
    let public = "ab".repeat(32);
    assert_eq!([seed(4, Some(1)).await, seed(5, None).await], [&*public; 2]);
    assert_eq!(
        seed(5, Some(1)).await,
        "bf6ea4cd797097a9b90d30b5aa430a5d94763e52ace6c9dbeac4f391a323a2e4"
    );
    assert_ne!(seed(5, Some(1)).await, seed(5, Some(2)).await);
}

#[tokio::test]
async fn from_edition_5_on_a_browser_may_keep_a_file_that_says_nothing_about_that() {
    for (edition, method, head, caching) in [
        (5, "GET", "200 OK\r\nETag: \"1\"", Some(CACHING_OF_FILES)),
        (5, "HEAD", "200 OK\r\nLast-Modified: then", Some(CACHING_OF_FILES)),
        (5, "GET", "304 Not Modified", Some(CACHING_OF_FILES)),
        (5, "GET", "200 OK\r\nETag: \"1\"\r\nCache-Control: no-store", Some("no-store")),
        (5, "GET", "200 OK", None),
        (5, "PUT", "200 OK\r\nETag: \"1\"", None),
        (4, "GET", "200 OK\r\nETag: \"1\"", None),
    ] {
        let bytes = format!("HTTP/1.1 {head}\r\nContent-Length: 0\r\n\r\n").into_bytes();
        let fake = FakeInstance::start(move |_, _| Behaviour::ReplyAndClose(bytes.clone())).await;
        let mut instance = instance_of(&fake, rules_v2());
        instance.version.behaviour = quorate_version::Behaviour::of_edition(edition);
        let answer = instance.call(&call(method, "/", "")).await.unwrap();
        assert_eq!(answer.field("cache-control"), caching, "{edition} {method} {head}");
    }
}
