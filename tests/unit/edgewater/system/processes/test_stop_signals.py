"""SIGTERM and SIGINT reach the handler, even in a process that started with them ignored."""

import asyncio
import contextlib
import signal
import time
from collections.abc import Iterator
from unittest.mock import Mock

import pytest

from edgewater.cli import dispatch
from edgewater.system.processes.stop_signals import (
    SigtermInterrupt,
    accept_interrupt,
    handle_stop_signals,
    handle_stop_signals_in_loop,
    interrupt_on_stop_signals,
    record_ctrl_c,
)
from lake.query.deadline import QueryDeadline
from tests.support.wait import DEADLINE_S


@pytest.fixture(params=[signal.SIGTERM, signal.SIGINT], ids=["SIGTERM", "SIGINT"])
def ignored_signal(request: pytest.FixtureRequest) -> Iterator[int]:
    handlers = {number: signal.signal(number, signal.SIG_IGN) for number in (signal.SIGTERM, signal.SIGINT)}
    yield request.param
    accept_interrupt()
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
    with pytest.raises(KeyboardInterrupt), record_ctrl_c():
        signal.raise_signal(ignored_signal)


def lose_signal(number: int = signal.SIGINT) -> None:
    with contextlib.suppress(KeyboardInterrupt):
        signal.raise_signal(number)


@pytest.fixture(autouse=True)
def default_ctrl_c() -> Iterator[None]:
    """Undo the handlers of services that earlier tests have run in this process."""
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, previous)


def test_lost_interrupt_is_raised_again_until_it_is_accepted(ignored_signal: int) -> None:
    interrupt_on_stop_signals()
    kinds = []
    try:
        with contextlib.suppress(KeyboardInterrupt):
            lose_signal(ignored_signal)
            time.sleep(DEADLINE_S)
        time.sleep(DEADLINE_S)
    except KeyboardInterrupt as interrupt:
        accept_interrupt()
        kinds.append(type(interrupt))

    time.sleep(0.3)  # Another repeat would arrive in this time.
    assert kinds == [SigtermInterrupt if ignored_signal == signal.SIGTERM else KeyboardInterrupt]


def test_repeat_does_not_cut_short_the_cleanup() -> None:
    steps = []
    with contextlib.suppress(KeyboardInterrupt), record_ctrl_c():
        try:
            signal.raise_signal(signal.SIGINT)
        finally:
            time.sleep(0.3)
            steps.append("cleaned up")
    assert steps == ["cleaned up"]


def test_any_command_ends_after_a_lost_ctrl_c_even_after_a_query(monkeypatch: pytest.MonkeyPatch) -> None:
    def run_command(*_: object) -> int:
        with QueryDeadline(Mock(), None):
            pass
        lose_signal()
        time.sleep(DEADLINE_S)
        return 0

    monkeypatch.setattr(dispatch, "_run_command", run_command)
    assert dispatch.run(["backup"]) == 130
    assert signal.getsignal(signal.SIGINT) is signal.default_int_handler
