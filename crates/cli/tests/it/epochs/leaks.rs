//! What clients, web pages and the public must not get under the defaults.

use super::*;
use crate::{
    layer2::{paired_leader, sequencer},
    running::{Dev, gateway, json_at},
};

const PAGES: &str = "/.well-known/quorate";

fn header<'a>(response: &'a ReceivedResponse, name: &str) -> Option<&'a str> {
    response.fields.iter().find(|field| field.0.eq_ignore_ascii_case(name)).map(|field| &*field.1)
}

fn text_of(response: &ReceivedResponse) -> String {
    String::from_utf8_lossy(&response.body).into_owned()
}

/// Sends a write at one gateway, and its retries at another.
fn check_retries(first: &str, second: &str, path: &str) {
    for (number, credential) in ["authorization", "cookie", "x-api-key"].into_iter().enumerate() {
        let put = |url, prefix, value, attempt| {
            let key = format!("{prefix}monthly-export-2027-0{number}");
            let headers =
                [("idempotency-key", &*key), (credential, value), ("x-amz-cf-id", attempt)];
            send_once(url, "PUT", path, &headers, "tea")
        };
        let answer = put(first, "", "a=ada", "1");
        let retry = put(second, "", "a=ada", "2");
        assert!(answer.status < 300 && retry.status == answer.status, "{retry:?}");
        assert_eq!(header(&retry, "quorate-index"), header(&answer, "quorate-index"));

        let other = put(second, "", "a=bob", "3");
        let text = text_of(&other);
        assert!(other.status >= 400 && !text.contains("ada"), "{credential}: {other:?}");
        // A sequencer takes other credentials for another request.
        let is_reused = first == second && credential != "x-api-key";
        let code = if is_reused { "idempotency-key-reused" } else { "answer-withheld" };
        assert!(text.contains(code), "{credential}: {text}");
    }
    let put = |url, value| {
        let key = ("idempotency-key", "secret-7c9e6679742540de944b");
        send_once(url, "PUT", path, &[key, ("x-front-end", value)], "tea").status
    };
    assert_eq!(put(first, "a"), put(second, "b"));
}

#[test]
fn only_a_retry_with_the_first_requests_headers_gets_its_response() {
    let (user, port) = (User::new(), free_ports());
    user.line(&format!("init --dir cluster --name shop.example --port {port}")).exits(0);
    let members = Consortium::start(&user, port, &[0, 1, 2, 3]);
    check_retries(&members.url(0), &members.url(1), "/kv/a");
}

#[test]
fn a_sequencer_withholds_a_response_too() {
    let user = User::new();
    let dev = Dev::start(&user, &["--layer2", "--port", &free_ports().to_string()]);
    let ready = dev.event("ready");
    let leader = sequencer(&ready, paired_leader(&ready));
    check_retries(&leader, &leader, "/kv/a");
}

#[test]
fn a_router_passes_on_a_retry_and_its_refusal() {
    let user = User::new();
    let port = free_ports().to_string();
    let dev = Dev::start(&user, &["--groups", "2", "--port", &port]);
    let ready = dev.event("ready");
    // The second group has this tenant.
    check_retries(&gateway(&ready, 4), &gateway(&ready, 0), "/kv/a");
}

#[test]
fn a_star_keeps_foreign_pages_out_and_any_lets_them_in_without_cookies() {
    let (user, port) = (User::new(), free_ports());
    user.line(&format!("init --dir cluster --name shop.example --port {port}")).exits(0);
    for (folder, word) in [(0, "*"), (1, "any")] {
        let text = fs::read_to_string(user.path(&config(folder))).unwrap();
        user.write(&config(folder), format!("cors_origins = [\"{word}\"]\n{text}"));
    }
    let start = user.line(&format!("start --with-parent --config {}", config(0)));
    assert!(start.exits(0).stderr.contains("cors-star-ignored"));
    let members = Consortium::start(&user, port, &[0, 1, 2, 3]);
    let allowed = |folder, origin: &str| {
        let response = send_once(&members.url(folder), "GET", "/kv/a", &[("origin", origin)], "");
        assert_eq!(header(&response, "access-control-allow-credentials"), None);
        header(&response, "access-control-allow-origin").map(str::to_owned)
    };
    let foreign = [0, 1, 2].map(|folder| allowed(folder, "http://localhost:5173"));
    assert_eq!(foreign, [None, Some("*".to_owned()), None]);
    assert_eq!(allowed(0, &members.url(3)), Some(members.url(3)));
}

#[test]
fn no_public_page_has_a_hash_that_covers_the_variables() {
    let (user, port) = (User::new(), free_ports());
    user.write("shop.env", "ADMIN_PASSWORD=summer2027\n");
    let mut members = start_program(&user, port, "--env-file shop.env");
    let listener = format!("http://127.0.0.1:{}", port + 100);
    members.new_member(4);
    members.agree("replace r3 --member cluster/r4/member.toml");
    let proposals =
        text_of(&send_once(&members.url(0), "GET", &format!("{PAGES}/proposals"), &[], ""));
    let join = format!("join {} --policy {POLICY} --dir cluster/r4", members.url(1));
    members.run_with(&join, &PROGRAM).fails(2, "join-settings");
    let joined = members.run_with(&format!("{join} --env-file shop.env"), &PROGRAM).exits(0);
    members.launch(4);
    members.wait_until_retired(3);
    members.wait_for_epoch(1);
    let deploy = format!("deploy --config {} --checkpoint-entries 77", config(0));
    members.run_with(&deploy, VERSION).exits(0);

    let status = json_at(&listener, "/status");
    let rules = &status["copy"]["rules"];
    let mut names = rules["agree"].as_array().unwrap().iter().filter_map(|name| name.as_str());
    let variables = names.find_map(|name| name.strip_prefix("env-file-")).unwrap();
    let [first, waiting] =
        [&rules["first_version"], &status["deployment"]["accepted"][0]["version"]]
            .map(|hash| hash.as_str().unwrap());
    assert!(joined.stderr.contains(first), "{joined:?}");

    let page = |url: &str, path: &str| {
        text_of(&send_once(url, "GET", path, &[("origin", "https://foreign.example")], ""))
    };
    let mut public = proposals;
    for name in ["status", "readyz", "policy", "policies", "proposals"] {
        public.extend([0, 4].map(|folder| page(&members.url(folder), &format!("{PAGES}/{name}"))));
    }
    public.extend(["/status", "/readyz", "/metrics"].map(|path| page(&listener, path)));
    for hash in [variables, first, waiting] {
        assert!(!public.contains(&hash[..8]), "{hash} in {public}");
    }
}
