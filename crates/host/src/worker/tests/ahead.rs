//! Tests of an instance that executes the next slot before its calls come.

use super::*;

impl Fixture {
    fn hint(&self, after: u64, calls: &[(u64, &str)]) {
        let calls = Arc::new(calls.iter().map(|(index, path)| call(*index, path)).collect());
        self.host.call_ahead(Hint { after: Slot(after), slot: Slot(after + 1), calls });
    }

    /// Logs the first slot's answer, which is 1.
    fn agree(&mut self, kept_up: bool) {
        self.record("/a", text_response("1"));
        self.host.on_agreed(Slot(1), kept_up);
        self.host.on_log_grown();
    }
}

/// Waits until the instance has got this many requests.
async fn received(fake: &FakeInstance, count: usize) {
    let deadline = Instant::now() + TIMEOUT;
    while fake.request_lines().len() < count {
        assert!(Instant::now() < deadline, "{:?}", fake.request_lines());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn the_next_slot_is_executed_at_once_and_answered_when_it_is_called() {
    let fake = counter().await;
    let mut fixture = Fixture::new(&fake.address, None, true, &[]);
    assert_eq!(fixture.call(1, &[(1, "/a")]).await, some(&["1"]));
    fixture.hint(1, &[(2, "/b")]);
    received(&fake, 2).await;
    assert!(fixture.answers.is_empty());
    fixture.agree(true);
    assert_eq!(fixture.call(2, &[(2, "/b")]).await, some(&["2"]));
    assert_eq!(fake.request_lines().len(), 2);
}

#[tokio::test]
async fn after_a_mismatch_the_next_slot_is_executed_again_on_the_restored_state() {
    let fake = counter().await;
    // The instance has counted a request that the log lacks.
    Fixture::new(&fake.address, None, true, &[]).call(1, &[(1, "/stray")]).await;
    let mut fixture = Fixture::new(&fake.address, reset_of(&fake), true, &[]);
    assert_eq!(fixture.call(1, &[(1, "/a")]).await, some(&["2"]));
    fixture.hint(1, &[(2, "/b")]);
    received(&fake, 3).await;
    fixture.agree(false);
    assert_eq!(fixture.call(2, &[(2, "/b")]).await, some(&["2"]), "the held answer was 3");
}

#[tokio::test]
async fn a_request_that_fails_an_instance_that_is_ahead_does_so_only_once() {
    let fake = counter().await;
    let mut fixture = Fixture::new(&fake.address, reset_of(&fake), true, &[]);
    assert_eq!(fixture.call(1, &[(1, "/a")]).await, some(&["1"]));
    let calls = [(2, "/b"), (3, "/die")];
    fixture.hint(1, &calls);
    received(&fake, 3).await;
    fixture.agree(true);
    assert_eq!(fixture.call(2, &calls).await, [Some("2".to_owned()), None]);
    fixture.wait_for(InstanceState::InStep { next: Index(2) }).await;
    assert_eq!(fake.request_lines().iter().filter(|line| line.contains("/die")).count(), 1);
}
