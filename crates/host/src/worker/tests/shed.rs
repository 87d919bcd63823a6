//! Instances whose log has a request that the program has turned away under load.

use super::*;

fn refusal(status: u16) -> Response {
    Response::new(status).with_body("text/plain", "under pressure")
}

/// Restores a counter from a log whose second request was refused. Returns its next answer.
async fn answer_after(status: u16, count: &str) -> (Vec<Option<String>>, FakeInstance) {
    let fake = counter().await;
    let history =
        [("/a", text_response("1")), ("/b", refusal(status)), ("/c", text_response(count))];
    let mut fixture = Fixture::new(&fake.address, reset_of(&fake), false, &history);
    fixture.host.on_log_grown();
    let deadline = Instant::now() + TIMEOUT;
    while matches!(fixture.state(), InstanceState::Restoring { .. }) {
        assert!(Instant::now() < deadline);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    (fixture.call(4, &[(4, "/d")]).await, fake)
}

fn last_replay(fake: &FakeInstance) -> String {
    let paths = String::from_iter(fake.request_lines().iter().flat_map(|it| it.split(' ').nth(1)));
    paths.rsplit("/reset").next().unwrap().to_owned()
}

#[tokio::test]
async fn a_refused_request_is_executed_only_if_later_answers_show_its_effect() {
    for status in [408, 429, 500, 503] {
        let (answer, fake) = answer_after(status, "2").await;
        assert_eq!((answer, &*last_replay(&fake)), (some(&["3"]), "/a/c/d"), "{status}");
        let (answer, fake) = answer_after(status, "3").await;
        assert_eq!((answer, &*last_replay(&fake)), (some(&["4"]), "/a/b/c/d"), "{status}");
    }
}

#[tokio::test]
async fn no_other_difference_is_passed_over() {
    assert_eq!(answer_after(403, "2").await.0, [None]);
    assert_eq!(answer_after(503, "9").await.0, [None]);
}

#[tokio::test]
async fn an_instance_that_has_missed_an_effect_finds_it_when_it_is_outvoted() {
    let fake = counter().await;
    let mut fixture = Fixture::new(&fake.address, reset_of(&fake), false, &[("/a", refusal(504))]);
    fixture.host.on_log_grown();
    fixture.wait_for(InstanceState::InStep { next: Index(2) }).await;
    assert_eq!(fixture.call(2, &[(2, "/b")]).await, some(&["1"]));
    fixture.record("/b", text_response("2"));
    fixture.host.on_agreed(Slot(2), false);
    while last_replay(&fake) != "/a/b" {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    fixture.wait_for(InstanceState::InStep { next: Index(3) }).await;
    assert_eq!(fixture.call(3, &[(3, "/c")]).await, some(&["3"]));
}
