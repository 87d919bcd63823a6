use super::*;
use quorate_proof::{RequestRules, client_signature::signature_params_covering};
use quorate_replica::reads::probe;
use quorate_types::{ClientSignature, Salt, Signature};
use quorate_version::fixtures::{key, rules};

/// Key 0 signs nothing. No key signs a header that begins with `+`.
fn request(number: u8, target: &str, lines: &[&str]) -> Request {
    let (method, path) = target.split_once(' ').unwrap();
    let lines = Vec::from_iter(lines.iter().map(|line| line.split_once(": ").unwrap()));
    let signed = lines.iter().map(|(name, _value)| *name).filter(|name| !name.starts_with('+'));
    let params = signature_params_covering(1, &key(number), signed, RequestRules::None);
    let signature = ClientSignature { key: key(number), params, signature: Signature([0; 64]) };
    let field = |(name, value): &(&str, &str)| (name.replace('+', ""), (*value).to_owned());
    Request {
        method: method.to_owned(),
        path: path.to_owned(),
        fields: lines.iter().map(field).collect(),
        signature: (number > 0).then_some(signature),
        ..probe(Salt([0; 16]))
    }
}

struct Fixture {
    users: Users,
    cookies: CookieTable,
}

impl Fixture {
    fn new(base_url: Option<&str>) -> Self {
        let rules = UserRules { base_url: base_url.map(str::to_owned), ..rules() };
        Self { users: Users::new(rules), cookies: CookieTable::default() }
    }

    /// Returns the program's host and headers, or else the status and the body of the refusal.
    fn seen(&self, request: &Request) -> String {
        let sender = match self.users.sender_of(request) {
            Ok(sender) => sender,
            Err(refusal) => {
                return format!("{} {}", refusal.status, String::from_utf8_lossy(&refusal.body));
            }
        };
        let head = Head { url: PublicUrl::new(true, "gateway"), headers: (&request.fields).into() };
        let Head { url, headers } = self.users.filter(&sender, head, &self.cookies);
        let lines = headers.iter().map(|(name, value)| format!("|{name}: {value}"));
        url.unwrap().authority + &String::from_iter(lines)
    }

    /// Returns what the sender gets of a response's header.
    fn answer(&mut self, request: &Request, status: u16, header: (&str, &str)) -> Option<String> {
        let sender = self.users.sender_of(request).unwrap();
        let mut response = Response::new(status).with_field(header.0, header.1);
        self.users.finish(&sender, &mut response);
        sender.note_cookies((Index(1), &response), Behaviour::NEWEST, &mut self.cookies);
        response.field(header.0).map(str::to_owned)
    }
}

#[test]
fn the_key_decides_the_organisation_and_only_signed_and_listed_headers_pass() {
    let fixture = Fixture::new(None);
    let forged = [
        "signed-user: acme.ana",
        "remote-user: acme.ana",
        "authorization: Bearer a",
        "cookie: sid=1",
        "x-http-method-override: DELETE",
        "forwarded: host=\"acme.example\";proto=https",
        "+x-requested-with: added",
        "x-page-size: 5",
        "if-match: 1",
        "+quorate-signer: key",
    ];
    assert_eq!(
        fixture.seen(&request(2, "POST /", &forged)),
        "dyn.example|remote-user: dyn.acme.ana|x-page-size: 5|if-match: 1|quorate-signer: key"
    );
    for number in [0, 3] {
        assert_eq!(
            fixture.seen(&request(number, "GET /static/a.css", &forged)),
            "gateway|x-requested-with: added|x-page-size: 5|if-match: 1"
        );
    }
}

#[test]
fn each_refusal_says_what_is_missing_and_a_browser_gets_a_page() {
    let fixture = Fixture::new(None);
    let with_body = Request { body: "a".into(), ..request(0, "GET /static/a", &[]) };
    let like_probe = request(0, "HEAD /.well-known/quorate/readyz", &["remote-user: acme.ana"]);
    for (request, status, cause) in [
        (request(0, "GET /", &["signed-user: ana"]), "403", UNSIGNED),
        (request(0, "POST /static/a", &[]), "403", UNSIGNED),
        (request(0, "GET /static/../admin", &[]), "403", UNSIGNED),
        (request(0, "POST /.well-known/quorate/mail", &[]), "403", UNSIGNED),
        (with_body, "403", UNSIGNED),
        (like_probe, "403", UNSIGNED),
        (request(3, "GET /", &["signed-user: ana"]), "403", UNKNOWN_KEY),
        (request(1, "GET /", &[]), "403", NO_NAME),
        (request(1, "GET /", &["+signed-user: ana"]), "403", NO_NAME),
        (request(1, "GET /", &["signed-user: ana, bob"]), "400", NAME_RULE),
        (request(1, "GET /", &["signed-user: "]), "400", NAME_RULE),
        (request(1, "GET /", &[&format!("signed-user: {}", "a".repeat(101))]), "400", NAME_RULE),
    ] {
        let problem = fixture.seen(&request);
        assert!(
            problem.starts_with(&format!("{status} {{")) && problem.contains(cause),
            "{problem}"
        );
        let mut navigation = request;
        navigation.fields.push(("accept".to_owned(), "text/html,*/*".to_owned()));
        let page = fixture.seen(&navigation);
        assert!(page.starts_with(&format!("{status} <!doctype")) && page.contains(cause), "{page}");
    }
    assert_eq!(fixture.seen(&probe(Salt([1; 16]))), "gateway");
    let poll = OutboxRequest::Poll(None).into_request(Salt([1; 16]));
    assert!(fixture.seen(&poll).starts_with("gateway|"));
}

#[test]
fn a_cookie_passes_only_for_the_person_who_got_it() {
    let mut fixture = Fixture::new(None);
    let ana = request(1, "GET /", &["signed-user: ana"]);
    for (status, line) in [(200, "sid=1; Path=/"), (302, "sid=2"), (503, "shed=1")] {
        assert_eq!(fixture.answer(&ana, status, ("set-cookie", line)).as_deref(), Some(line));
    }
    let visitor = request(0, "GET /static/a", &[]);
    assert_eq!(fixture.answer(&visitor, 200, ("set-cookie", "sid=3")), None);
    let cookies = |number, name: &str, header: &str| {
        let lines = [&format!("signed-user: {name}"), header];
        let seen = fixture.seen(&request(number, "POST /", &lines));
        seen.split_once("|cookie: ").map(|(_rest, cookies)| cookies.to_owned())
    };
    let all = "cookie: a=b; sid=1;sid=2; sid=3; shed=1; sid=1 x=y";
    assert_eq!(cookies(1, "ana", all).as_deref(), Some("sid=1; sid=2"));
    assert_eq!(cookies(1, "ana", "+cookie: sid=1"), None);
    for (number, name) in [(1, "bob"), (2, "ana"), (2, "acme.ana")] {
        assert_eq!(cookies(number, name, all), None, "{name}");
    }
}

#[test]
fn a_program_with_one_url_sees_that_and_redirects_to_the_organisations() {
    let mut fixture = Fixture::new(Some("http://notes"));
    let lines =
        ["signed-user: ana", "origin: https://acme.example", "referer: https://dyn.example/"];
    let form = request(1, "POST /", &lines);
    assert_eq!(
        fixture.seen(&form),
        "notes|remote-user: acme.ana|origin: http://notes|referer: https://dyn.example/"
    );
    for (given, expected) in
        [("http://notes/a?b", "https://acme.example/a?b"), ("http://notes.x/", "http://notes.x/")]
    {
        assert_eq!(fixture.answer(&form, 302, ("location", given)).as_deref(), Some(expected));
    }
}
