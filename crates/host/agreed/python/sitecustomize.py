"""Python runs this file at startup, because its folder is first in `PYTHONPATH`.

It installs the agreed clock and randomness (see the package `quorate_agreed`). It then runs the
system's or the operator's `sitecustomize`, which would have run without it.
"""

import importlib.machinery
import importlib.util
import os
import sys

import quorate_agreed


def run_hidden() -> None:
    """Runs the `sitecustomize` that this one hides."""
    here = os.path.dirname(os.path.abspath(__file__))
    elsewhere = [path for path in sys.path if os.path.abspath(path) != here]
    hidden = importlib.machinery.PathFinder.find_spec("sitecustomize", elsewhere)
    if hidden and hidden.loader:
        module = importlib.util.module_from_spec(hidden)
        sys.modules["sitecustomize"] = module
        hidden.loader.exec_module(module)


quorate_agreed.install()
run_hidden()

# This comes last, because programs can see the line numbers above.
if os.environ.get("QUORATE_SECRET_FILE") and os.environ.get("QUORATE_TRACED") == "1":
    from quorate_agreed import traced

    traced.install()
