"""Loads the modules of the package in clients/python, without installing it."""

import importlib
import pathlib
import sys
import types

# The name differs from that of the installed package, so that a program can use both.
NAME = "quorate_client_in_checkout"
SOURCE = pathlib.Path(__file__).resolve().parents[3] / "clients/python/src/quorate_client"


def load(module: str) -> types.ModuleType:
    if NAME not in sys.modules:
        package = types.ModuleType(NAME)
        package.__path__ = [str(SOURCE)]
        sys.modules[NAME] = package
        # A second import of the same file would define a second, distinct NotVerified.
        sys.modules[f"{NAME}.verifier"] = importlib.import_module("quorate_verify")
    return importlib.import_module(f"{NAME}.{module}")


def public_names(*modules: str) -> dict[str, object]:
    """Returns the modules' names. If two have the same name, the later one wins."""
    items = (item for module in modules for item in vars(load(module)).items())
    return {name: value for name, value in items if not name.startswith("_")}
