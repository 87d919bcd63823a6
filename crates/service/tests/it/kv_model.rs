//! Compares the key-value service with a plain map, over random histories.

use crate::drive::{Drive, request};
use proptest::prelude::*;
use quorate_service::{Kv, State};
use std::collections::BTreeMap;

#[derive(Clone, Debug)]
enum Step {
    Get(u8),
    Put(u8, Vec<u8>, Tag),
    Delete(u8, Tag),
    Cas(u8, Option<u8>, Option<u8>),
}

/// Which `If-Match` a request carries.
#[derive(Clone, Copy, Debug)]
enum Tag {
    None,
    Any,
    /// The value's current tag, or `"0"` if there is no value.
    Right,
    Wrong,
}

fn tag() -> impl Strategy<Value = Tag> {
    prop_oneof![
        3 => Just(Tag::None),
        1 => Just(Tag::Any),
        2 => Just(Tag::Right),
        1 => Just(Tag::Wrong)
    ]
}

fn step() -> impl Strategy<Value = Step> {
    let (key, small) = (0_u8..4, || prop::option::of(0_u8..3));
    prop_oneof![
        key.clone().prop_map(Step::Get),
        (key.clone(), prop::collection::vec(0_u8..3, 0..3), tag())
            .prop_map(|(key, value, tag)| Step::Put(key, value, tag)),
        (key.clone(), tag()).prop_map(|(key, tag)| Step::Delete(key, tag)),
        (key, small(), small()).prop_map(|(key, expect, set)| Step::Cas(key, expect, set)),
    ]
}

/// Maps each key to its value and the index of its last write.
type Model = BTreeMap<u8, (Vec<u8>, u64)>;

/// A response's status, `ETag` and body.
type Answer = (u16, Option<String>, Option<Vec<u8>>);

fn quoted(index: u64) -> String {
    format!("\"{index}\"")
}

fn expected_answer(model: &mut Model, step: &Step, index: u64) -> Answer {
    let failed = |tag: Tag, exists: bool| match tag {
        Tag::None => false,
        Tag::Any | Tag::Right => !exists,
        Tag::Wrong => true,
    };
    match step {
        Step::Get(key) => match model.get(key) {
            Some((value, written)) => (200, Some(quoted(*written)), Some(value.clone())),
            None => (404, None, None),
        },
        Step::Put(key, value, tag) => {
            let exists = model.contains_key(key);
            if failed(*tag, exists) {
                return (412, None, None);
            }
            model.insert(*key, (value.clone(), index));
            (if exists { 204 } else { 201 }, Some(quoted(index)), Some(Vec::new()))
        }
        Step::Delete(key, tag) => match model.contains_key(key) {
            false => (404, None, None),
            true if failed(*tag, true) => (412, None, None),
            true => {
                model.remove(key);
                (204, None, Some(Vec::new()))
            }
        },
        Step::Cas(key, expect, set) => {
            let text = |n: &u8| vec![b'0' + n];
            let actual = model.get(key).map(|(value, _)| value.clone());
            if actual != expect.as_ref().map(text) {
                return (409, None, None);
            }
            model.remove(key);
            model.extend(set.as_ref().map(|set| (*key, (text(set), index))));
            (200, Some(quoted(index)), Some(Vec::new()))
        }
    }
}

fn actual_answer(kv: &mut Drive<Kv>, model: &Model, step: &Step) -> Answer {
    let json = |n: &Option<u8>| n.map_or("null".to_owned(), |n| format!("\"{n}\""));
    let (mut request, key, tag) = match step {
        Step::Get(key) => (request("GET", &format!("/kv/{key}"), ""), key, Tag::None),
        Step::Put(key, value, tag) => {
            // Write the same digits as `cas`, so that its comparisons can succeed.
            let value: Vec<u8> = value.iter().map(|n| b'0' + n).collect();
            (request("PUT", &format!("/kv/{key}"), value), key, *tag)
        }
        Step::Delete(key, tag) => (request("DELETE", &format!("/kv/{key}"), ""), key, *tag),
        Step::Cas(key, expect, set) => {
            let body = format!("{{\"expect\":{},\"set\":{}}}", json(expect), json(set));
            (request("POST", &format!("/kv/{key}/cas"), body), key, Tag::None)
        }
    };
    let right = model.get(key).map_or(0, |(_, written)| *written);
    let value = match tag {
        Tag::None => None,
        Tag::Any => Some("*".to_owned()),
        Tag::Right => Some(quoted(right)),
        Tag::Wrong => Some(quoted(right + 1)),
    };
    request.fields.extend(value.map(|value| ("if-match".to_owned(), value)));
    let response = kv.send(&request);
    let body = (response.status < 300).then(|| response.body.to_vec());
    (response.status, response.field("etag").map(str::to_owned), body)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn kv_answers_like_a_plain_map(steps in prop::collection::vec(step(), 0..80)) {
        let (mut kv, mut model) = (Drive::new(Kv), Model::new());
        for step in &steps {
            let answer = actual_answer(&mut kv, &model, step);
            let digits = |step: &Step| match step {
                Step::Put(key, value, tag) => {
                    Step::Put(*key, value.iter().map(|n| b'0' + n).collect(), *tag)
                }
                other => other.clone(),
            };
            let expected = expected_answer(&mut model, &digits(step), kv.index);
            prop_assert_eq!(answer, expected, "{:?}", step);
            prop_assert_eq!(kv.state.len(), model.len());
        }
    }

    #[test]
    fn two_replicas_that_execute_the_same_requests_have_the_same_root(
        steps in prop::collection::vec(step(), 0..40),
        restart in 0_usize..40,
    ) {
        let (mut one, mut other) = (Drive::new(Kv), Drive::new(Kv));
        let mut model = Model::new();
        for (number, step) in steps.iter().enumerate() {
            if number == restart {
                // The second replica installs a snapshot, with a new service.
                let index = other.index;
                let all = other.state.iter().map(|(key, value)| (key, value.clone()));
                let state = all.collect::<State>();
                other = Drive::new(Kv);
                (other.state, other.index) = (state, index);
            }
            let answer = actual_answer(&mut one, &model, step);
            prop_assert_eq!(answer, actual_answer(&mut other, &model, step));
            expected_answer(&mut model, step, one.index);
            prop_assert_eq!(one.state.root(), other.state.root());
        }
    }
}
