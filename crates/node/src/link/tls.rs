//! TLS 1.3 with raw public keys (RFC 7250) on both sides, each pinned to the membership.
//!
//! There are no certificates, names or authorities: a replica's TLS key is its identity. The
//! application protocol (ALPN, RFC 7301) is `quorate-replica/VERSION/CHAIN` and a fixed suffix, so
//! a handshake between different chains or link versions fails before any message is read. A peer's
//! second connection has another suffix. Then both sides compare their [`settings`], including the
//! digest of the policy that entry 0 of the log names.
//!
//! A first connection offers two names. The older one only keeps new messages from that peer (rule
//! `claims-stay-local`).
//!
//! The links of sequencers have the one name `quorate-sequencer/VERSION/CHAIN`, and always compare
//! settings. A sequencer's key is accepted only with that name, and a replica's key never is.
//!
//! # Rule `claims-stay-local`
//!
//! What a peer claims about its release changes only what is sent to that peer. Otherwise one
//! Byzantine member could make the others refuse requests.

use super::{
    epochs::{EPOCH_FIELD, EpochHandshake, OtherEpoch},
    learners::Learners,
    settings::{self, Compared, POLICY_FIELD, SettingsDiffer},
};
use quorate_config::settings::{SettingDifference, SharedSettings};
use quorate_crypto::SecretKey;
use quorate_types::{Chain, Digest, PublicKey, ReplicaId};
use rustls::{
    AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName,
    Error, OtherError, ServerConfig, SignatureScheme,
    client::{
        AlwaysResolvesClientRawPublicKeys, Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{CryptoProvider, ring, verify_tls13_signature_with_raw_key},
    pki_types::{
        CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
    },
    server::{
        AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    sign::CertifiedKey,
    version::TLS13,
};
use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

/// The version of the link protocol, which is part of the ALPN name.
const LINK_VERSION: u32 = 4;

/// The version of the protocol on the links of sequencers.
const SEQUENCER_LINK_VERSION: u32 = 1;

/// The suffix of a peer's first connection.
const FIRST: &str = "/ready/settings";

/// The same for the previous release, which needs it byte for byte.
const PREVIOUS_FIRST: &str = "/versions/queues/members/reads/bare-keys/settings";

/// The suffix of a peer's second connection.
const BULK: &str = "/bulk/settings";

const OTHER_PROTOCOL: &str = "the peer has another chain, or a release before 0.8.0; upgrade \
                              through 0.8.0, or stop all replicas for the upgrade";

/// DER of a `SubjectPublicKeyInfo` that holds an Ed25519 key, up to the key (RFC 8410 section 4).
const SPKI_PREFIX: [u8; 12] = [0x30, 0x2a, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 3, 0x21, 0];

/// The peer is a member of this chain with another policy.
#[derive(Debug, thiserror::Error)]
#[error("the peer has another policy: {0}")]
pub(super) struct OtherPolicy(pub(super) SettingDifference);

/// Returns the specific code of a failed handshake, or else `default_code`.
pub(crate) fn code_of(failed: &io::Error, default_code: &'static str) -> &'static str {
    match failed.get_ref() {
        Some(inner) if inner.is::<OtherPolicy>() => "link-policy-differs",
        Some(inner) if inner.is::<SettingsDiffer>() => "link-settings-differ",
        Some(inner) if inner.is::<OtherEpoch>() => "link-epoch-differs",
        _ => default_code,
    }
}

/// Whether a handshake failed because the peer lacks the pinned key.
pub(super) fn has_unknown_key(failed: &io::Error) -> bool {
    let inner = failed.get_ref().and_then(|inner| inner.downcast_ref());
    matches!(inner, Some(Error::InvalidCertificate(CertificateError::Other(_))))
}

/// Explains a handshake that has failed because both sides share no ALPN name.
fn explain(failed: io::Error) -> io::Error {
    match failed.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(
            Error::NoApplicationProtocol
            | Error::AlertReceived(AlertDescription::NoApplicationProtocol),
        ) => io::Error::other(OTHER_PROTOCOL),
        _ => failed,
    }
}

/// What a TLS handshake has established.
struct Agreed {
    name: Option<Vec<u8>>,
    peer: Option<PublicKey>,
}

impl Agreed {
    fn of(session: &rustls::CommonState) -> Self {
        let peer = session.peer_certificates().and_then(|all| key_in(all.first()?));
        Self { name: session.alpn_protocol().map(<[u8]>::to_vec), peer }
    }
}

/// The ALPN names that one side offers, and its settings.
#[derive(Clone)]
struct LinkProtocol {
    offered: Vec<Vec<u8>>,
    settings: Arc<SharedSettings>,
    compared: Compared,
    epochs: Option<Arc<EpochHandshake>>,
}

impl LinkProtocol {
    fn new(chain: Chain, policy: &Digest, settings: SharedSettings) -> Self {
        let offered = vec![replica_name(chain, FIRST), replica_name(chain, PREVIOUS_FIRST)];
        let settings = settings.with([(POLICY_FIELD.to_owned(), policy.to_string())]);
        Self { offered, settings: Arc::new(settings), compared: Compared::All, epochs: None }
    }

    /// Checks that both sides have the same policy and settings. A peer that names no protocol
    /// passes the TLS handshake, but fails here.
    async fn check(
        &self,
        Agreed { name: agreed, peer }: Agreed,
        link: &mut (impl AsyncRead + AsyncWrite + Unpin),
        dials: bool,
    ) -> io::Result<()> {
        if !agreed.is_some_and(|name| self.offered.contains(&name)) {
            return Err(io::Error::other(OTHER_PROTOCOL));
        }
        let epochs = self.epochs.as_deref().zip(peer);
        settings::compare(link, &self.settings, self.compared, epochs, dials).await
    }
}

fn replica_name(chain: Chain, suffix: &str) -> Vec<u8> {
    format!("quorate-replica/{LINK_VERSION}/{chain}{suffix}").into_bytes()
}

/// This process's side of every handshake.
#[derive(Clone)]
pub(crate) struct Identity {
    chain: Chain,
    protocol: LinkProtocol,
    key: Arc<CertifiedKey>,
    provider: Arc<CryptoProvider>,
}

impl Identity {
    /// Creates the identity of a TLS key for a chain and the policy that its entry 0 names.
    pub(crate) fn new(
        chain: Chain,
        policy: &Digest,
        settings: SharedSettings,
        key: &SecretKey,
    ) -> Result<Self, Error> {
        let provider = Arc::new(ring::default_provider());
        let der = key.pkcs8();
        let signer = ring::sign::any_eddsa_type(&PrivatePkcs8KeyDer::from(&der[..]))?;
        let public = CertificateDer::from(spki(&key.public()));
        Ok(Self {
            chain,
            protocol: LinkProtocol::new(chain, policy, settings),
            key: Arc::new(CertifiedKey::new(vec![public], signer)),
            provider,
        })
    }

    /// Lets handshakes pass the policy chain between epochs.
    pub(crate) fn with_epochs(mut self, epochs: EpochHandshake) -> Self {
        let named = epochs
            .policies
            .end()
            .map(|_| (EPOCH_FIELD.to_owned(), epochs.policies.epoch().to_string()));
        self.protocol.settings =
            Arc::new(SharedSettings::clone(&self.protocol.settings).with(named));
        self.protocol.epochs = Some(Arc::new(epochs));
        self
    }

    /// Builds a replica's acceptor for links from `members` and `sequencers`, each identified by
    /// its key.
    pub(crate) fn acceptor(
        &self,
        members: Vec<(ReplicaId, PublicKey)>,
        sequencers: &[PublicKey],
    ) -> Result<Acceptor, Error> {
        let replicas = members.into_iter().map(|(id, key)| (Dialler::Replica(id), key));
        let sequencers = (0..=u8::MAX).map(Dialler::Sequencer).zip(sequencers.iter().copied());
        self.acceptor_for(replicas.chain(sequencers).collect(), Compared::Theirs)
    }

    /// Builds a sequencer's acceptor for links from the other sequencer.
    pub(crate) fn peer_acceptor(&self, number: u8, key: PublicKey) -> Result<Acceptor, Error> {
        self.acceptor_for(vec![(Dialler::Sequencer(number), key)], Compared::Common)
    }

    fn acceptor_for(
        &self,
        diallers: Vec<(Dialler, PublicKey)>,
        compared: Compared,
    ) -> Result<Acceptor, Error> {
        let former = self.protocol.epochs.iter().flat_map(|it| it.former.iter().copied());
        let keys = diallers.iter().map(|(_, key)| *key).chain(former).collect();
        let learners = Learners::default();
        let verifier =
            PinnedKeys { keys, learners: learners.clone(), provider: self.provider.clone() };
        let mut config = ServerConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(Arc::new(verifier))
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(self.key.clone())));
        let (mut replicas, sequencers) = (self.protocol.clone(), self.sequencer_protocol(compared));
        replicas.offered.insert(0, replica_name(self.chain, BULK));
        config.alpn_protocols = [&replicas.offered[..], &sequencers.offered].concat();
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Acceptor {
            tls: Arc::new(config).into(),
            replicas,
            sequencers,
            diallers,
            blocked: Default::default(),
            learners,
        })
    }

    /// Builds a replica's connector for the replica that holds `key`.
    pub(crate) fn connector(&self, key: PublicKey) -> Result<Connector, Error> {
        self.connector_for(key, self.protocol.clone())
    }

    /// Builds the connector for the second connection to the replica that holds `key`.
    pub(super) fn bulk_connector(&self, key: PublicKey) -> Result<Connector, Error> {
        self.connector_for(
            key,
            LinkProtocol { offered: vec![replica_name(self.chain, BULK)], ..self.protocol.clone() },
        )
    }

    /// Builds a sequencer's connector for the replica that holds `key`.
    pub(crate) fn replica_connector(&self, key: PublicKey) -> Result<Connector, Error> {
        self.connector_for(key, self.sequencer_protocol(Compared::Ours))
    }

    /// Builds a sequencer's connector for the other sequencer, which holds `key`.
    pub(crate) fn peer_connector(&self, key: PublicKey) -> Result<Connector, Error> {
        self.connector_for(key, self.sequencer_protocol(Compared::Common))
    }

    fn connector_for(&self, key: PublicKey, protocol: LinkProtocol) -> Result<Connector, Error> {
        let verifier = PinnedKeys {
            keys: vec![key],
            learners: Learners::default(),
            provider: self.provider.clone(),
        };
        let resolver = AlwaysResolvesClientRawPublicKeys::new(self.key.clone());
        let mut config = ClientConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_client_cert_resolver(Arc::new(resolver));
        config.alpn_protocols = protocol.offered.clone();
        config.resumption = Resumption::disabled();
        config.enable_sni = false;
        Ok(Connector { tls: Arc::new(config).into(), protocol })
    }

    fn sequencer_protocol(&self, compared: Compared) -> LinkProtocol {
        let name = format!("quorate-sequencer/{SEQUENCER_LINK_VERSION}/{}", self.chain);
        let settings = Arc::clone(&self.protocol.settings);
        LinkProtocol {
            offered: vec![name.into_bytes()],
            settings,
            compared,
            epochs: self.protocol.epochs.clone(),
        }
    }
}

/// The peer that has dialled a link.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Dialler {
    Replica(ReplicaId),
    /// The sequencer at this position in the policy.
    Sequencer(u8),
}

/// Accepts links.
pub(crate) struct Acceptor {
    tls: TlsAcceptor,
    replicas: LinkProtocol,
    sequencers: LinkProtocol,
    diallers: Vec<(Dialler, PublicKey)>,
    pub(super) blocked: super::Blocked,
    pub(super) learners: Learners,
}

impl Acceptor {
    /// Runs the handshake, and returns the peer with the stream. The peer's key determines which
    /// protocol it must have named.
    pub(crate) async fn accept(
        &self,
        stream: TcpStream,
    ) -> io::Result<(Dialler, server::TlsStream<TcpStream>)> {
        let mut stream = self.tls.accept(stream).await.map_err(explain)?;
        let agreed = Agreed::of(stream.get_ref().1);
        let dialler = self.diallers.iter().find(|(_, known)| Some(*known) == agreed.peer);
        let Some((peer, _)) = dialler else {
            let key = agreed.peer;
            self.replicas.check(agreed, &mut stream, false).await?;
            let learner = key
                .and_then(|it| self.learners.id_of(&it))
                .ok_or_else(|| io::Error::other("the peer is no longer a member"))?;
            return Ok((Dialler::Replica(learner), stream));
        };
        let protocol = match peer {
            Dialler::Replica(id) => self.blocked.check(*id).map(|()| &self.replicas)?,
            Dialler::Sequencer(_) => &self.sequencers,
        };
        protocol.check(agreed, &mut stream, false).await?;
        Ok((*peer, stream))
    }
}

/// Dials one peer.
pub(crate) struct Connector {
    tls: TlsConnector,
    protocol: LinkProtocol,
}

impl Connector {
    /// Runs the handshake, which fails unless the peer holds the pinned key. Returns the stream,
    /// and how long TLS's round trip took.
    pub(crate) async fn connect(
        &self,
        stream: TcpStream,
    ) -> io::Result<(client::TlsStream<TcpStream>, Duration)> {
        let began = Instant::now();
        let mut stream = self.connect_unchecked(stream).await?;
        let (agreed, round_trip) = (Agreed::of(stream.get_ref().1), began.elapsed());
        self.protocol.check(agreed, &mut stream, true).await?;
        Ok((stream, round_trip))
    }

    /// Runs only the TLS handshake, without checking the peer's protocol.
    pub(super) async fn connect_unchecked(
        &self,
        stream: TcpStream,
    ) -> io::Result<client::TlsStream<TcpStream>> {
        // The name is neither sent nor checked. Only the key is.
        let name = ServerName::try_from("replica.invalid").map_err(io::Error::other)?;
        self.tls.connect(name, stream).await.map_err(explain)
    }
}

/// Whether this is the peer's second connection.
pub(super) fn is_for_bulk(link: &server::TlsStream<TcpStream>) -> bool {
    link.get_ref().1.alpn_protocol().is_some_and(|name| name.ends_with(BULK.as_bytes()))
}

/// Whether the dialled peer runs the previous release.
pub(super) fn has_previous_release(link: &client::TlsStream<TcpStream>) -> bool {
    link.get_ref().1.alpn_protocol().is_some_and(|name| name.ends_with(PREVIOUS_FIRST.as_bytes()))
}

fn spki(key: &PublicKey) -> Vec<u8> {
    [&SPKI_PREFIX[..], &key.0].concat()
}

fn key_in(presented: &[u8]) -> Option<PublicKey> {
    Some(PublicKey(presented.strip_prefix(&SPKI_PREFIX)?.try_into().ok()?))
}

/// Trusts only the holders of the pinned keys.
#[derive(Debug)]
struct PinnedKeys {
    keys: Vec<PublicKey>,
    learners: Learners,
    provider: Arc<CryptoProvider>,
}

impl PinnedKeys {
    fn check(&self, presented: &CertificateDer<'_>) -> Result<(), Error> {
        if key_in(presented)
            .is_some_and(|key| self.keys.contains(&key) || self.learners.id_of(&key).is_some())
        {
            return Ok(());
        }
        let reason = OtherError(Arc::new(io::Error::other("the peer's key belongs to no member")));
        Err(Error::InvalidCertificate(CertificateError::Other(reason)))
    }
}

/// Defines the methods that rustls's traits for clients and for servers have in common.
macro_rules! signature_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            _message: &[u8],
            _presented: &CertificateDer<'_>,
            _signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(Error::General("links use only TLS 1.3".to_owned()))
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            presented: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let key = SubjectPublicKeyInfoDer::from(presented.as_ref());
            let algorithms = &self.provider.signature_verification_algorithms;
            verify_tls13_signature_with_raw_key(message, &key, signature, algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for PinnedKeys {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(presented).map(|()| ServerCertVerified::assertion())
    }

    signature_methods!();
}

impl ClientCertVerifier for PinnedKeys {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        presented: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(presented).map(|()| ClientCertVerified::assertion())
    }

    signature_methods!();
}

#[cfg(test)]
mod fixtures {
    use super::*;

    impl Identity {
        /// Creates the identity of a release before 0.8.0.
        pub(crate) fn outdated(chain: Chain, policy: &Digest, key: &SecretKey) -> Self {
            let settings = SharedSettings::default();
            let mut identity = Self::new(chain, policy, settings, key).expect("a key");
            identity.protocol.offered = vec![replica_name(chain, "/settings")];
            identity
        }

        /// Offers only the name of the previous release.
        pub(crate) fn of_previous_release(mut self) -> Self {
            self.protocol.offered = vec![replica_name(self.chain, PREVIOUS_FIRST)];
            self
        }

        /// Creates an identity that names no protocol in its handshakes.
        pub(crate) fn without_alpn(key: &SecretKey) -> Self {
            let chain = Chain::of(&Digest::ZERO);
            let settings = SharedSettings::default();
            let mut identity = Self::new(chain, &Digest::ZERO, settings, key).expect("a key");
            identity.protocol.offered.clear();
            identity
        }
    }
}
