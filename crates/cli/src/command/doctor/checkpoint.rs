//! Checks that a program answers the same after it was restarted from its files.

use super::compare::{CallResult, compare};
use quorate_host::{
    CallRules, InstanceProblem, ReplayProgram, ServiceInstance, program::ProgramPlan,
};
use quorate_types::{Call, Request};

pub(super) fn is_write(request: &Request) -> bool {
    !matches!(request.method.as_str(), "GET" | "HEAD" | "OPTIONS")
}

/// Keeps a recorded pause after a write, in which the program may have finished it.
pub(super) async fn pause_before(calls: &[Call], at: usize) {
    if let [.., previous, call] = &calls[..=at]
        && is_write(&previous.request)
    {
        tokio::time::sleep(call.time.distance(previous.time).min(quorate_host::PAUSE_MAX)).await;
    }
}

/// Whether the calls could show that a restart lost a write.
pub(super) fn is_meaningful(calls: &[Call]) -> bool {
    calls.iter().rev().skip(1).any(|it| is_write(&it.request))
}

/// Sends the calls again, with a checkpoint midway and one after the last write.
///
/// # Errors
/// Why checkpoints are not safe for this program.
pub(super) async fn check(
    plan: ProgramPlan,
    rules: &CallRules,
    calls: &[Call],
    expected: &[CallResult],
) -> Result<(), InstanceProblem> {
    let last_write =
        calls.iter().take(calls.len().saturating_sub(1)).rposition(|it| is_write(&it.request));
    let mut program = ReplayProgram::new(plan)?;
    let mut client = ServiceInstance::new(program.restart().await?, rules.clone());
    let mut result = Ok(());
    for (at, (call, expected)) in calls.iter().zip(expected).enumerate() {
        pause_before(calls, at).await;
        if let Some(process) = program.process() {
            client.announce(process, call).await;
        }
        let answer = client.call(call).await.map_err(|error| error.to_string());
        if !compare(expected, &answer, [0; 2]).is_empty() {
            let (method, path) = (&call.request.method, &call.request.path);
            let reason = format!(
                "after a restart from its files, the program answers {method} {path} differently"
            );
            result = Err(InstanceProblem { code: "answers-differ", reason });
            break;
        }
        if at + 1 == calls.len().div_ceil(2) || Some(at) == last_write {
            drop(client);
            program.checkpoint(call.index.next(), call.time, None).await?;
            program.pack_and_unpack()?;
            client = ServiceInstance::new(program.restart().await?, rules.clone());
        }
    }
    if let Some(process) = program.process() {
        process.stop().await;
    }
    result
}
