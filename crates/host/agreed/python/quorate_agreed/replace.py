"""Replaces functions, either now or when the program imports their module."""

import functools
import importlib.abc
import importlib.machinery
import sys
from types import ModuleType
from typing import Any, Callable, Dict, List, Mapping, Optional, Sequence

Function = Callable[..., Any]


class Replaced:
    """Replaces a built-in function, and behaves like one.

    A built-in function does not become a method when a class stores it, as in
    `logging.Formatter.converter = time.localtime`, and it is copied and pickled by name. A plain
    Python function would break the first property, and a closure the second.
    """

    def __init__(self, module: ModuleType, name: str, function: Function) -> None:
        self.real: Function = getattr(module, name)
        self.function = function
        functools.update_wrapper(self, self.real)
        self.__module__ = module.__name__
        self.__name__ = name

    def __call__(self, *args: Any, **named: Any) -> Any:
        return self.function(self.real, *args, **named)

    def __reduce__(self) -> str:
        return self.__name__

    def __repr__(self) -> str:
        return f"<agreed function {self.__module__}.{self.__name__}>"


def replace(module: ModuleType, name: str, function: Function) -> None:
    """Replaces a module's function, if it exists. `function` gets the real one as argument 1."""
    if hasattr(module, name):
        setattr(module, name, Replaced(module, name, function))


def when_imported(name: str, change: Callable[[Any], None]) -> None:
    """Changes a module as soon as it is imported, or now if it is imported already."""
    module = sys.modules.get(name)
    if module is not None:
        change(module)
    else:
        _finder.changes.setdefault(name, []).append(change)


def wrap_when_imported(name: str, wraps: Mapping[str, Callable[[Any], Any]]) -> None:
    """Wraps a module's functions when it is imported. The keys of `wraps` are dotted names."""

    def change(module: Any) -> None:
        for path, wrap in wraps.items():
            *owners, last = path.split(".")
            try:
                owner = functools.reduce(getattr, owners, module)
                setattr(owner, last, wrap(getattr(owner, last)))
            except AttributeError:
                # This version of the library is unknown. The program continues without the wrapper.
                print(f"quorate: {name} has no {path}: values are not agreed", file=sys.stderr)

    when_imported(name, change)


class _Finder(importlib.abc.MetaPathFinder):
    """Delegates to the other finders, and changes modules after they have been executed."""

    def __init__(self) -> None:
        self.changes: Dict[str, List[Callable[[Any], None]]] = {}

    def find_spec(
        self,
        fullname: str,
        path: Optional[Sequence[str]],
        target: Optional[ModuleType] = None,
    ) -> Optional[importlib.machinery.ModuleSpec]:
        if fullname not in self.changes:
            return None
        for finder in sys.meta_path:
            find = getattr(finder, "find_spec", None)
            spec = None if finder is self or not find else find(fullname, path, target)
            if spec:
                self._follow(spec)
                return spec  # type: ignore[no-any-return]
        return None

    def _follow(self, spec: importlib.machinery.ModuleSpec) -> None:
        loader: Any = spec.loader
        if loader is None or isinstance(loader, type):
            return  # A loader class is shared by many modules, so it must not change.
        execute = loader.exec_module

        def execute_and_change(module: ModuleType) -> None:
            execute(module)
            for change in self.changes.pop(module.__name__, ()):
                change(module)

        loader.exec_module = execute_and_change


_finder = _Finder()
sys.meta_path.insert(0, _finder)
