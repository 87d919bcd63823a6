"""What servers make of the folder of a file, which is another one in each instance."""

import os
from typing import Any

from .replace import Function, replace, when_imported


def install() -> None:
    """Replaces the functions."""
    when_imported("werkzeug.utils", lambda module: replace(module, "adler32", _of_name))


def _of_name(real: Function, path: bytes, *args: Any) -> Any:
    """Werkzeug, and so Flask, adds a sum over the path to the `ETag` of a file."""
    return real(os.path.basename(path), *args)
