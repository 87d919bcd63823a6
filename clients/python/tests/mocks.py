"""Servers on the loopback that play a gateway."""

import contextlib
import http.server
import socketserver
import threading
from collections.abc import Callable

from cluster import PORT, TIMEOUT_S
from quorate_client import Request, Response
from quorate_client.fetch import transmit
from quorate_client.steps import Download, Send
from quorate_client.verifier import digest, every, has_content

Change = Callable[[str, Response], None]
# Nothing listens on the last of the mocks' ports.
CLOSED = f"http://127.0.0.1:{PORT + 499}"
STATUS = b"/.well-known/quorate/status"


class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = daemon_threads = True


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def respond(self):
        # `self.path` has already been normalised.
        path, _, query = self.raw_requestline.split(b" ")[1].partition(b"?")
        fields = [(n.encode(), v.encode("latin-1")) for n, v in self.headers.items()]
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        request, mock = Request(self.command.encode(), path, b"?" + query, fields, body), self.mock
        mock.requests.append(request)
        # On a slow machine, a client of layer 2 may ask for the status during any attempt.
        if path != STATUS:
            mock.keys.append(self.headers.get("idempotency-key", ""))
        mock.peers.add(self.client_address)
        response = mock.answer(request)
        self.close_connection = not isinstance(response, Response)
        with contextlib.suppress(OSError):
            for chunk in response if self.close_connection else [encode(request, response)]:
                self.wfile.write(chunk)

    do_GET = do_HEAD = do_PUT = do_POST = respond


def encode(request, response):
    if has_content(request.method, response.status):
        without(response, b"content-length")
        response.fields.append((b"content-length", b"%d" % len(response.body)))
    lines = [b"HTTP/1.1 %d Unproven" % response.status, *map(b": ".join, response.fields)]
    return b"\r\n".join([*lines, b"", response.body])


class Mock:
    """`answer` takes a request. It returns a Response, or the chunks to write before closing."""

    def __init__(self, answer, keys=None, tls=None):
        self.answer, self.keys = answer, [] if keys is None else keys
        self.requests, self.peers = [], set()
        for port in range(PORT + 400, PORT + 499):
            with contextlib.suppress(OSError):
                self.server = Server(("127.0.0.1", port), type("Own", (Handler,), {"mock": self}))
                break
        if tls:
            self.server.socket = tls.wrap_socket(self.server.socket, server_side=True)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{port}"
        threading.Thread(target=self.server.serve_forever, args=[0.01], daemon=True).start()

    def stop(self):
        self.server.shutdown()
        self.server.server_close()


def forward(target, request):
    without(request, b"host")
    without(request, b"content-length")
    step = Send(target, request, TIMEOUT_S, TIMEOUT_S, 1 << 26)
    return transmit(step, Download(step))


def relay(target, change):
    """Returns an answer that forwards each request, and changes the response."""

    def answer(request):
        response = forward(target, request)
        change(request.path.decode(), response)
        return response

    return answer


def without(message, name):
    message.fields = [header for header in message.fields if header[0].lower() != name]


def header(message, name):
    return b", ".join(every(message.fields, name))


def forge(_, response):
    without(response, b"content-digest")
    response.body = b"rum"
    response.fields.append((b"content-digest", digest(b"rum")))
