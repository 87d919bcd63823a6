//! The connection between the two sequencers: frames over TCP, after a handshake with seal keys.
//!
//! It is not encrypted, so both ends must be on one machine or in one private network.

use super::{Event, log_warning};
use crate::{
    port::{Input, PeerMessage},
    sequencer::Settings,
};
use quorate_types::{Signature, Wire as _};
use std::{
    io::{self, ErrorKind},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader, BufWriter},
    net::{TcpListener, TcpStream, tcp::OwnedWriteHalf},
    sync::mpsc,
    time::timeout,
};

/// The largest message.
const FRAME_BYTES_MAX: usize = 64 << 20;

/// The most queued messages. If the peer is slower than that, the connection is dropped.
const WAITING_MAX: usize = 8_192;

/// The time limit for the handshake, and the pause before the next connection.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(100);

type Sender = Arc<Mutex<Option<mpsc::Sender<PeerMessage>>>>;

/// A handle for sending to the other sequencer.
#[derive(Clone, Debug)]
pub(super) struct Link(Sender);

impl Link {
    /// Keeps a connection open forever. Sequencer 0 listens, and the other one connects.
    pub(super) fn start(
        settings: &Settings,
        listener: TcpListener,
        peer: String,
        inbox: mpsc::Sender<Event>,
    ) -> Self {
        let link = Self(Sender::default());
        let (task_link, settings) = (link.clone(), settings.clone());
        tokio::spawn(async move {
            loop {
                let socket = match settings.me {
                    0 => listener.accept().await.map(|(socket, _)| socket),
                    _ => TcpStream::connect(&peer).await,
                };
                if let Ok(socket) = socket
                    && let Err(error) = task_link.serve(socket, &settings, &inbox).await
                {
                    log_warning("the link between the sequencers failed", &error);
                }
                tokio::time::sleep(PAUSE).await;
            }
        });
        link
    }

    /// Sends a message, if there is a connection.
    pub(super) fn send(&self, message: PeerMessage) {
        let mut sender = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if sender.as_ref().is_some_and(|sender| sender.try_send(message).is_err()) {
            *sender = None;
        }
    }

    async fn serve(
        &self,
        mut socket: TcpStream,
        settings: &Settings,
        inbox: &mpsc::Sender<Event>,
    ) -> io::Result<()> {
        socket.set_nodelay(true)?;
        timeout(HANDSHAKE_TIMEOUT, handshake(&mut socket, settings)).await??;
        let (reader, writer) = socket.into_split();
        let (sender, messages) = mpsc::channel(WAITING_MAX);
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(sender);
        let send = |input| inbox.send(Event::Input(input));
        let _ = send(Input::Link(true)).await;
        let writing = tokio::spawn(write(writer, messages));
        let mut reader = BufReader::new(reader);
        let error = loop {
            match read(&mut reader).await {
                Ok(message) => _ = send(Input::Message(message)).await,
                Err(error) => break error,
            }
        };
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = None;
        writing.abort();
        let _ = send(Input::Link(false)).await;
        Err(error)
    }
}

/// Authenticates both ends: each signs the other's nonce.
async fn handshake(socket: &mut TcpStream, settings: &Settings) -> io::Result<()> {
    let mut own_nonce = [0; 32];
    getrandom::fill(&mut own_nonce).map_err(|error| io::Error::other(error.to_string()))?;
    socket.write_all(&own_nonce).await?;
    let mut peer_nonce = [0; 32];
    socket.read_exact(&mut peer_nonce).await?;
    let origin = settings.policy.origin_text();
    let text = |nonce: &[u8; 32], from: u8| {
        [b"quorate-layer2-link/1\n", origin.as_bytes(), &[b'\n', from], nonce].concat()
    };
    let signature = settings.key.sign(&text(&peer_nonce, settings.me));
    socket.write_all(&signature.0).await?;
    let mut signature = [0; Signature::SIZE];
    socket.read_exact(&mut signature).await?;
    if !settings.is_signed_by_peer(text(&own_nonce, settings.peer()), &Signature(signature)) {
        return Err(io::Error::new(ErrorKind::PermissionDenied, "the peer's signature is wrong"));
    }
    Ok(())
}

async fn write(writer: OwnedWriteHalf, mut messages: mpsc::Receiver<PeerMessage>) {
    let mut writer = BufWriter::new(writer);
    while let Some(message) = messages.recv().await {
        let bytes = message.to_wire();
        let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        let sent = async {
            writer.write_u32(length).await?;
            writer.write_all(&bytes).await?;
            if messages.is_empty() { writer.flush().await } else { Ok(()) }
        };
        if sent.await.is_err() {
            return;
        }
    }
}

async fn read(reader: &mut (impl AsyncRead + Unpin)) -> io::Result<PeerMessage> {
    let length = usize::try_from(reader.read_u32().await?).unwrap_or(usize::MAX);
    if length > FRAME_BYTES_MAX {
        return Err(io::Error::new(ErrorKind::InvalidData, "a message is too long"));
    }
    let mut bytes = vec![0; length];
    reader.read_exact(&mut bytes).await?;
    let message = PeerMessage::from_wire(&bytes, FRAME_BYTES_MAX);
    message.map_err(|error| io::Error::new(ErrorKind::InvalidData, error.to_string()))
}
