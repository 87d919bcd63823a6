"""A mail server on the loopback that demands STARTTLS and the login `shop` with `secret`.

Usage: relay.py PORT FILE. It appends each mail to FILE, as a line of JSON, and prints `ready` once
it listens. Its certificate is `crates/gateway/testdata/tls/one.pem`.
"""

import asyncio
import json
import logging
import ssl
import sys
import time
from pathlib import Path

from aiosmtpd.smtp import SMTP, AuthResult, Envelope, LoginPassword, Session

TLS = Path(__file__).resolve().parents[2] / "crates/gateway/testdata/tls"


def record(line: str) -> None:
    with open(sys.argv[2], "a") as file:
        print(line, file=file)


class Recorder:
    async def handle_DATA(self, _server: SMTP, _session: Session, envelope: Envelope) -> str:
        text = (envelope.original_content or b"").decode(errors="replace")
        mail = {"time": time.time(), "to": envelope.rcpt_tos, "text": text}
        record(json.dumps(mail))
        return "250 OK"


def check(
    _server: SMTP, _session: Session, _envelope: Envelope, _mechanism: str, login: object
) -> AuthResult:
    return AuthResult(success=login == LoginPassword(b"shop", b"secret"), handled=False)


async def main() -> None:
    logging.disable(logging.WARNING)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(TLS / "one.pem", TLS / "one.key.pem")

    def session() -> SMTP:
        return SMTP(
            Recorder(),
            hostname="localhost",
            enable_SMTPUTF8=True,
            tls_context=context,
            require_starttls=True,
            auth_required=True,
            authenticator=check,
        )

    server = await asyncio.get_running_loop().create_server(session, "127.0.0.1", int(sys.argv[1]))
    print("ready", flush=True)
    await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(main())
