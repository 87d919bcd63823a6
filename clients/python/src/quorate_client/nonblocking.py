"""Runs steps for the drivers of asyncio and trio."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Awaitable, Callable
from typing import TypeVar, Union, cast

import anyio

from .steps import Finished, Outcome, Send, Sleep, Steps, Watch, Watched, send_of
from .verifier import QuorateError, Response

T = TypeVar("T")
Sender = Callable[[Send], Awaitable[Response]]


async def run(steps: Steps[T], sender: Sender) -> T:
    """No task outlives the call. Errors leave the task group as values, or it would wrap them."""
    results, arrivals = anyio.create_memory_object_stream[Union[Finished, Exception]](math.inf)

    async def work(step: Send | Watched) -> None:
        try:
            results.send_nowait(Finished(step, await outcome_of(step, sender)))
        except Exception as error:  # noqa: BLE001
            results.send_nowait(error)

    async def perform(step: Send | Watched | Sleep) -> Outcome:
        if isinstance(step, Sleep):
            with anyio.move_on_after(step.seconds):
                if isinstance(arrival := await arrivals.receive(), Exception):
                    raise arrival
                return arrival
        elif send_of(step).is_background:
            tasks.start_soon(work, step)
        else:
            return await outcome_of(step, sender)
        return None

    with results, arrivals:
        async with anyio.create_task_group() as tasks:
            try:
                step = next(steps)
                while True:
                    try:
                        outcome = await perform(step)
                    except BaseException as error:  # noqa: BLE001, because the steps raise it.
                        step = steps.throw(error)
                    else:
                        step = steps.send(outcome)
            except Exception as error:  # noqa: BLE001
                end = error
            tasks.cancel_scope.cancel()
    if isinstance(end, StopIteration):
        return cast(T, end.value)
    raise end


async def outcome_of(step: Send | Watched, sender: Sender) -> Response | QuorateError:
    try:
        return await (send_watched(step, sender) if isinstance(step, Watched) else sender(step))
    except QuorateError as error:
        return error


async def send_watched(step: Watched, sender: Sender) -> Response:
    results: list[Response | Exception] = []

    async def watch() -> None:
        results.append(await run_watch(step.watch, sender))
        tasks.cancel_scope.cancel()

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(watch)
        try:
            results.append(await sender(step.send))
        except Exception as error:  # noqa: BLE001, because the task group would wrap it.
            results.append(error)
        tasks.cancel_scope.cancel()
    if isinstance(results[0], Exception):
        raise results[0]
    return results[0]


async def run_watch(watch: Watch, sender: Sender) -> QuorateError:
    outcome: Outcome = None
    while True:
        try:
            step = watch.send(outcome)
        except StopIteration as end:
            return cast(QuorateError, end.value)
        outcome = None
        if isinstance(step, Sleep):
            await anyio.sleep(step.seconds)
            continue
        with contextlib.suppress(Exception):
            outcome = await sender(step)
