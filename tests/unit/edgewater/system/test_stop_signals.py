"""SIGTERM and SIGINT reach the handler, even in a process that started with them ignored."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Iterator

import pytest

from edgewater.system.stop_signals import handle_stop_signals, handle_stop_signals_in_loop, interrupt_on_stop_signals
from tests.support.wait import DEADLINE_S


@pytest.fixture(params=[signal.SIGTERM, signal.SIGINT], ids=["SIGTERM", "SIGINT"])
def ignored_signal(request: pytest.FixtureRequest) -> Iterator[int]:
    handlers = {number: signal.signal(number, signal.SIG_IGN) for number in (signal.SIGTERM, signal.SIGINT)}
    yield request.param
    for number, handler in handlers.items():
        signal.signal(number, handler)


def test_handler_is_called_for_each_signal(ignored_signal: int) -> None:
    calls: list[str] = []
    handle_stop_signals(lambda: calls.append("stop"))
    signal.raise_signal(ignored_signal)
    signal.raise_signal(ignored_signal)
    assert calls == ["stop", "stop"]


def test_loop_handler_runs_as_a_callback_of_the_loop(ignored_signal: int) -> None:
    async def serve() -> None:
        stopping = asyncio.Event()
        handle_stop_signals_in_loop(asyncio.get_running_loop(), stopping.set)
        signal.raise_signal(ignored_signal)
        assert not stopping.is_set()
        await asyncio.wait_for(stopping.wait(), DEADLINE_S)

    asyncio.run(serve())


def test_interrupting_handler_raises_keyboard_interrupt(ignored_signal: int) -> None:
    interrupt_on_stop_signals()
    with pytest.raises(KeyboardInterrupt):
        signal.raise_signal(ignored_signal)
