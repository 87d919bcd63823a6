//! Hands mail to this member's own mail server, and reports its replies.

use super::{login, office::Event};
use lettre::{
    Address,
    transport::smtp::{
        self,
        client::AsyncSmtpConnection,
        commands::{Data, Mail, Rcpt, Rset},
        extension::{Extension, MailBodyParameter, MailParameter},
    },
};
use quorate_config::Config;
use quorate_replica::mail::{MailId, MailSender, Reply, Step, TransferOutcome};
use quorate_store::SpooledMail;
use std::{error::Error as _, fmt::Display, iter, sync::Arc, time::Duration};
use tokio::time::{Instant, timeout, timeout_at};

/// How long a relay may take for the login, and for an envelope.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(20);

/// The most characters of a reply that the status shows.
const REPLY_CHARS_MAX: usize = 300;

/// Why a relay has not taken a mail, or a connection.
pub(super) struct RelayError {
    /// The code of its reply, if it has given one.
    pub(super) code: Option<u16>,
    pub(super) text: String,
}

impl RelayError {
    fn of(text: impl Display) -> Self {
        let text = text.to_string().replace(char::is_control, " ");
        Self { code: None, text: text.chars().take(REPLY_CHARS_MAX).collect() }
    }

    fn timed_out() -> Self {
        Self::of("the relay has not replied in time")
    }
}

/// The end of a transfer without success.
struct Failure(TransferOutcome, RelayError);

impl Failure {
    fn at(step: Step, error: &smtp::Error) -> Self {
        let code = error.status().map(u16::from);
        let text = error.source().map(ToString::to_string).unwrap_or_default();
        let outcome = TransferOutcome::of(step, code.map(|code| Reply::new(code, &text)));
        Self(outcome, RelayError { code, ..RelayError::of(error) })
    }

    fn silence(step: Step) -> Self {
        Self(TransferOutcome::of(step, None), RelayError::timed_out())
    }

    fn undeliverable(reason: impl Display) -> Self {
        Self(TransferOutcome::Undeliverable, RelayError::of(reason))
    }
}

/// One recipient of a mail.
pub(super) struct Outgoing {
    pub(super) id: MailId,
    /// `None` if its file cannot be read.
    pub(super) mail: Option<Arc<SpooledMail>>,
}

/// A connection that is logged in.
pub(super) struct Relay {
    smtp: AsyncSmtpConnection,
    /// Whether the last mail was begun, and not accepted.
    needs_reset: bool,
}

impl Relay {
    pub(super) async fn connect(config: &Config) -> Result<Self, RelayError> {
        let connected = timeout(COMMAND_TIMEOUT, login::log_in(config)).await;
        let smtp =
            connected.map_err(|_elapsed| RelayError::timed_out())?.map_err(RelayError::of)?;
        Ok(Self { smtp, needs_reset: false })
    }

    pub(super) async fn quit(mut self) {
        let _ = timeout(COMMAND_TIMEOUT, self.smtp.abort()).await;
    }

    /// Returns the reply's code, unless that reports an error.
    async fn ask(&mut self, step: Step, command: impl Display) -> Result<u16, Failure> {
        let reply = self.smtp.command(command).await.map_err(|error| Failure::at(step, &error))?;
        Ok(reply.code().into())
    }

    /// Sends everything before the mail itself, so the relay has delivered nothing.
    async fn open(&mut self, mail: &SpooledMail, recipient: &str) -> Result<(), Failure> {
        let recipient = with_ascii_domain(recipient)?;
        let sender = (!mail.sender.is_empty()).then(|| with_ascii_domain(&mail.sender));
        let sender = sender.transpose()?;
        let offers = |extension| self.smtp.server_info().supports_feature(extension);
        let mut parameters = Vec::new();
        if sender.iter().chain([&recipient]).any(|address| !address.user().is_ascii()) {
            if !offers(Extension::SmtpUtfEight) {
                return Err(Failure::undeliverable("an address needs SMTPUTF8, which it lacks"));
            }
            parameters.push(MailParameter::SmtpUtfEight);
        }
        if !mail.body.is_ascii() && offers(Extension::EightBitMime) {
            parameters.push(MailParameter::Body(MailBodyParameter::EightBitMime));
        }
        if std::mem::replace(&mut self.needs_reset, true) {
            let close = |Failure(_outcome, error)| Failure(TransferOutcome::Busy, error);
            self.ask(Step::Command, Rset).await.map_err(close)?;
        }
        self.ask(Step::Command, Mail::new(sender, parameters)).await?;
        self.ask(Step::Recipient, Rcpt::new(recipient, Vec::new())).await?;
        // Any other server would take the text for commands.
        match self.ask(Step::Command, Data).await? {
            354 => Ok(()),
            code => Err(unexpected(Step::Command, code)),
        }
    }

    async fn send(&mut self, Outgoing { id, mail }: Outgoing) -> Result<(), Failure> {
        let deadline = Instant::now() + MailSender::TRANSFER_TIME;
        let recipient = mail.iter().flat_map(|mail| &mail.recipients).find(|(own, _)| *own == id);
        let Some((mail, (_id, recipient))) = mail.as_ref().zip(recipient) else {
            let error = RelayError::of("its file cannot be read");
            return Err(Failure(TransferOutcome::Refused, error));
        };
        let opened = timeout(COMMAND_TIMEOUT, self.open(mail, recipient)).await;
        opened.map_err(|_elapsed| Failure::silence(Step::Command))??;
        // Before the last line, the relay cannot have delivered anything.
        let mut step = Step::Command;
        let last = iter::from_fn(|| {
            step = Step::End;
            None
        });
        let parts = iter::once(with_proper_line_ends(&mail.body)).chain(last);
        let ended = timeout_at(deadline, self.smtp.message_iter(parts)).await;
        let ended = ended.map_err(|_elapsed| Failure::silence(step))?;
        match unexpected(step, ended.map_err(|error| Failure::at(step, &error))?.code().into()) {
            Failure(TransferOutcome::Sent, _) => self.needs_reset = false,
            failure => return Err(failure),
        }
        Ok(())
    }
}

/// Judges a reply that reports no error.
fn unexpected(step: Step, code: u16) -> Failure {
    let error = RelayError::of(format!("the relay has given the unexpected reply {code}"));
    Failure(TransferOutcome::of(step, Some(Reply::new(code, ""))), error)
}

/// Many relays lack SMTPUTF8, and a domain does not need it.
fn with_ascii_domain(text: &str) -> Result<Address, Failure> {
    let address: Address = text.parse().map_err(Failure::undeliverable)?;
    if address.domain().is_ascii() {
        return Ok(address);
    }
    let domain = idna::domain_to_ascii(address.domain()).map_err(Failure::undeliverable)?;
    Address::new(address.user(), domain).map_err(Failure::undeliverable)
}

/// Returns the connection too, if the next mail can use it.
pub(super) async fn transfer(mut relay: Option<Relay>, mail: Outgoing) -> (Event, Option<Relay>) {
    let id = mail.id;
    let sent = match &mut relay {
        Some(relay) => relay.send(mail).await,
        None => Err(Failure(TransferOutcome::Busy, RelayError::of("the connection is closed"))),
    };
    let (outcome, error) = match sent {
        Ok(()) => (TransferOutcome::Sent, None),
        Err(Failure(outcome, error)) => (outcome, Some(error)),
    };
    (Event::Transferred(id, outcome, error), relay.filter(|_relay| outcome.keeps_connection()))
}

/// With a bare CR or LF, a user's text could end the mail at some relays, and begin another.
fn with_proper_line_ends(body: &[u8]) -> Vec<u8> {
    let mut proper = Vec::with_capacity(body.len());
    let mut previous = 0;
    for &byte in body {
        match byte {
            b'\n' if previous == b'\r' => {}
            b'\r' | b'\n' => proper.extend(b"\r\n"),
            _ => proper.push(byte),
        }
        previous = byte;
    }
    proper
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_line_ends_with_both_bytes() {
        let proper = super::with_proper_line_ends(b"a\n.\rb\r\r\n\n\xff");
        assert_eq!(proper, b"a\r\n.\r\nb\r\n\r\n\r\n\xff");
    }
}
