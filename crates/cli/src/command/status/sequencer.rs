//! The text of `quorate status` for a sequencer.

use quorate_gateway::{SequencerInstance, SequencerReport};

pub(super) fn text(report: &SequencerReport) -> String {
    let SequencerReport { soft, settled, unposted_bytes, oldest_pending_ms, .. } = report;
    let tail = format!("{unposted_bytes} bytes, the oldest {oldest_pending_ms} ms");
    let linked = report.replicas_linked.zip(report.replicas);
    let instance = report.instance.as_ref();
    let lines = [
        ("sequencer:", Some(report.sequencer.clone())),
        ("origin:", Some(report.origin.clone())),
        ("role:", Some(report.role.clone())),
        ("paired:", Some(report.paired.to_string())),
        ("soft height:", Some(soft.to_string())),
        ("final height:", Some(settled.to_string())),
        ("not final:", (soft > settled).then_some(tail)),
        ("replicas:", linked.map(|(linked, all)| format!("{linked} of {all} linked"))),
        ("instance:", instance.map(instance_text)),
        ("program:", instance.and_then(|it| it.version.clone())),
        ("stopped:", report.difference.as_ref().map(|it| it.reason.clone())),
        ("version:", report.version.clone()),
    ];
    let line = |(name, value): (&str, Option<String>)| {
        Some(format!("{name:<14}{}\n", value?.trim_end().replace('\n', &format!("\n{:14}", ""))))
    };
    lines.into_iter().filter_map(line).collect()
}

fn instance_text(instance: &SequencerInstance) -> String {
    let mut text = instance.state.clone();
    text.extend(instance.next.map(|next| format!(", before position {next}")));
    text.extend(instance.deployment_pending.then_some(", a new version is decided"));
    if let Some((code, reason)) = instance.code.as_ref().zip(instance.reason.as_ref()) {
        text += &format!("\n{code}: {reason}");
    }
    text.extend(instance.rules.iter().flat_map(|it| &it.warnings).map(|it| format!("\n{it}")));
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_status_of_an_earlier_release_is_shown_and_a_newer_one_adds_lines() {
        let mut status = json!({
            "sequencer": "s0", "origin": "shop", "role": "leading", "paired": true, "soft": 7,
            "final": 7,
        });
        let shown =
            |status: &serde_json::Value| text(&serde_json::from_value(status.clone()).unwrap());
        let earlier = shown(&status);
        assert!(earlier.ends_with("paired:       true\nsoft height:  7\nfinal height: 7\n"));
        (status["replicas_linked"], status["replicas"]) = (3.into(), 4.into());
        status["instance"] = json!({
            "state": "restoring", "next": 5, "version": "ab",
            "code": "deploy-missing", "reason": "why",
        });
        let added = "replicas:     3 of 4 linked\n\
                     instance:     restoring, before position 5\n              \
                     deploy-missing: why\nprogram:      ab\n";
        assert_eq!(shown(&status), earlier + added);
    }
}
