//! The rule `mail`: where the program's mail server is.

use super::profile::Profile;
use crate::rules::mechanism::Mechanism;

/// Clients begin with TLS on this port.
const TLS_PORT: u16 = 465;

impl Profile {
    /// Only under `timers` does a mail belong to the same entry at every instance.
    pub(super) fn with_complete_mechanisms(mut self) -> Self {
        self.mechanisms.extend(self.mail.as_ref().map(|_server| Mechanism::Timers));
        Self { mechanisms: Mechanism::complete(self.mechanisms), ..self }
    }

    pub(super) fn check_mail(&self) -> Result<(), &'static str> {
        if self.mail.is_none() {
            return Ok(());
        }
        let subnet = self.subnet();
        let Some(server) = &subnet.mail else {
            return Err(
                "--mail takes a host name or an IPv4 address, and a port, as in localhost:25",
            );
        };
        if !self.has_own_network() || !self.has(Mechanism::Trace) || !self.has(Mechanism::Timers) {
            return Err("--mail needs edition 5, with `trace` and `namespaces` in --agree");
        }
        if server.port == TLS_PORT {
            return Err("clients begin with TLS on port 465; turn the program's TLS off, and use \
                        another port there and in --mail");
        }
        if subnet.find(&server.host).is_some() || subnet.contains(server.address()) {
            return Err("--mail names one of the program's images; remove that service, because \
                        Quorate answers in its place");
        }
        Ok(())
    }

    /// Checks that a version with these rules can run in a group.
    pub fn check_group(&self) -> Result<(), &'static str> {
        self.mail.as_ref().map_or(Ok(()), |_server| Err("a service with --mail cannot have groups"))
    }
}

/// The most bytes of a mail.
pub const MAIL_BYTES_MAX: usize = 32 << 20;

/// The most recipients of a mail.
pub const RECIPIENTS_MAX: usize = 1_000;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{prelude::*, test_runner::RngSeed};

    fn rules(names: &str) -> Profile {
        let names = format!("edition-5 trace namespaces {names}").replace('#', &"1".repeat(64));
        Profile::of_names(&Vec::from_iter(names.split(' ').map(str::to_owned))).unwrap()
    }

    #[test]
    fn a_mail_server_adds_timers_and_needs_a_plain_port_that_no_image_has() {
        for server in ["localhost:25", "SMTP.Example.com:587", "10.1.2.3:25", "127.0.0.1:1025"] {
            let rules = rules(&format!("mail-{server}"));
            assert_eq!(rules.check(), Ok(()), "{server}");
            assert!(rules.has(Mechanism::Timers) && rules.check_group().is_err());
            assert_eq!(Profile::of_names(&rules.names()).as_ref(), Ok(&rules));
        }
        for (names, cause) in [
            ("mail-localhost", "as in"),
            ("mail-[::1]:25", "as in"),
            ("mail-0.0.0.0:25", "as in"),
            ("mail-a:0", "as in"),
            ("mail-a:465", "TLS"),
            ("mail-a:25 edition-4", "edition 5"),
            ("mail-db:25 image root-# with-db=#", "remove that service"),
            ("mail-172.18.0.2:25", "remove that service"),
        ] {
            assert!(rules(names).check().unwrap_err().contains(cause), "{names}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn no_server_adds_a_word_to_the_hosts_file(server in "[a-c1.:# \n]{1,6}:25") {
            let subnet = Profile { mail: Some(server), ..Profile::NEWEST }.subnet();
            prop_assert!(subnet.hosts().all(|(name, _address)| !name.contains(['#', ' ', '\n'])));
        }
    }
}
