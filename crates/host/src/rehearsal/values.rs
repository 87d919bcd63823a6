//! Reads the values that a request carries in its query and its body.

use percent_encoding::percent_decode_str;
use quorate_types::Request;
use serde_json::Value as Json;

/// A longer body is cut, and then counts as text.
const BODY_BYTES_MAX: usize = 256 << 10;

const NAME_MAX: usize = 64;

/// A value, with the name of its field. Plain text has an empty name, and a number or a truth value
/// of JSON an empty text.
#[derive(Debug, Eq, PartialEq)]
pub(super) struct NamedValue {
    pub(super) name: String,
    pub(super) text: String,
}

/// Returns the values of a query, and of a body that is JSON, a form or text.
pub(super) fn values(request: &Request) -> Vec<NamedValue> {
    let mut values = Vec::new();
    add_form(request.query.trim_start_matches('?'), &mut values);
    let kind = request.field("content-type").unwrap_or_default();
    let bytes = &request.body[..request.body.len().min(BODY_BYTES_MAX)];
    let body = String::from_utf8_lossy(bytes);
    // Many clients send JSON with the type of a form, or with none.
    if let Ok(json @ (Json::Object(_) | Json::Array(_))) = serde_json::from_str(&body) {
        add_json("", &json, &mut values);
    } else if let Some((_multipart, boundary)) = kind.split_once("boundary=") {
        let boundary = boundary.split(';').next().unwrap_or_default().trim_matches('"');
        add_parts(&body, boundary, &mut values);
    } else if kind.to_ascii_lowercase().starts_with("application/x-www-form-urlencoded") {
        add_form(&body, &mut values);
    } else {
        add_text("", &body, &mut values);
    }
    values
}

fn add_text(name: &str, text: &str, values: &mut Vec<NamedValue>) {
    if !text.is_empty() && !text.contains('\0') {
        values.push(NamedValue { name: name.to_owned(), text: text.to_owned() });
    }
}

fn add_form(form: &str, values: &mut Vec<NamedValue>) {
    let decode =
        |text: &str| percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned();
    for pair in form.split('&') {
        let (name, text) = pair.split_once('=').unwrap_or(("", pair));
        add_text(&decode(name), &decode(text), values);
    }
}

/// A value gets the name of the nearest member. The parser limits the depth.
fn add_json(name: &str, json: &Json, values: &mut Vec<NamedValue>) {
    match json {
        Json::String(text) => add_text(name, text, values),
        Json::Array(elements) => {
            for element in elements {
                add_json(name, element, values);
            }
        }
        Json::Object(members) => {
            for (name, member) in members {
                // A long name would be copied for each element of an array.
                add_json(&String::from_iter(name.chars().take(NAME_MAX)), member, values);
            }
        }
        Json::Bool(_) | Json::Number(_) => {
            values.push(NamedValue { name: name.to_owned(), text: String::new() });
        }
        Json::Null => {}
    }
}

fn add_parts(body: &str, boundary: &str, values: &mut Vec<NamedValue>) {
    let parameter = |head: &'_ str, key: &str| {
        let (_before, rest) = head.split_once(key)?;
        Some(rest.split('"').next()?.to_owned())
    };
    for part in body.split(&format!("--{boundary}")) {
        let Some((head, text)) = part.split_once("\r\n\r\n") else { continue };
        let name = parameter(head, " name=\"").unwrap_or_default();
        add_text(&name, &parameter(head, "filename=\"").unwrap_or_default(), values);
        add_text(&name, text.trim_end_matches("\r\n"), values);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rehearsal::tests::request;
    use proptest::prelude::*;

    fn read(kind: &str, body: &str) -> String {
        let found = values(&request("POST /", &[("content-type", kind)], body));
        Vec::from_iter(found.iter().map(|value| format!("{}={}", value.name, value.text))).join(",")
    }

    const FORM: &str = "application/x-www-form-urlencoded";

    #[test]
    fn json_forms_parts_and_text_give_their_values() {
        assert_eq!(read(FORM, r#"{"a":{"b":["x",1,"y"]},"c":null}"#), "b=x,b=,b=y");
        assert_eq!(read(FORM, "a=x+y%21&oolong&b="), "a=x y!,=oolong");
        assert_eq!(read("text/plain", "a=b"), "=a=b");
        assert_eq!(read("image/png", "PNG\0tEXt"), "");
        let parts = "--B\r\nContent-Disposition: form-data; name=\"a\"\r\n\r\nx\r\n--B\r\n\
                     Content-Disposition: form-data; name=\"f\"; filename=\"y\"\r\n\r\n\0\r\n--B--";
        assert_eq!(read("multipart/form-data; boundary=\"B\"", parts), "a=x,f=y");
        assert_eq!(values(&request("POST /?item=tea", &[], ""))[0].text, "tea");
    }

    proptest! {
        #![proptest_config(crate::rehearsal::tests::seeded())]

        #[test]
        fn a_form_gives_back_what_was_encoded(name in "[a-z&= ]{1,8}", text in r"\PC{1,20}") {
            let mut form = url::form_urlencoded::Serializer::new(String::new());
            let body = form.append_pair(&name, &text).finish();
            prop_assert_eq!(read(FORM, &body), format!("{name}={text}"));
        }

        #[test]
        fn no_value_is_longer_than_its_body(
            kind in "(boundary=[-B\";]{0,3}|application/x-www-form-urlencoded|)",
            body in "(--B|\r\n| name=\"|[%+&=\"{}:aè]|\\[|\\]){0,40}",
        ) {
            let found = values(&request("POST /", &[("content-type", &kind)], &body));
            prop_assert!(found.iter().all(|value| value.text.chars().count() <= body.len()));
        }
    }
}
