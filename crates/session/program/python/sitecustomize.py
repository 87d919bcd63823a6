"""Python runs this file at its start, after that of the package `quorate_agreed`.

It has database drivers tell the gate for which request they ask, and then runs the `sitecustomize`
that would have run without either: that of the system or of the operator.
"""

import importlib.machinery
import importlib.util
import os
import sys

import quorate_agreed
import quorate_session


def run_shadowed() -> None:
    """Runs the `sitecustomize` that this one hides."""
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
