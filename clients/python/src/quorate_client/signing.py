"""Signs requests (RFC 9421), so that no gateway can alter them before they are ordered."""

from __future__ import annotations

import base64
import os
import re
import stat
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from .errors import Unsendable
from .verifier import NotVerified, Request, digest, every, joined, plain_text, required, wrapped

KEY_FILE = re.compile(
    rb"quorate-key/1\nrole (.*)\npublic ([0-9a-fA-F]{64})\nsecret ([0-9a-fA-F]{64})\n"
)
KEY_FILE_BYTES_MAX = 1024


@dataclass(frozen=True)
class Signer:
    """An Ed25519 key. `sign` is a function, so the secret can be stored anywhere."""

    public_key: bytes
    sign: Callable[[bytes], bytes] = field(repr=False)

    @classmethod
    def from_file(cls, path: str | os.PathLike[str]) -> Signer:
        """Reads a key that `quorate keygen` made."""
        file = read_secret(path)
        try:
            match = KEY_FILE.fullmatch(plain_text(file))
        except NotVerified as error:
            raise Unsendable("key-malformed", f"{path} is not a key file: {error}") from None
        if match is None or len(file) > KEY_FILE_BYTES_MAX:
            raise Unsendable("key-malformed", f"{path} is not a key file from `quorate keygen`")
        if match[1] != b"client":
            raise Unsendable("key-mismatch", f"{path} holds a key for another role than `client`")
        secret = Ed25519PrivateKey.from_private_bytes(bytes.fromhex(match[3].decode()))
        public_key = secret.public_key().public_bytes_raw()
        if public_key != bytes.fromhex(match[2].decode()):
            raise Unsendable("key-mismatch", f"the public key in {path} does not match its secret")
        return cls(public_key, Secret(secret.private_bytes_raw()))

    def signed(
        self, request: Request, authority: bytes, created_s: int, *,
        headers: Iterable[bytes] = (), is_complete: bool = False,
    ) -> Request:
        """Adds a signature with the label `quorate` to a request that has an idempotency key.

        It also covers `headers`, which are names in lower case. With `is_complete`, it forbids
        unsigned headers.
        """
        body = digest(request.body)
        lines = [
            (b"@method", request.method), (b"@authority", authority), (b"@path", request.path),
            (b"@query", request.query), (b"content-digest", body),
            (b"idempotency-key", required(request.fields, b"idempotency-key")),
        ]
        values = joined(request.fields)
        lines += [(name, values[name]) for name in headers if name != b"idempotency-key"]
        params = b'(%s);created=%d;keyid="%s";alg="ed25519"' % (
            b" ".join(b'"%s"' % name for name, _ in lines), created_s,
            base64.b64encode(self.public_key),
        )
        if is_complete:
            params += b';tag="quorate-complete"'
        base = b"".join(b'"%s": %s\n' % line for line in lines) + b'"@signature-params": ' + params
        added = [] if every(request.fields, b"content-digest") else [(b"Content-Digest", body)]
        added.append((b"Signature-Input", b"quorate=" + params))
        added.append((b"Signature", b"quorate=" + wrapped(self.sign(base))))
        return replace(request, fields=[*request.fields, *added])


class Secret:
    """Signs with a private key. Unlike the key's own method, it can be pickled."""

    def __init__(self, seed: bytes) -> None:
        self.key = Ed25519PrivateKey.from_private_bytes(seed)

    def __call__(self, message: bytes) -> bytes:
        return self.key.sign(message)

    def __reduce__(self) -> tuple[object, ...]:
        return Secret, (self.key.private_bytes_raw(),)


def read_secret(path: str | os.PathLike[str]) -> bytes:
    def open_without_blocking(name: str, flags: int) -> int:
        return os.open(name, flags | getattr(os, "O_NONBLOCK", 0))

    try:
        with open(path, "rb", opener=open_without_blocking) as file:
            # The mode comes from the open file, so that the file cannot be swapped in between.
            mode = os.fstat(file.fileno()).st_mode
            if not stat.S_ISREG(mode):
                raise Unsendable("key-malformed", f"{path} is not a regular file")
            if os.name == "posix" and stat.S_IMODE(mode) & ~0o600:
                found = f"{path} has mode {stat.S_IMODE(mode):04o}"
                raise Unsendable("key-mode", f"{found}; a key must have mode 0600 (chmod 600 it)")
            return file.read(KEY_FILE_BYTES_MAX + 1)
    except FileNotFoundError:
        raise Unsendable("key-missing", f"the client key {path} is missing") from None
    except OSError as error:
        raise Unsendable("key-io", f"{path}: {error.strerror}") from error
