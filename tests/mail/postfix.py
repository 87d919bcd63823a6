#!/usr/bin/env python3
"""Sends a program's mail through Debian's Postfix: `postfix.py QUORATE PORT`, as the superuser.

Postfix has its usual certificate, demands TLS and a qualified name, and lacks SMTPUTF8. It delivers
only to a folder. The check uses PORT to PORT+9, and the hundreds of four replicas above.
"""

from __future__ import annotations

import json
import shutil
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from contextlib import ExitStack
from email import message_from_bytes
from pathlib import Path
from typing import Any, Callable

CERTIFICATE = "/etc/ssl/certs/ssl-cert-snakeoil.pem"

# With so many, every member has the first turn for some.
CUSTOMERS = [f"c{number}@tea.example" for number in range(40)]
LINK = "Choose a new password within the next two hours at this page: https://www.tea.example/7"

SETTINGS = """compatibility_level = 3.6
queue_directory = {folder}/queue
data_directory = {folder}/data
maillog_file_prefixes = {folder}
maillog_file = {folder}/log
myhostname = relay.example
mydestination =
alias_maps =
inet_protocols = ipv4
default_transport = error
smtputf8_enable = no
smtpd_tls_cert_file = {certificate}
smtpd_tls_key_file = /etc/ssl/private/ssl-cert-snakeoil.key
smtpd_tls_security_level = encrypt
smtpd_helo_required = yes
smtpd_helo_restrictions = reject_invalid_helo_hostname, reject_non_fqdn_helo_hostname
smtpd_data_restrictions = reject_unauth_pipelining
strict_rfc821_envelopes = yes
virtual_mailbox_domains = tea.example, xn--bcher-kva.example
virtual_mailbox_base = {folder}/boxes
virtual_mailbox_maps = regexp:{{{{/^(c[0-9]+|ana)@/ all/}}}}
virtual_uid_maps = static:65534
virtual_gid_maps = static:65534
"""

SERVICES = """127.0.0.1:{port} inet n - n - - smtpd
cleanup unix n - n - 0 cleanup
qmgr unix n - n 300 1 qmgr
tlsmgr unix - - n 1000? 1 tlsmgr
rewrite unix - - n - - trivial-rewrite
bounce unix - - n - 0 bounce
defer unix - - n - 0 bounce
trace unix - - n - 0 bounce
proxymap unix - - n - - proxymap
error unix - - n - - error
virtual unix - n n - - virtual
anvil unix - - n - 1 anvil
postlog unix-dgram n - n - 1 postlogd
"""

# It sends the bytes of a message, whose lines end with bare line feeds.
PROGRAM = """import json, smtplib, sys
from email.message import EmailMessage
from http.server import BaseHTTPRequestHandler, HTTPServer

class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        asked = json.loads(self.rfile.read(int(self.headers["content-length"])))
        message = EmailMessage()
        message.set_content(asked["text"], cte="quoted-printable")
        text = message.as_bytes() + (b"x" * 99 + b"\\n") * asked["lines"]
        with smtplib.SMTP("localhost", 25, "shop") as server:
            server.sendmail("shop@tea.example", asked["to"], text, ["SMTPUTF8"])
        self.send_response(204)
        self.end_headers()

HTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
"""


def wait_for(what: str, is_done: Callable[[], object]) -> None:
    deadline = time.monotonic() + 150
    while not is_done():
        if time.monotonic() > deadline:
            sys.exit(f"wrong: timed out waiting for {what}")
        time.sleep(0.3)


def listens(port: int) -> bool:
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0


def start_postfix(folder: Path, port: int, stack: ExitStack) -> None:
    for name in ("queue", "boxes"):
        (folder / name).mkdir(parents=True)
    shutil.chown(folder / "boxes", 65534, 65534)
    (folder / "main.cf").write_text(SETTINGS.format(folder=folder, certificate=CERTIFICATE))
    (folder / "master.cf").write_text(SERVICES.format(port=port))
    postfix = ["/usr/sbin/postfix", "-c", str(folder)]
    stack.callback(lambda: sys.exc_info()[0] and print((folder / "log").read_text()[-3000:]))
    subprocess.run([*postfix, "start"], check=True)
    stack.callback(subprocess.run, [*postfix, "stop"], check=False)
    wait_for("Postfix", lambda: listens(port))


def start_cluster(quorate: str, folder: Path, port: int, stack: ExitStack) -> None:
    (folder / "app").mkdir()
    (folder / "app/app.py").write_text(PROGRAM)
    options = f"""--dir c --name shop --port {port} --files app --call-timeout 60000
        --mail localhost:25 --relay smtp://127.0.0.1:{port + 9}""".split()
    line = "exec /usr/bin/python3 app.py {port}"
    subprocess.run([quorate, "init", *options, "--run", line], cwd=folder, check=True)
    for member in range(4):
        config = folder / f"c/r{member}/quorate.toml"
        # Half of the members check the certificate, whose name is not the relay's address.
        if member < 2:
            config.write_text(f"{config.read_text()}cacert = '{CERTIFICATE}'\n")
        log = stack.enter_context((folder / f"r{member}.log").open("w"))
        replica = subprocess.Popen([quorate, "start", "--config", config], stderr=log)
        stack.callback(replica.wait)
        stack.callback(replica.terminate)


def check(quorate: str, folder: Path, port: int) -> int:
    """Returns how many mails have arrived."""

    def status(member: int, *options: str) -> subprocess.CompletedProcess[str]:
        words = [quorate, "status", f"http://127.0.0.1:{port + 100 + member}", *options]
        return subprocess.run(words, capture_output=True, text=True, check=False)

    def mail_at(member: int) -> Any:
        return json.loads(status(member, "--output", "json").stdout).get("mail", {})

    def send(recipients: list[str], lines: int = 0) -> None:
        body = json.dumps({"to": recipients, "text": LINK, "lines": lines}).encode()
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        opener.open(f"http://127.0.0.1:{port}/", body, timeout=120).close()

    wait_for("the replicas", lambda: not any(status(at, "--check").returncode for at in range(4)))
    send(["gone@tea.example", "zoë@tea.example", "ana@bücher.example", *CUSTOMERS])
    send(["ana@tea.example"], lines=150_000)
    expected = sorted([*CUSTOMERS, "ana@xn--bcher-kva.example"])
    box = folder / "postfix/boxes/all/new"
    wait_for("the mail", lambda: len(list(box.glob("*"))) >= len(expected))
    log = folder / "postfix/log"
    wait_for("the refusals", lambda: all(it in log.read_text() for it in ("5.1.1", "size limit")))
    wait_for("their count", lambda: sum(mail_at(at).get("given_up", 0) for at in range(4)) >= 3)
    wait_for("each member's notes", lambda: all(mail_at(0)["sent"]))
    mails = [message_from_bytes(path.read_bytes()) for path in box.iterdir()]
    if sorted(mail["x-original-to"] for mail in mails) != expected:
        sys.exit(f"wrong: mail has reached {sorted(mail['x-original-to'] for mail in mails)}")
    for text in (mail.get_payload(decode=True) for mail in mails):
        if not isinstance(text, bytes) or text.decode().strip() != LINK:
            sys.exit(f"wrong: the link has become {text!r}")
    return len(mails)


def main() -> None:
    quorate, port = str(Path(sys.argv[1]).resolve()), int(sys.argv[2])
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        folder.chmod(0o755)
        start_postfix(folder / "postfix", port + 9, stack)
        start_cluster(quorate, folder, port, stack)
        count = check(quorate, folder, port)
    print(f"executed: {count} mails delivered by Postfix")


if __name__ == "__main__":
    main()
