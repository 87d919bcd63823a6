//! Tests that invalid saved requests and responses are refused.

use crate::{
    example::{POLICY, REQUEST, RESPONSE, judge},
    sealed::{Draft, header},
};
use quorate_proof::{
    ReceivedResponse, SentRequest, parse_request, parse_response, write_request, write_response,
};
use quorate_types::Response;

fn request(from: &str, to: &str) -> Result<usize, String> {
    outcome(&replaced(REQUEST, from, to), RESPONSE)
}

fn response(from: &str, to: &str) -> Result<usize, String> {
    outcome(REQUEST, &replaced(RESPONSE, from, to))
}

fn outcome(request: &[u8], response: &[u8]) -> Result<usize, String> {
    judge(POLICY.as_bytes(), request, response).map(|verdict| verdict.signers)
}

fn replaced(file: &[u8], from: &str, to: &str) -> Vec<u8> {
    let text = String::from_utf8(file.to_vec()).unwrap();
    assert!(text.contains(from), "{from}");
    text.replacen(from, to, 1).into_bytes()
}

fn assert_refused(outcome: Result<usize, String>, code: &str) {
    assert_eq!(outcome, Err(code.to_owned()));
}

#[test]
fn start_lines_say_http_1_1() {
    for version in ["HTTP/1.0", "HTTP/2", "http/1.1", "HTTP/1.1 ", " HTTP/1.1", ""] {
        assert_refused(request("HTTP/1.1", version), "file-start-line");
    }
    for start in ["HTTP/1.0 201 Created", "HTTP/2 201 ", "HTTP/1.1 201", "HTTP/1.1  201 Created"] {
        assert_refused(response("HTTP/1.1 201 Created", start), "file-start-line");
    }
    for status in ["0201", "20", "2O1", "+21", "600", "099", "000"] {
        assert_refused(response(" 201 ", &format!(" {status} ")), "file-start-line");
    }
    assert_eq!(response("Created", ""), Ok(3));
    assert_eq!(response("Created", "Whatever, really"), Ok(3));
}

#[test]
fn a_target_is_in_origin_form_without_fragment() {
    for target in ["http://shop.example/orders", "*", "shop.example:80", "/orders#a", "orders"] {
        assert_refused(request("/orders", target), "file-start-line");
    }
    for target in ["/orders?", "/orders/", "/orders?a", "//orders", "/%6frders"] {
        let expected = if target == "/orders?" { Ok(3) } else { Err("not-in-log".to_owned()) };
        assert_eq!(request("/orders", target), expected, "{target}");
    }
}

#[test]
fn an_interim_response_is_refused() {
    for status in ["100", "103", "199"] {
        assert_refused(response(" 201 ", &format!(" {status} ")), "file-interim");
    }
    let both = [b"HTTP/1.1 100 Continue\r\n\r\n", RESPONSE].concat();
    assert_refused(outcome(REQUEST, &both), "file-interim");
}

#[test]
fn lines_end_with_cr_and_lf() {
    assert_refused(request("\r\n\r\n", "\n\n"), "file-truncated");
    assert_refused(request("\r\nHost", "\nHost"), "file-header-line");
    assert_refused(request("\r\nHost", "\rHost"), "file-header-line");
    assert_refused(response("\r\nLink", "\nLink"), "file-header-line");
    assert_refused(response("\r\nLink", "\r\r\nLink"), "file-header-line");
    assert_refused(outcome(b"", RESPONSE), "file-truncated");
    assert_refused(outcome(REQUEST, b"\r\n\r\n"), "file-start-line");
    assert_refused(outcome(REQUEST, b"HTTP/1.1 200 OK\r\n"), "file-truncated");
}

#[test]
fn a_header_line_is_a_name_a_colon_and_a_value() {
    for line in
        ["Folded\r\n : a", "No colon", ": nameless", "Blank : a", "B(d: a", "N: \0", "N\0: a"]
    {
        assert_refused(request("User-Agent: quorate", line), "file-header-line");
        assert_refused(response("Link: <", &format!("{line}\r\nLink: <")), "file-header-line");
    }
    // Fold a covered header, and then an uncovered one.
    assert_refused(response("no-store, no", "no-store,\r\n no"), "file-header-line");
    assert_refused(response("\"describedby\"; ", "\"describedby\";\r\n\t"), "file-header-line");
}

#[test]
fn a_request_has_exactly_one_host_whose_value_does_not_matter() {
    assert_refused(request("Host: shop.example\r\n", ""), "file-host");
    assert_refused(request("Host: ", "Host: a\r\nhost: "), "file-host");
    assert_eq!(request("shop.example", "127.0.0.1:7400"), Ok(3));
    assert_eq!(request("shop.example", ""), Ok(3));
    assert_eq!(response("Link", "Host: a\r\nHost: b\r\nLink"), Ok(3));
}

#[test]
fn a_body_has_exactly_its_content_length() {
    for value in ["21", "23", "", "022", "+22", "22, 22", "22 22", "18446744073709551638"] {
        assert_refused(request("Length: 22", &format!("Length: {value}")), "file-content-length");
    }
    assert_refused(request("Content-Length: 22\r\n", ""), "file-content-length");
    assert_refused(
        request("Content-Length: 22", "Content-Length: 22\r\ncontent-length: 22"),
        "file-content-length",
    );
    assert_refused(response("Content-Length: 33\r\n", ""), "file-content-length");
    assert_refused(outcome(&[REQUEST, b"\n"].concat(), RESPONSE), "file-content-length");
    assert_refused(outcome(REQUEST, &[RESPONSE, b"\0"].concat()), "file-content-length");
    assert_refused(outcome(REQUEST, &RESPONSE[..RESPONSE.len() - 1]), "file-content-length");
}

#[test]
fn a_transfer_coding_is_refused() {
    for line in ["Transfer-Encoding: chunked\r\n", "transfer-encoding: identity\r\n"] {
        assert_refused(request("User-", &format!("{line}User-")), "file-transfer-encoding");
        assert_refused(response("Link", &format!("{line}Link")), "file-transfer-encoding");
    }
}

#[test]
fn covered_headers_appear_at_most_once_in_files_too() {
    for name in ["cookie", "Cookie"] {
        let line = format!("{name}: a=b\r\n");
        assert_refused(request("User-", &format!("{line}{line}User-")), "field-repeated");
    }
    assert_refused(response("Link", "Location: /orders/42\r\nLink"), "field-repeated");
    assert_refused(response("Link", "Content-Encoding: gzip\r\nLink"), "content-coded");
    assert_refused(request("User-", "Content-Encoding: gzip\r\nUser-"), "content-coded");
    assert_refused(response("Link", "Content-Range: bytes 0-1/2\r\nLink"), "content-partial");
}

#[test]
fn a_response_that_cannot_have_a_body_may_have_any_content_length() {
    for (method, status) in [("HEAD", 200), ("PUT", 204), ("GET", 304)] {
        let mut draft = Draft::default();
        draft.request.method = method.to_owned();
        draft.response = Response::new(status);
        let sealed = draft.seal();
        let sent = write_request(&sealed.sent, "127.0.0.1");
        for line in ["", "Content-Length: 0\r\n", "Content-Length: 42\r\n", "Content-Length: x\r\n"]
        {
            let mut file = write_response(&sealed.received, method);
            file.truncate(file.len() - 2);
            file.extend_from_slice(format!("{line}\r\n").as_bytes());
            let result = judge(sealed.policy.as_bytes(), &sent, &file);
            assert_eq!(result.map(|verdict| verdict.signers), Ok(3), "{method} {status} {line}");
            file.push(b'x');
            let result = judge(sealed.policy.as_bytes(), &sent, &file);
            assert_eq!(result.map(|_| ()), Err("file-content-length".to_owned()));
        }
    }
}

#[test]
fn a_saved_exchange_round_trips() {
    let sealed = Draft::default().seal();
    let request = write_request(&sealed.sent, "shop.example");
    let response = write_response(&sealed.received, &sealed.sent.method);
    let verdict = judge(sealed.policy.as_bytes(), &request, &response).unwrap();
    assert_eq!(verdict, sealed.verdict().unwrap());
}

#[test]
fn the_writer_replaces_the_framing_headers() {
    let sent = SentRequest {
        method: "GET".to_owned(),
        path: "/a".to_owned(),
        query: "?b".to_owned(),
        fields: vec![
            header("host", "other"),
            header("Content-Length", "9"),
            header("transfer-encoding", "chunked"),
            header("accept", "\u{e9}"),
        ],
        body: Vec::new().into(),
    };
    let file = write_request(&sent, "shop.example");
    assert_eq!(file, b"GET /a?b HTTP/1.1\r\nHost: shop.example\r\naccept: \xe9\r\n\r\n");
    let read = parse_request(&file).unwrap();
    assert_eq!(read.fields, [header("Host", "shop.example"), header("accept", "\u{e9}")]);
    let received = ReceivedResponse {
        status: 200,
        fields: vec![header("connection", "close"), header("etag", "\"1\"")],
        body: Vec::from("hi").into(),
    };
    let file = write_response(&received, "GET");
    assert_eq!(file, b"HTTP/1.1 200 OK\r\netag: \"1\"\r\nContent-Length: 2\r\n\r\nhi");
    assert_eq!(parse_response(&file, "GET").unwrap().body, received.body);
}
