"""Python runs this file at startup, after the `sitecustomize` of `quorate_agreed`.

It makes database drivers tell the gate the request of each statement. Then it runs the system's or
the operator's `sitecustomize`, which would have run without these two.
"""

import importlib.machinery
import importlib.util
import os
import sys

import quorate_agreed
import quorate_session


def run_shadowed() -> None:
    """Runs the `sitecustomize` that this one shadows."""
    package = os.path.dirname(os.path.abspath(quorate_agreed.__file__))
    ours = [os.path.dirname(os.path.abspath(__file__)), os.path.dirname(package)]
    other_paths = [path for path in sys.path if os.path.abspath(path) not in ours]
    spec = importlib.machinery.PathFinder.find_spec("sitecustomize", other_paths)
    if spec and spec.loader:
        module = importlib.util.module_from_spec(spec)
        sys.modules["sitecustomize"] = module
        spec.loader.exec_module(module)


quorate_session.install()
run_shadowed()
