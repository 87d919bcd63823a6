//! An instance that is restored while the service does not answer.

use super::*;

fn unanswered() -> Response {
    let detail = "too few of the service's instances answered; the request counts as not executed";
    Response::problem(502, "copies-silent", detail)
}

/// Sends a call, and returns the announcement that it causes.
async fn announcement(fixture: &mut Fixture, index: u64) -> Return {
    fixture.host.call(Slot(index), Arc::new(vec![call(index, "/b")]));
    fixture.returns.recv().await.unwrap()
}

#[tokio::test]
async fn a_returning_instance_executes_nothing_without_partners_and_keeps_its_state() {
    let fake = counter().await;
    let history = [("/a", text_response("1")), ("/die", unanswered())];
    let mut fixture = Fixture::new(&fake.address, reset_of(&fake), false, &history);
    assert_eq!(announcement(&mut fixture, 3).await, Return { slot: Slot(3), wasted_restore: None });
    fixture.host.resume(Slot(3), false);
    assert_eq!(fixture.answers.recv().await, Some((Slot(3), vec![None])));
    fixture.record("/b", unanswered());
    fixture.host.on_agreed(Slot(3), false);

    announcement(&mut fixture, 4).await;
    // Only the awaited slot counts.
    fixture.host.resume(Slot(3), false);
    fixture.host.resume(Slot(4), true);
    assert!(fixture.answers.recv().await.unwrap().1[0].is_some());
    let lines = ["POST /reset HTTP/1.1", "POST /a HTTP/1.1", "POST /b HTTP/1.1"];
    assert_eq!(fake.request_lines(), lines);
}

#[tokio::test]
async fn an_instance_whose_partners_have_failed_says_so_once() {
    let fake = counter().await;
    let mut fixture =
        Fixture::new(&fake.address, reset_of(&fake), false, &[("/die", unanswered())]);
    assert_eq!(fixture.call(2, &[(2, "/b")]).await, some(&["1"]));
    fixture.record("/b", unanswered());
    fixture.host.on_agreed(Slot(2), false);
    assert!(announcement(&mut fixture, 3).await.wasted_restore.is_some());
    fixture.record("/b", unanswered());
    assert_eq!(announcement(&mut fixture, 4).await.wasted_restore, None);
}

#[tokio::test]
async fn a_restart_while_the_service_answers_waits_for_nobody() {
    let fake = counter().await;
    let history = [("/die", unanswered()), ("/a", text_response("1"))];
    let mut fixture = Fixture::new(&fake.address, reset_of(&fake), false, &history);
    // An entry without a call does not hide the last one.
    let detail = "another request was made under this Idempotency-Key";
    fixture.record("/c", Response::problem(422, "idempotency-key-reused", detail));
    fixture.host.call(Slot(4), Arc::new(vec![call(4, "/b")]));
    tokio::select! {
        answered = fixture.answers.recv() => assert!(answered.unwrap().1[0].is_some()),
        back = fixture.returns.recv() => panic!("it waits: {back:?}"),
    }
}

#[tokio::test]
async fn a_long_restore_delays_only_one_slot_that_the_others_answer() {
    let fake = FakeInstance::start(|request, _| match request.starts_with("POST /reset ") {
        true => Behaviour::Reply(ok("")),
        false => Behaviour::Hang,
    })
    .await;
    let history = [("/a", text_response("1"))];
    let mut fixture = Fixture::new(&fake.address, reset_of(&fake), false, &history);
    assert_eq!(fixture.call(2, &[(2, "/b")]).await, [None]);
    let began = Instant::now();
    for index in 3..20 {
        fixture.record("/b", text_response("2"));
        assert_eq!(fixture.call(index, &[(index, "/b")]).await, [None]);
    }
    assert!(began.elapsed() < TIMEOUT);
}
