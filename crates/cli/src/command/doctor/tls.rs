//! Finds out whether a program that serves no plain HTTP speaks TLS instead.

use quorate_host::program::InstanceAddress;
use std::time::Duration;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::timeout,
};

const TIMEOUT: Duration = Duration::from_secs(2);

/// A ClientHello of TLS 1.2 with one cipher suite. A server accepts it, or sends an alert.
const HELLO: [&[u8]; 3] =
    [b"\x16\x03\x01\x00\x2d\x01\x00\x00\x29\x03\x03", &[0; 32], b"\x00\x00\x02\xc0\x2f\x01\x00"];

const ALERT: u8 = 0x15;
const HANDSHAKE: u8 = 0x16;

pub(super) async fn is_spoken_at(address: &InstanceAddress) -> bool {
    let first_bytes = async {
        let mut socket = address.connect().await?;
        socket.write_all(&HELLO.concat()).await?;
        socket.read_u16().await.map(u16::to_be_bytes)
    };
    matches!(timeout(TIMEOUT, first_bytes).await, Ok(Ok([ALERT | HANDSHAKE, 3])))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_client::Endpoint;
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn an_alert_shows_tls_and_an_error_of_http_does_not() {
        for (reply, is_tls) in
            [(&b"\x15\x03\x03"[..], true), (b"HTTP/1.1 400", false), (b"", false)]
        {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = Endpoint::parse(&listener.local_addr().unwrap().to_string()).unwrap();
            tokio::spawn(async move {
                let (mut socket, _peer) = listener.accept().await.unwrap();
                socket.read_exact(&mut HELLO.concat()).await.unwrap();
                socket.write_all(reply).await.unwrap();
            });
            assert_eq!(is_spoken_at(&address.into()).await, is_tls);
        }
    }
}
