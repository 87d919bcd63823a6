"""Keeps a file's folder, which differs between instances, out of response headers."""

import os
from typing import Any

from .replace import Function, replace, when_imported


def install() -> None:
    """Replaces the functions."""
    when_imported("werkzeug.utils", lambda module: replace(module, "adler32", _of_name))


def _of_name(real: Function, path: bytes, *args: Any) -> Any:
    """Hashes only the file name. Werkzeug (and so Flask) puts a path's checksum in the `ETag`."""
    return real(os.path.basename(path), *args)
