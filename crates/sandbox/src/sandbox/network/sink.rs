//! Takes a program's mail by SMTP, and writes it to its replica's [`MailFile`].
//!
//! Instances must get equal replies, so those are constants, and nothing times out. Each connection
//! has a thread of the holder, a wait for which does not look like rest.
//!
//! # What a program sees
//!
//! - **The server's address.** It is on each image's `lo`. A name other than `localhost` means
//!   127.0.0.12, in DNS and in the last line of `/etc/hosts`.
//! - **Its replies.** They are constants. It offers `SIZE`, `8BITMIME`, `SMTPUTF8` and
//!   `AUTH PLAIN LOGIN`, and has no timeout.
//! - **Another protocol.** From edition 6 on, each `MAIL` after an unknown command gets 554.

use crate::{
    mail_file::{MailFile, WrittenMail},
    notices::{Notice, print_line},
};
use lettre::Address;
use quorate_system::locked;
use quorate_version::{
    Behaviour,
    rules::mail::{MAIL_BYTES_MAX, RECIPIENTS_MAX},
};
use smtp_proto::{AUTH_LOGIN, AUTH_PLAIN, Error, Request, request::receiver::DataReceiver};
use std::{
    io::{self, BufRead, BufReader, Read as _, Write},
    net::TcpListener,
    process::exit,
    sync::{Arc, Mutex},
    thread,
};

const LINE_BYTES_MAX: u64 = 16 << 10;
const CONNECTIONS_MAX: usize = 256;

/// The first byte of a TLS handshake.
const TLS_RECORD: u8 = 0x16;

const GREETING: &str = "220 quorate ESMTP";
const OK: &str = "250 OK";
const TOO_LARGE: &str = "552 A mail may have at most 32 MiB";
const BAD_ADDRESS: &str = "553 That is not a valid address";
const NO_TLS: &str = "502 Turn TLS off: this connection does not leave the instance";
const OUT_OF_ORDER: &str = "503 Send MAIL, RCPT and DATA in that order";
const OTHER_PROTOCOL: &str = "554 This connection has sent a line that is not SMTP";

pub(super) struct MailSink {
    file: Arc<Mutex<MailFile>>,
    is_strict: bool,
}

impl MailSink {
    pub(super) fn new(file: MailFile, behaviour: Behaviour) -> Self {
        Self { file: Arc::new(Mutex::new(file)), is_strict: behaviour.refuses_stray_mail }
    }

    /// Serves the next connection of an image, if there is one.
    pub(super) fn accept_one(&self, listener: &TcpListener, is_further: bool) -> io::Result<()> {
        let mut stream = match listener.accept() {
            Ok((stream, _peer)) => stream,
            Err(error) if is_harmless(&error) => return Ok(()),
            Err(error) => return Err(error),
        };
        if Arc::strong_count(&self.file) > CONNECTIONS_MAX {
            // The client may be gone.
            let _ = stream.write_all(b"421 Too many connections\r\n");
            return Ok(());
        }
        let (file, is_strict) = (Arc::clone(&self.file), self.is_strict);
        let store = move |mail: WrittenMail| {
            if let Err(error) = locked(&file).append(&WrittenMail { is_further, ..mail }) {
                // An error reply would split this instance from the others.
                print_line(&format!("a mail cannot be stored: {error}"));
                exit(1);
            }
        };
        let serve = move || {
            stream.set_nodelay(true)?;
            Session::new(BufReader::new(&stream), &stream).serve(is_strict, store)
        };
        thread::Builder::new().spawn(serve).map(drop)
    }
}

fn is_harmless(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::ConnectionAborted)
}

struct Session<R, W> {
    input: R,
    output: W,
    /// `None` until the sender is named.
    mail: Option<WrittenMail>,
}

impl<R: BufRead, W: Write> Session<R, W> {
    fn new(input: R, output: W) -> Self {
        Self { input, output, mail: None }
    }

    fn reply(&mut self, text: &str) -> io::Result<()> {
        self.output.write_all(format!("{text}\r\n").as_bytes())
    }

    /// A line that is too long has no end.
    fn read_line(&mut self) -> io::Result<Vec<u8>> {
        let mut line = Vec::new();
        if self.input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if !line.ends_with(b"\n") {
            self.input.skip_until(b'\n')?;
        }
        Ok(line)
    }

    /// Ends with the connection.
    fn serve(&mut self, is_strict: bool, mut store: impl FnMut(WrittenMail)) -> io::Result<()> {
        self.reply(GREETING)?;
        if self.input.fill_buf()?.first() == Some(&TLS_RECORD) {
            return self.reply(refuse_tls());
        }
        // A webhook's request can hold a user's commands. Closing the connection would give only
        // some instances a reset.
        let mut is_stray = false;
        loop {
            let line = self.read_line()?;
            // The parser would refuse some names that clients give themselves.
            let verb = line.get(..4).unwrap_or_default().to_ascii_uppercase();
            let request = Request::parse(&mut line.iter());
            is_stray |= is_strict && is_other_protocol(&line, &verb, &request);
            let reply = match (&verb[..], request) {
                (b"EHLO", _) => {
                    self.mail = None;
                    &format!(
                        "250-quorate\r\n250-SIZE {MAIL_BYTES_MAX}\r\n250-8BITMIME\r\n\
                         250-SMTPUTF8\r\n250 AUTH PLAIN LOGIN"
                    )
                }
                (b"HELO", _) | (_, Ok(Request::Rset)) => {
                    self.mail = None;
                    OK
                }
                (_, Ok(Request::Noop { .. })) => OK,
                (_, Ok(Request::Quit)) => return self.reply("221 Bye"),
                (_, Ok(Request::StartTls)) => refuse_tls(),
                (_, Ok(Request::Auth { mechanism, initial_response })) => {
                    self.log_in(mechanism, initial_response.is_empty())?
                }
                (_, Ok(Request::Mail { .. })) if is_stray => OTHER_PROTOCOL,
                (_, Ok(Request::Mail { from })) => self.begin(&from.address, from.size),
                (_, Ok(Request::Rcpt { to })) => self.add_recipient(&to.address),
                (_, Ok(Request::Data)) => self.receive(&mut store)?,
                (_, Err(Error::InvalidSenderAddress | Error::InvalidRecipientAddress)) => {
                    BAD_ADDRESS
                }
                (_, Ok(_) | Err(Error::UnknownCommand)) => "502 That command is not offered",
                (_, Err(_)) => "501 That command is malformed, or too long",
            };
            self.reply(reply)?;
        }
    }

    /// Accepts any login.
    fn log_in(&mut self, mechanism: u64, is_bare: bool) -> io::Result<&'static str> {
        let prompts: &[&str] = match mechanism {
            AUTH_PLAIN => &["334 "],
            AUTH_LOGIN => &["334 VXNlcm5hbWU6", "334 UGFzc3dvcmQ6"],
            _ => return Ok("504 Use PLAIN or LOGIN"),
        };
        for prompt in &prompts[usize::from(!is_bare)..] {
            self.reply(prompt)?;
            self.read_line()?;
        }
        Ok("235 OK")
    }

    fn begin(&mut self, sender: &str, size: usize) -> &'static str {
        self.mail = None;
        if !sender.is_empty() && sender.parse::<Address>().is_err() {
            return BAD_ADDRESS;
        }
        if size > MAIL_BYTES_MAX {
            return TOO_LARGE;
        }
        self.mail = Some(WrittenMail { sender: sender.to_owned(), ..WrittenMail::default() });
        OK
    }

    fn add_recipient(&mut self, address: &str) -> &'static str {
        let Some(WrittenMail { recipients, .. }) = &mut self.mail else { return OUT_OF_ORDER };
        if address.parse::<Address>().is_err() {
            return BAD_ADDRESS;
        }
        let lower = address.to_lowercase();
        if recipients.iter().any(|earlier| earlier.to_lowercase() == lower) {
            return OK;
        }
        if recipients.len() == RECIPIENTS_MAX {
            return "452 A mail may have at most 1000 recipients";
        }
        recipients.push(address.to_owned());
        OK
    }

    fn receive(&mut self, store: &mut impl FnMut(WrittenMail)) -> io::Result<&'static str> {
        let Some(mut mail) = self.mail.take_if(|mail| !mail.recipients.is_empty()) else {
            return Ok(OUT_OF_ORDER);
        };
        self.reply("354 End with a dot")?;
        let mut receiver = DataReceiver::new();
        // The receiver finds a dot only after the end of a line.
        receiver.ingest(&mut b"\r\n".iter(), &mut Vec::new());
        let mut is_too_large = false;
        let mut has_ended = false;
        while !has_ended {
            let chunk = self.input.fill_buf()?;
            if chunk.is_empty() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let mut rest = chunk.iter();
            has_ended = receiver.ingest(&mut rest, &mut mail.body);
            let used = chunk.len() - rest.len();
            self.input.consume(used);
            // Until the end, the last byte may belong to the line with the dot.
            if mail.body.len() > MAIL_BYTES_MAX + usize::from(!has_ended) {
                is_too_large = true;
                mail.body.clear();
            }
        }
        if is_too_large {
            return Ok(TOO_LARGE);
        }
        remove_doubled_dots(&mut mail.body);
        store(mail);
        Ok(OK)
    }
}

/// Some clients send an empty line after a mail. A header's name never parses as a command.
fn is_other_protocol<T>(line: &[u8], verb: &[u8], request: &Result<T, Error>) -> bool {
    let is_exempt = line.trim_ascii().is_empty() || verb == b"EHLO" || verb == b"HELO";
    matches!(request, Err(Error::UnknownCommand)) && !is_exempt
}

/// Clients that send bare line feeds double a dot after each, but none ends a mail there.
fn remove_doubled_dots(body: &mut Vec<u8>) {
    let mut before = [0; 3];
    body.retain(|&byte| {
        let is_doubled = byte == b'.' && before[0] != b'\r' && before[1..] == *b"\n.";
        before = [before[1], before[2], byte];
        !is_doubled
    });
}

fn refuse_tls() -> &'static str {
    print_line(&Notice::MailTls.to_string());
    NO_TLS
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection::vec, prelude::*, sample::select, test_runner::RngSeed};

    const ENVELOPE: &str = "MAIL FROM:<>\r\nRCPT TO:<a@b.example>\r\nDATA\r\n";

    /// Returns the codes of the replies after the greeting, and the mails.
    fn talk(input: &str, chunk_bytes: usize) -> (String, Vec<WrittenMail>) {
        let mut output = Vec::new();
        let mut mails = Vec::new();
        let input = BufReader::with_capacity(chunk_bytes, input.as_bytes());
        let _ = Session::new(input, &mut output).serve(true, |mail| mails.push(mail));
        let output = String::from_utf8(output).unwrap();
        let codes = output.lines().skip(1).filter_map(|line| Some(line.split_once(' ')?.0));
        (Vec::from_iter(codes.filter(|code| code.len() == 3)).join(" "), mails)
    }

    #[test]
    fn any_greeting_and_login_is_taken_and_each_mistake_has_its_code() {
        for (lines, codes) in [
            ("EHLO [::1] x|helo|NOOP|RSET|QUIT|NOOP", "250 250 250 250 221"),
            ("AUTH PLAIN AHUAcA==|AUTH PLAIN|x|AUTH LOGIN|x|y", "235 334 235 334 334 235"),
            ("AUTH LOGIN eA==|y|AUTH CRAM-MD5|VRFY a|WHAT", "334 235 504 502 502"),
            ("RCPT TO:<a@b>|DATA|MAIL FROM:<a@localhost>|DATA", "503 503 250 503"),
            ("MAIL FROM:<a b@c>|MAIL FROM:<a@b> SIZE=33554433", "553 552"),
            ("MAIL FROM:<>|RCPT TO:<a>|RCPT TO:<a@b..c>|RCPT TO:<>", "250 553 553 553"),
        ] {
            assert_eq!(talk(&(lines.replace('|', "\r\n") + "\r\n"), 7).0, codes, "{lines}");
        }
        assert_eq!(talk(&format!("NOOP {}\r\nNOOP\r\n", "x".repeat(20_000)), 512).0, "501 250");
    }

    #[test]
    fn a_request_of_another_protocol_sends_no_mail_from_edition_6_on() {
        let text = format!("\r\nRSET\r\nEHLO shop\r\n{ENVELOPE}text\r\n.\r\n");
        assert_eq!(talk(&text, 9).1.len(), 1);
        for head in ["POST / HTTP/1.1", "NOOP / HTTP/1.1\r\nHost: mail:25", "*1\r\n$4"] {
            let input = format!("{head}\r\n{text}");
            assert_eq!(talk(&input, 9).1, [], "{head}");
            let mut count = 0;
            let _ = Session::new(input.as_bytes(), io::sink()).serve(false, |_mail| count += 1);
            assert_eq!(count, 1);
        }
    }

    #[test]
    fn a_mail_past_a_limit_is_refused_and_the_next_one_is_taken() {
        let mail = |bytes: usize| format!("{ENVELOPE}{}\r\n.\r\n", "x".repeat(bytes - 2));
        let (codes, mails) = talk(&(mail(MAIL_BYTES_MAX + 1) + &mail(MAIL_BYTES_MAX)), 8 << 10);
        assert_eq!((&*codes, mails.len()), ("250 250 354 552 250 250 354 250", 1));
        let recipients = (0..=RECIPIENTS_MAX).map(|n| format!("RCPT TO:<u{n}@b>\r\n"));
        let lines = format!("MAIL FROM:<>\r\n{}RCPT TO:<U0@b>\r\n", String::from_iter(recipients));
        assert!(talk(&lines, 512).0.ends_with("250 452 250"));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn no_text_ends_its_mail_or_adds_a_recipient(
            parts in vec(select(vec![".", "\r", "\n", "\r\n", "RCPT TO:<x@y>", "DATA"]), 0..12),
            chunk_bytes in 1..40_usize,
        ) {
            let text = parts.concat() + "\r\n";
            let stuffed = format!("\r\n{text}").replace("\n.", "\n..");
            let (codes, mails) = talk(&format!("{ENVELOPE}{}.\r\n", &stuffed[2..]), chunk_bytes);
            let recipients = vec!["a@b.example".to_owned()];
            let expected = WrittenMail { recipients, body: text.into(), ..WrittenMail::default() };
            prop_assert_eq!((&*codes, mails), ("250 250 354 250", vec![expected]));
        }
    }
}
