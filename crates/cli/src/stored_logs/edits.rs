//! No edit of a field changes what a verdict prints, unless the verdict is a refusal.

use super::{StoredLog, Unpacked};
use bytes::Bytes;
use quorate_service::Rng;
use quorate_types::{
    ClientSignature, Cosignature, Digest, Exchange, LogItem, Opening, Request, Response,
    StableCertificate, StateRecord,
};
use serde_json::Value;
use std::{fs, sync::Arc};

/// Visits all fields, and makes the edit with one number. No pattern omits a field.
struct Editor {
    skipped: usize,
    made: Option<&'static str>,
    random: Rng,
}

impl Editor {
    fn is_due(&mut self, field: &'static str) -> bool {
        let is_due = self.skipped == 0 && self.made.is_none();
        self.skipped = self.skipped.saturating_sub(1);
        if is_due {
            self.made = Some(field);
        }
        is_due
    }

    fn bytes(&mut self, field: &'static str, bytes: &mut [u8]) {
        if !bytes.is_empty() && self.is_due(field) {
            let position = self.random.below(bytes.len() as u64);
            bytes[usize::try_from(position).unwrap()] ^= 1 << self.random.below(6);
        }
    }

    fn body(&mut self, field: &'static str, body: &mut Bytes) {
        let mut bytes = body.to_vec();
        self.bytes(field, &mut bytes);
        if self.is_due(field) {
            bytes.push(b'0');
        }
        *body = bytes.into();
    }

    fn text(&mut self, field: &'static str, text: &mut String) {
        let mut bytes = Bytes::from(std::mem::take(text));
        self.body(field, &mut bytes);
        *text = String::from_utf8(bytes.to_vec()).unwrap();
    }

    fn number<N: std::ops::BitXorAssign + From<u8>>(&mut self, field: &'static str, of: &mut N) {
        if self.is_due(field) {
            *of ^= N::from(1 << self.random.below(3));
        }
    }

    fn remove<T>(&mut self, field: &'static str, value: &mut Option<T>) {
        if value.is_some() && self.is_due(field) {
            *value = None;
        }
    }

    fn headers(&mut self, headers: &mut Vec<(String, String)>) {
        for (name, value) in headers.iter_mut() {
            self.text("a header's name", name);
            self.text("a header's value", value);
        }
        headers.retain(|_| !self.is_due("a removed header"));
        for name in ["x-price", "first-answer", "accept"] {
            if self.is_due("an added header") {
                headers.push((name.to_owned(), "1".to_owned()));
            }
        }
        if self.is_due("the order of headers") {
            headers.reverse();
        }
    }

    fn exchange(&mut self, Exchange { request, response }: &mut Exchange) {
        let Request { method, path, query, fields, body, salt, signature } = Arc::make_mut(request);
        [method, path, query].into_iter().for_each(|text| self.text("the request line", text));
        self.headers(fields);
        self.body("a request's body", body);
        self.bytes("a salt", &mut salt.0);
        if let Some(ClientSignature { key, params, signature }) = signature {
            self.bytes("a signer", &mut key.0);
            self.text("a signature's parameters", params);
            self.bytes("a signature", &mut signature.0);
        }
        self.remove("a removed signature", signature);
        let Response { status, fields, body } = response;
        self.number("a status", status);
        self.headers(fields);
        self.body("a response's body", body);
    }

    fn digests<const N: usize>(&mut self, field: &'static str, digests: [&mut Digest; N]) {
        digests.into_iter().for_each(|digest| self.bytes(field, &mut digest.0));
    }

    fn certificate(&mut self, certificate: &mut StableCertificate) {
        let StableCertificate { head, cosignatures, last_entry, path, record } = certificate;
        for Cosignature { replica, signature } in cosignatures {
            self.number("a cosigner", &mut replica.0);
            self.bytes("a cosignature", &mut signature.0);
        }
        self.text("a certificate's entry", last_entry);
        path.iter_mut().for_each(|hash| self.bytes("a path", &mut hash.0));
        let StateRecord { slot, next_index, epoch, time, service, replay, engine } = record;
        for number in [&mut head.size, &mut slot.0, &mut next_index.0, &mut epoch.0, &mut time.0] {
            self.number("a certificate's number", number);
        }
        self.digests("a certificate's root", [&mut head.root, service, replay, engine]);
    }

    fn log(&mut self, log: &mut StoredLog) {
        let spare = log.items.last().and_then(|item| item.exchange.clone());
        for LogItem { entry, exchange, opening } in &mut log.items {
            self.text("an entry", entry);
            exchange.iter_mut().for_each(|exchange| self.exchange(exchange));
            self.remove("a removed exchange", exchange);
            if self.is_due("another exchange") {
                exchange.clone_from(&spare);
            }
            if let Some(Opening { slot, service, table, engine }) = opening {
                self.number("an opening", &mut slot.0);
                self.digests("an opening", [service, table, engine]);
            }
            self.remove("a removed opening", opening);
        }
        log.certificates.iter_mut().for_each(|certificate| self.certificate(certificate));
    }
}

fn check_every_edit(home: &Unpacked, policy: &str, folder: &str) {
    let honest = home.read(policy, folder);
    let bounds = [0, 2, honest.items.len() as u64];
    let mut commands = vec![format!("audit --policy ~/{policy} ~/{folder}")];
    commands.push(format!("audit --policy ~/{policy} ~/archive"));
    for entry in ["", " --entry 1", " --entry 3"] {
        commands.push(format!("verify --policy ~/{policy} --archive ~/archive{entry}"));
    }
    home.write_archive(&honest, &bounds).unwrap();
    let expected: Vec<Value> = commands.iter().map(|line| home.run(line).unwrap()).collect();
    let mut refusals = 0;
    for number in 0.. {
        let random = Rng::new(quorate_proof::sha256(&u64::to_be_bytes(number as u64)));
        let (mut editor, mut log) =
            (Editor { skipped: number, made: None, random }, honest.clone());
        editor.log(&mut log);
        let Some(field) = editor.made else { break };
        home.write(&log, folder).unwrap();
        let count = if home.write_archive(&log, &bounds).is_some() { commands.len() } else { 1 };
        for (line, expected) in commands.iter().zip(&expected).take(count) {
            match home.run(line) {
                Ok(verdict) => assert_eq!(verdict, *expected, "{line}: edit {number}, {field}"),
                Err(failure) => {
                    assert_eq!(failure.exit, crate::Exit::NotVerified, "{field}: {failure:?}");
                    refusals += 1;
                }
            }
        }
    }
    assert!(refusals > 500, "{refusals}");
}

#[test]
#[ignore = "long"]
fn no_edit_of_a_rust_services_log_changes_a_verdict_long() {
    check_every_edit(&Unpacked::new("stored/audited-0.6.0.tar.xz"), "kv/policy.txt", "kv/backup");
}

#[test]
#[ignore = "long"]
fn no_edit_of_a_programs_log_changes_a_verdict_long() {
    let home = Unpacked::new("stored/audited-0.6.0.tar.xz");
    check_every_edit(&home, "program/policy.txt", "program/backup");
}

#[test]
fn no_edit_of_a_manifest_changes_a_verdict() {
    let home = Unpacked::new("stored/audited-0.6.0.tar.xz");
    for service in ["kv", "program"] {
        let line = format!("audit --policy ~/{service}/policy.txt ~/{service}/backup");
        let path = home.path(&format!("{service}/backup/manifest.json"));
        let honest: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        let expected = home.run(&line).unwrap();
        for member in honest.as_object().unwrap().keys() {
            for value in [Value::from(1), "kv".into(), "program".into(), "other".into()] {
                let mut manifest = honest.clone();
                manifest[member] = value;
                fs::write(&path, manifest.to_string()).unwrap();
                assert!(home.run(&line).ok().is_none_or(|got| got == expected), "{manifest}");
            }
        }
    }
}
