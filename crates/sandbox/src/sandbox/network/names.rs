//! Answers DNS queries for the images of a network. No other name exists, and no query leaves.

use crate::notices::{Notice, Notices};
use quorate_version::subnet::Subnet;
use simple_dns::{
    CLASS, OPCODE, Packet, PacketFlag, RCODE, ResourceRecord, TYPE,
    rdata::{A, RData},
};
use std::net::{Ipv4Addr, UdpSocket};

/// No query for one name is longer.
const QUERY_BYTES_MAX: usize = 1_232;

/// How long a client may keep an answer, as under Docker.
const TTL_SECONDS: u32 = 600;

/// Many servers look up each client's address, which is no call.
const REVERSE_ZONES: [&str; 2] = [".in-addr.arpa", ".ip6.arpa"];

pub(super) struct NameServer {
    subnet: Subnet,
    notices: Notices,
}

/// The bytes of a response, and the name that it denies, if that is worth a notice.
type Response = (Vec<u8>, Option<String>);

impl NameServer {
    pub(super) fn new(subnet: Subnet) -> Self {
        Self { subnet, notices: Notices::default() }
    }

    /// Answers the next query, if there is one.
    pub(super) fn serve_one(&mut self, socket: &UdpSocket) {
        let mut query = [0; QUERY_BYTES_MAX];
        let Ok((length, client)) = socket.recv_from(&mut query) else { return };
        let Some((response, unknown)) = self.respond(&query[..length]) else { return };
        // The notice comes first, because the program may end when it gets the response.
        if let Some(name) = unknown {
            self.notices.print(Notice::OutsideName(name));
        }
        // The client may be gone.
        let _ = socket.send_to(&response, client);
    }

    fn address_of(&self, name: &str) -> Option<Ipv4Addr> {
        if name == "localhost" {
            return Some(Ipv4Addr::LOCALHOST);
        }
        let mut hosts = self.subnet.hosts();
        hosts.find(|(own, _address)| own.eq_ignore_ascii_case(name)).map(|(_own, address)| address)
    }

    fn respond(&self, query: &[u8]) -> Option<Response> {
        let Ok(query) = Packet::parse(query) else { return refuse(query) };
        if query.has_flags(PacketFlag::RESPONSE) {
            return None;
        }
        let mut reply = Packet::new_reply(query.id());
        reply.set_flags(PacketFlag::AUTHORITATIVE_ANSWER | PacketFlag::RECURSION_AVAILABLE);
        if query.has_flags(PacketFlag::RECURSION_DESIRED) {
            reply.set_flags(PacketFlag::RECURSION_DESIRED);
        }
        let ([question], OPCODE::StandardQuery) = (&query.questions[..], query.opcode()) else {
            *reply.rcode_mut() = RCODE::NotImplemented;
            return Some((reply.build_bytes_vec().ok()?, None));
        };
        reply.questions.push(question.clone());
        let name = readable(question.qname.as_bytes());
        let mut unknown = None;
        if let Some(address) = self.address_of(&name) {
            let data = RData::A(A::from(address));
            let record = ResourceRecord::new(question.qname.clone(), CLASS::IN, TTL_SECONDS, data);
            if record.match_qtype(question.qtype) {
                reply.answers.push(record);
            }
        } else {
            // A form that checks an address takes a failure for no evidence. For any other type,
            // musl would wait 5 s after one.
            let is_for_mail = question.qtype == TYPE::MX.into();
            let fails = is_for_mail && self.subnet.behaviour.fails_mail_queries;
            *reply.rcode_mut() = if fails { RCODE::ServerFailure } else { RCODE::NameError };
            let is_reverse = REVERSE_ZONES.iter().any(|zone| name.ends_with(zone));
            unknown = (!is_reverse && !name.is_empty()).then_some(name);
        }
        Some((reply.build_bytes_vec().ok()?, unknown))
    }
}

/// Without any response, a client would wait for seconds.
fn refuse(query: &[u8]) -> Option<Response> {
    let mut reply = Packet::new_reply(u16::from_be_bytes(*query.first_chunk()?));
    *reply.rcode_mut() = RCODE::FormatError;
    Some((reply.build_bytes_vec().ok()?, None))
}

/// Joins labels in lower case. A byte that no host name has becomes `?`.
fn readable<'a>(labels: impl Iterator<Item = &'a [u8]>) -> String {
    let letter = |byte: &u8| match byte.to_ascii_lowercase() {
        plain @ (b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_') => char::from(plain),
        _ => '?',
    };
    Vec::from_iter(labels.map(|label| String::from_iter(label.iter().map(letter)))).join(".")
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection::vec, prelude::*, test_runner::RngSeed};
    use quorate_version::Behaviour;
    use simple_dns::{Name, Question};

    fn server() -> NameServer {
        NameServer::new(Subnet {
            program: Some("web".into()),
            further: vec!["my_db".into()],
            behaviour: Behaviour::NEWEST,
            ..Subnet::default()
        })
    }

    fn query(name: &str, kind: TYPE) -> Vec<u8> {
        let mut query = Packet::new_query(7);
        let name = Name::new_unchecked(name);
        query.questions.push(Question::new(name, kind.into(), CLASS::IN.into(), false));
        query.build_bytes_vec().unwrap()
    }

    #[test]
    fn only_the_images_have_addresses_and_other_names_are_reported() {
        for (name, kind, code, address, unknown) in [
            ("web", TYPE::A, RCODE::NoError, Some([172, 18, 0, 2]), None),
            ("My_DB", TYPE::A, RCODE::NoError, Some([172, 18, 0, 3]), None),
            ("localhost", TYPE::A, RCODE::NoError, Some([127, 0, 0, 1]), None),
            ("web", TYPE::AAAA, RCODE::NoError, None, None),
            ("web", TYPE::MX, RCODE::NoError, None, None),
            ("Web.example", TYPE::A, RCODE::NameError, None, Some("web.example")),
            ("tea.example", TYPE::MX, RCODE::ServerFailure, None, Some("tea.example")),
            ("a\n\"b.example", TYPE::TXT, RCODE::NameError, None, Some("a??b.example")),
            ("1.0.17.172.in-addr.arpa", TYPE::PTR, RCODE::NameError, None, None),
        ] {
            let (bytes, reported) = server().respond(&query(name, kind)).unwrap();
            let reply = Packet::parse(&bytes).unwrap();
            assert_eq!((reply.id(), reply.rcode(), reported.as_deref()), (7, code, unknown));
            assert_eq!(reply.questions[0].qname.to_string(), name, "clients check the letter case");
            let expected = address.map(|octets| RData::A(Ipv4Addr::from(octets).into()));
            assert_eq!(reply.answers.first().map(|record| &record.rdata), expected.as_ref());
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn a_damaged_query_gets_its_own_id_back(
            changes in vec((0..29_usize, any::<u8>()), 0..4),
            length in 2..40_usize,
        ) {
            let mut bytes = query("web.example", TYPE::A);
            changes.into_iter().for_each(|(at, byte)| bytes[at] = byte);
            bytes.resize(length, 0);
            match server().respond(&bytes) {
                Some((reply, name)) => {
                    prop_assert_eq!(&reply[..2], &bytes[..2]);
                    prop_assert!(name.unwrap_or_default().bytes().all(|it| it.is_ascii_graphic()));
                }
                None => prop_assert!(bytes[2] & 0x80 != 0, "only a response gets none"),
            }
        }
    }
}
