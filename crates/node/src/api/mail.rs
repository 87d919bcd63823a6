//! Shows waiting mail in the status and the metrics.

use quorate_gateway::{Audience, MailStatus, ProgramWarning};
use quorate_system::{locked, metrics::Exposition};
use std::sync::Mutex;

/// Mail that has waited for so long gets a warning.
const WAIT_SECONDS_MAX: u64 = 600;

/// What the task that sends mail publishes.
#[derive(Debug, Default)]
pub(crate) struct PublishedMail(Mutex<Option<MailStatus>>);

impl PublishedMail {
    pub(crate) fn publish(&self, status: MailStatus) {
        *locked(&self.0) = Some(status);
    }

    /// A relay's reply may name a recipient.
    pub(super) fn status(&self, audience: Audience) -> Option<MailStatus> {
        if audience == Audience::Operators { locked(&self.0).clone() } else { None }
    }

    pub(super) fn warnings(&self, lacks_relay: bool) -> impl Iterator<Item = ProgramWarning> {
        let no_relay = "this member has no relay, so some mail is 45 s late, and none leaves if no \
                        member has one; set `relay` under [mail] in quorate.toml";
        let waits = if lacks_relay {
            "mail has waited for ten minutes, or the others have given it up, which a member \
             without a relay never learns"
        } else {
            "mail has waited for ten minutes; each member's operator sees its relay's last reply \
             in `quorate status`"
        };
        let is_late =
            locked(&self.0).as_ref().is_some_and(|it| it.oldest_seconds >= WAIT_SECONDS_MAX);
        let all = [
            lacks_relay.then_some(("mail-no-relay", no_relay)),
            is_late.then_some(("mail-waits", waits)),
        ];
        let warning = |(code, reason): (&str, &str)| ProgramWarning {
            code: code.into(),
            reason: reason.into(),
        };
        all.into_iter().flatten().map(warning)
    }

    pub(super) fn write_metrics(&self, metrics: &mut Exposition) {
        let status = locked(&self.0).clone().unwrap_or_default();
        let help = "Mails that this member has, and that no member has sent; each recipient counts";
        metrics.gauge("mail_waiting", help, status.waiting);
        metrics.gauge(
            "mail_oldest_seconds",
            "The age of the oldest of those",
            status.oldest_seconds,
        );
        let help = "Mails of five days that this member has given up, and that no member has sent";
        metrics.gauge("mail_given_up", help, status.given_up);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_operators_see_a_reply_and_late_mail_gets_a_warning() {
        let mail = PublishedMail::default();
        for (oldest_seconds, codes) in [(599, vec![]), (600, vec!["mail-waits"])] {
            let error = Some("550 no ann@example.org".to_owned());
            mail.publish(MailStatus { oldest_seconds, error, ..MailStatus::default() });
            assert_eq!(Vec::from_iter(mail.warnings(false).map(|warning| warning.code)), codes);
        }
        assert!(
            mail.status(Audience::Operators).is_some() && mail.status(Audience::Public).is_none()
        );
    }
}
