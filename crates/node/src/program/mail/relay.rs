//! Talks SMTP to this member's own mail server.

use super::office::Event;
use lettre::{
    Address,
    transport::smtp::{
        self,
        authentication::{Credentials, Mechanism},
        client::{AsyncSmtpConnection, Certificate, CertificateStore, TlsParameters},
        commands::{Data, Mail, Rcpt},
        extension::{ClientId, Extension, MailBodyParameter, MailParameter},
    },
};
use quorate_config::Config;
use quorate_host::program::SpooledMail;
use quorate_replica::mail::{MailId, MailSender, TransferOutcome};
use std::{error::Error, fmt::Display, fs, iter, sync::Arc, time::Duration};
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

impl From<smtp::Error> for RelayError {
    fn from(error: smtp::Error) -> Self {
        Self { code: error.status().map(u16::from), ..Self::of(error) }
    }
}

/// One recipient of a mail.
pub(super) struct Outgoing {
    pub(super) id: MailId,
    /// `None` if its file cannot be read.
    pub(super) mail: Option<Arc<SpooledMail>>,
}

/// A connection that is logged in.
pub(super) struct Relay(AsyncSmtpConnection);

impl Relay {
    pub(super) async fn connect(config: &Config) -> Result<Self, RelayError> {
        let connected = timeout(COMMAND_TIMEOUT, Self::try_connect(config)).await;
        connected.map_err(|_elapsed| RelayError::timed_out())?.map_err(RelayError::of)
    }

    async fn try_connect(config: &Config) -> Result<Self, Box<dyn Error + Send + Sync>> {
        let url = config.relay().ok_or("there is no relay")?;
        let cacert = config.file().mail.cacert.as_ref().map(|path| config.folder().join(path));
        let tls = || {
            let mut builder = TlsParameters::builder(url.host.clone());
            if let Some(path) = &cacert {
                let pem = fs::read(path).map_err(|error| format!("{}: {error}", path.display()))?;
                builder = builder.certificate_store(CertificateStore::None);
                builder = builder.add_root_certificate(Certificate::from_pem(&pem)?);
            }
            Ok::<_, Box<dyn Error + Send + Sync>>(builder.build()?)
        };
        // Relays refuse a name that is not qualified, such as the machine's.
        let name = &config.file().name;
        let name = ClientId::Domain(name.split(':').next().unwrap_or(name).to_owned());
        let wrapper = url.begins_with_tls.then(tls).transpose()?;
        let server = (url.host.as_str(), url.port);
        let mut smtp =
            AsyncSmtpConnection::connect_tokio1(server, None, &name, wrapper, None).await?;
        if !url.begins_with_tls && (!url.is_local() || cacert.is_some()) {
            smtp.starttls(tls()?, &name).await?;
        }
        if let Some(user) = &url.user {
            let credentials = Credentials::new(user.clone(), config.relay_password()?);
            smtp.auth(&[Mechanism::Plain, Mechanism::Login], &credentials).await?;
        }
        Ok(Self(smtp))
    }

    pub(super) async fn quit(mut self) {
        let _ = timeout(COMMAND_TIMEOUT, self.0.abort()).await;
    }

    /// Sends everything before the mail itself, so the relay has delivered nothing.
    async fn open(&mut self, mail: &SpooledMail, id: MailId) -> Result<(), RelayError> {
        let parse = |text: &String| text.parse::<Address>().map_err(RelayError::of);
        let recipient = mail.recipients.iter().find(|(own, _address)| *own == id);
        let (_id, recipient) = recipient.ok_or_else(|| RelayError::of("it has no recipient"))?;
        let sender = (!mail.sender.is_empty()).then(|| parse(&mail.sender)).transpose()?;
        let mut parameters = Vec::new();
        if !mail.sender.is_ascii() || !recipient.is_ascii() {
            parameters.push(MailParameter::SmtpUtfEight);
        }
        if !mail.body.is_ascii() && self.0.server_info().supports_feature(Extension::EightBitMime) {
            parameters.push(MailParameter::Body(MailBodyParameter::EightBitMime));
        }
        self.0.command(Mail::new(sender, parameters)).await?;
        self.0.command(Rcpt::new(parse(recipient)?, Vec::new())).await?;
        // Any other server would take the text for commands.
        let is_ready = self.0.command(Data).await?.has_code(354);
        if is_ready { Ok(()) } else { Err(RelayError::of("the relay's reply to DATA is not 354")) }
    }
}

/// Returns the connection only after a success.
pub(super) async fn transfer(
    relay: Option<Relay>,
    Outgoing { id, mail }: Outgoing,
) -> (Event, Option<Relay>) {
    let deadline = Instant::now() + MailSender::TRANSFER_TIME;
    let failed = |outcome, error| (Event::Transferred(id, outcome, Some(error)), None);
    let (Some(mut relay), Some(mail)) = (relay, mail) else {
        return failed(TransferOutcome::Refused, RelayError::of("its file cannot be read"));
    };
    let opened = timeout(COMMAND_TIMEOUT, relay.open(&mail, id)).await;
    if let Err(error) = opened.unwrap_or_else(|_elapsed| Err(RelayError::timed_out())) {
        return failed(TransferOutcome::Refused, error);
    }
    // Before the last line, the relay cannot have delivered anything.
    let mut is_written = false;
    let last = iter::from_fn(|| {
        is_written = true;
        None
    });
    let parts = iter::once(with_proper_line_ends(&mail.body)).chain(last);
    let ended = timeout_at(deadline, relay.0.message_iter(parts)).await;
    let unanswered = if is_written { TransferOutcome::Unknown } else { TransferOutcome::Refused };
    match ended {
        Ok(Ok(_reply)) => (Event::Transferred(id, TransferOutcome::Sent, None), Some(relay)),
        Ok(Err(error)) if error.status().is_some() => {
            failed(TransferOutcome::Refused, error.into())
        }
        Ok(Err(error)) => failed(unanswered, error.into()),
        Err(_elapsed) => failed(unanswered, RelayError::timed_out()),
    }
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
