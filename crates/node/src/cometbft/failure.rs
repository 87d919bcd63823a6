//! Finds the cause of a failure in CometBFT's last lines of output.

/// The guard's last line, which has the exit status.
const EXIT: &str = "(ended with ";

/// The prefixes of a fatal error of CometBFT or Go.
const FATAL: [&str; 3] = ["ERROR: ", "panic: ", "fatal error: "];

/// CometBFT logs this when its consensus has panicked. The process keeps running and responding.
const CONSENSUS_FAILURE: &str = "CONSENSUS FAILURE!!!";

/// Fragments of the errors about damaged or inconsistent stores.
const DAMAGE: [&str; 8] = [
    "corrupt",
    "file missing",
    "is higher than core",
    "too far below block store base",
    "stores were left in an inconsistent state",
    "StateBlockHeight",
    "uncovered case",
    "failed to reconstruct last commit",
];

/// Returns one line for `status`, with the error and the exit status.
pub(super) fn summary(output: &str) -> String {
    let exit = output.lines().next_back().filter(|line| line.starts_with(EXIT));
    // After a kill, the last line is unrelated. Without an exit line, the guard was killed too.
    let is_killed =
        exit.map_or(output.is_empty() || output.contains("E["), |it| it.contains("signal"));
    let exit = exit.or(is_killed.then_some("(killed)"));
    let last = || output.lines().rfind(|line| !line.starts_with(EXIT)).filter(|_| !is_killed);
    fatal(output).or_else(last).into_iter().chain(exit).collect::<Vec<_>>().join(" ")
}

/// Checks whether damaged stores keep CometBFT from starting again.
pub(super) fn is_damage(output: &str) -> bool {
    fatal(output).is_some_and(|line| DAMAGE.iter().any(|part| line.contains(part)))
}

/// Finds the line which shows that a running CometBFT has stopped voting.
pub(super) fn consensus_failure(output: &str) -> Option<&str> {
    // Peers control parts of other lines, so only the text right after the timestamp counts.
    output.lines().find(|line| {
        let parts = line.strip_prefix("E[").and_then(|rest| rest.split_once("] "));
        parts.is_some_and(|(_, message)| message.starts_with(CONSENSUS_FAILURE))
    })
}

fn fatal(output: &str) -> Option<&str> {
    output.lines().find(|line| FATAL.iter().any(|start| line.starts_with(start)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_has_the_error_and_the_exit_status() {
        let output = "E[1] dialing failed\npanic: broken\ngoroutine 1\n(ended with exit status: 2)";
        assert_eq!(summary(output), "panic: broken (ended with exit status: 2)");
        let output = "Error reading state\n(ended with exit status: 1)";
        assert_eq!(summary(output), "Error reading state (ended with exit status: 1)");
        let output = "E[1] dialing failed\n(ended with signal: 9 (SIGKILL))";
        assert_eq!(summary(output), "(ended with signal: 9 (SIGKILL))");
        assert_eq!(summary("E[1] dialing failed"), "(killed)");
    }

    #[test]
    fn a_peer_cannot_fake_a_consensus_failure() {
        assert!(consensus_failure("E[1|2] CONSENSUS FAILURE!!!  module=consensus").is_some());
        assert_eq!(consensus_failure("E[1|2] Error dialing peer ] CONSENSUS FAILURE!!!"), None);
    }

    #[test]
    fn only_a_fatal_error_about_its_stores_is_damage() {
        assert!(is_damage("ERROR: failed to create node: leveldb: manifest corrupted"));
        assert!(is_damage("panic: StoreBlockHeight (9) > StateBlockHeight + 1 (1)"));
        assert!(!is_damage("ERROR: failed to start node: bind: address already in use"));
        assert!(!is_damage("ERROR: failed to create node: write: no space left on device"));
        assert!(!is_damage("E[1] the WAL file is corrupted; attempting repair"));
    }
}
