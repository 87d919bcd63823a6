"""Gives each thread, task, job and process of a request its own stream, as any may draw first.

A stream's key depends on the `__qualname__` of the function, so renaming one of ours changes it.
"""

import functools
import os
from contextvars import ContextVar
from typing import Any, Callable, Optional

from .replace import Function, wrap_when_imported
from .request import NONE, Stream, agreed, current, renew_start


def install() -> None:
    """Wraps the functions that start threads, tasks, jobs and processes."""
    wrap_when_imported("threading", {"Thread.start": _start_thread})
    wrap_when_imported("concurrent.futures.thread", {"ThreadPoolExecutor.submit": _submit})
    wrap_when_imported("asyncio.base_events", {"BaseEventLoop.create_task": _create_task})
    wrap_when_imported("uvloop", {"Loop.create_task": _create_task})
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(before=_before_fork, after_in_child=_after_fork)


def _fork(kind: str, name: str) -> Optional[Stream]:
    """Returns a stream for new concurrent work, or `None` if real values apply."""
    stream = agreed()
    return stream.fork(f"{kind} {name}") if stream else None


def _carried(function: Function, stream: Optional[Stream]) -> Function:
    """Wraps a function so that it uses this stream when another thread calls it."""

    def call(*args: Any, **named: Any) -> Any:
        token = current.set(stream)
        try:
            return function(*args, **named)
        finally:
            current.reset(token)

    return call


def _start_thread(real: Function) -> Function:
    @functools.wraps(real)
    def start(self: Any) -> None:
        target = getattr(self, "_target", None)
        name = f"{type(self).__name__} {getattr(target, '__qualname__', '')}"
        stream = _fork("thread", name)
        if stream:
            self.run = _carried(self.run, stream)
        real(self)

    return start


def _submit(real: Function) -> Function:
    @functools.wraps(real)
    def submit(self: Any, fn: Function, /, *args: Any, **named: Any) -> Any:
        job = _carried(fn, _fork("job", getattr(fn, "__qualname__", "")))
        # A thread that the pool starts for this job also serves later requests.
        token = current.set(NONE)
        try:
            return real(self, job, *args, **named)
        finally:
            current.reset(token)

    return submit


def _create_task(real: Function) -> Function:
    @functools.wraps(real)
    def create_task(self: Any, coro: Any, **named: Any) -> Any:
        # An explicit context (since Python 3.11) already has a stream.
        is_chosen = named.get("context") is not None
        stream = None if is_chosen else _fork("task", getattr(coro, "__qualname__", ""))
        if not stream:
            return real(self, coro, **named)
        token = current.set(stream)  # The task copies the context in which it is created.
        try:
            return real(self, coro, **named)
        finally:
            current.reset(token)

    return create_task


_in_child: "ContextVar[Callable[[], Any]]" = ContextVar("quorate_in_child", default=lambda: None)


def _before_fork() -> None:
    """Prepares a new stream for the child, which would otherwise draw the parent's values."""
    stream = _fork("process", "") if current.get() else None
    _in_child.set(functools.partial(current.set, stream) if stream else renew_start("process"))


def _after_fork() -> None:
    _in_child.get()()
