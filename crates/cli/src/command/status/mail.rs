//! The lines about the program's mail.

use quorate_gateway::MailStatus;

pub(super) fn lines(
    MailStatus { waiting, oldest_seconds, given_up, sent, error }: &MailStatus,
) -> Vec<String> {
    let backlog = match waiting {
        0 => "none waits".to_owned(),
        _ => format!("{waiting} waiting, the oldest for {oldest_seconds} s"),
    };
    let counts =
        Vec::from_iter(sent.iter().enumerate().map(|(id, count)| format!("r{id} {count}")));
    let mut summary = format!("{backlog}; sent in five days: {}", counts.join(", "));
    if *given_up > 0 {
        summary += &format!("; given up here: {given_up}");
    }
    let failure =
        error.iter().map(|reply| format!("your relay's last failure: {reply} (mail-relay)"));
    [summary].into_iter().chain(failure).collect()
}
