//! Says what a relay's reply means for a mail, and for the connection.

/// The part of a transfer at which it has ended.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Step {
    /// `RCPT`.
    Recipient,
    /// Any other command, or the text before its end.
    Command,
    /// The line that ends the text.
    End,
}

/// The codes of a relay's reply.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Reply {
    code: u16,
    /// The subject and the detail of its enhanced code (RFC 3463), as 1 and 2 of `5.1.2`.
    enhanced: Option<(u16, u16)>,
}

impl Reply {
    /// Takes the code, and the text that follows it.
    #[must_use]
    pub fn new(code: u16, text: &str) -> Self {
        let word = text.split_whitespace().next().unwrap_or_default();
        let enhanced = match word.split('.').map(str::parse).collect::<Vec<_>>()[..] {
            [Ok(_class), Ok(subject), Ok(detail)] => Some((subject, detail)),
            _ => None,
        };
        Self { code, enhanced }
    }

    /// Postfix also reports a bad sender at `RCPT`, with 5.1.0, 5.1.7 or 5.1.8.
    fn names_bad_recipient(self) -> bool {
        self.code >= 500
            && matches!(self.enhanced, Some((1, detail)) if ![0, 7, 8].contains(&detail))
    }
}

/// How a transfer has ended.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum TransferOutcome {
    /// The relay has accepted the mail.
    Sent,
    /// Its last reply never came, so it may have.
    Unknown,
    /// It takes no mail now.
    Busy,
    /// It will never take this mail.
    Undeliverable,
    /// It does not take this mail now.
    Refused,
}

impl TransferOutcome {
    /// Takes the reply that has ended a transfer, if there was one. The first match counts.
    #[must_use]
    pub fn of(step: Step, reply: Option<Reply>) -> Self {
        let Some(reply) = reply else {
            return if step == Step::End { Self::Unknown } else { Self::Busy };
        };
        match (step, reply.code) {
            (Step::End, ..300) => Self::Sent,
            // The two sides no longer agree on where they are.
            (Step::End, ..400) => Self::Unknown,
            (_, ..400 | 421) | (Step::Command | Step::End, ..500) => Self::Busy,
            (_, 552) => Self::Undeliverable,
            (Step::Recipient, _) if reply.names_bad_recipient() => Self::Undeliverable,
            _ => Self::Refused,
        }
    }

    /// Whether the next mail can use the connection.
    #[must_use]
    pub fn keeps_connection(self) -> bool {
        !matches!(self, Self::Unknown | Self::Busy)
    }
}

#[cfg(test)]
mod tests {
    use super::{Step::*, TransferOutcome::*, *};

    #[test]
    fn only_a_bad_recipient_and_a_large_mail_are_final() {
        for (step, code, text, outcome) in [
            (End, 250, "2.0.0 Ok: queued", Sent),
            (Command, 250, "OK, in place of 354", Busy),
            (Recipient, 421, "4.7.0 Try again later", Busy),
            (Command, 454, "Throttling failure", Busy),
            (End, 451, "4.3.0 Error: queue file write error", Busy),
            (Recipient, 450, "4.1.1 Unverified address", Refused),
            (Recipient, 550, "5.1.1 User unknown", Undeliverable),
            (Recipient, 556, "5.1.10 Null MX", Undeliverable),
            (End, 552, "5.3.4 Message file too big", Undeliverable),
            (Recipient, 550, "5.1.8 Sender address rejected", Refused),
            (Recipient, 550, "5.1.0 Sender address rejected: User unknown", Refused),
            (Recipient, 554, "5.7.1 Relay access denied", Refused),
            (Recipient, 550, "relay not permitted", Refused),
            (Command, 550, "5.1.1 Sender unknown", Refused),
        ] {
            assert_eq!(TransferOutcome::of(step, Some(Reply::new(code, text))), outcome, "{text}");
        }
        let silences = [Recipient, Command, End].map(|step| TransferOutcome::of(step, None));
        assert_eq!(silences, [Busy, Busy, Unknown]);
    }
}
