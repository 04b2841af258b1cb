"""A service that gets SIGTERM before it is ready exits with 0, as it does later."""

import signal
import sys
from pathlib import Path

import pytest

from edgewater.cli.dispatch import SERVICES
from tests.support.processes import Product
from tests.support.services.running_stack import RunningStack
from tests.support.wait import until

_TERMINATED_AT = """\
import importlib, signal, sys
from edgewater.cli import dispatch

module, _, name = sys.argv[1].partition(":")
setattr(importlib.import_module(module), name, lambda *_: signal.raise_signal(signal.SIGTERM))
sys.exit(dispatch.run(sys.argv[2:]))
"""
_SWALLOWED_IN = """\
import contextlib, signal, sys
from edgewater.cli import dispatch
from edgewater_server.stack.up import UpCommand

method = getattr(UpCommand, sys.argv[1])

def swallow_signal(self):
    setattr(UpCommand, sys.argv[1], method)
    with contextlib.suppress(KeyboardInterrupt):
        signal.raise_signal(signal.SIGTERM)
    return method(self)

setattr(UpCommand, sys.argv[1], swallow_signal)
sys.exit(dispatch.run(["up", "--mqtt-port", "0", "--dir", sys.argv[2]]))
"""
_IMPORTS = "edgewater.cli.dispatch:command_parser"


def run_until_terminated_at(function: str, command: str, directory: Path) -> int:
    """Run `command`, which gets SIGTERM when it calls `function`, and return its exit status."""
    words = [sys.executable, "-c", _TERMINATED_AT, function, *command.split()]
    return Product(directory, "command", words).start().wait()


@pytest.mark.parametrize("command", SERVICES)
def test_service_exits_with_0_on_sigterm_during_its_imports(command: str, tmp_path: Path) -> None:
    assert run_until_terminated_at(_IMPORTS, command, tmp_path) == 0


@pytest.mark.extended
@pytest.mark.parametrize(
    ("function", "command", "status"),
    [
        (_IMPORTS, "backup", -signal.SIGTERM),
        ("edgewater_server.cli.console:_manage_user", "console password anna", -signal.SIGTERM),
        ("edge_agent.cli.agent:prepare_volume", "agent run f.py", 0),
        ("edge_agent.cli.agent:prepare_volume", "agent run f.py --drain-timeout-s 5", 3),
    ],
)
def test_only_a_command_that_has_left_nothing_undone_exits_with_0(
    function: str, command: str, status: int, tmp_path: Path
) -> None:
    assert run_until_terminated_at(function, command, tmp_path) == status


@pytest.mark.extended
def test_up_exits_with_0_on_sigterm_while_its_services_start(tmp_path: Path) -> None:
    up = RunningStack(tmp_path / "data", "--mqtt-port", "0")
    with up.product:
        until((up.directory / "run" / "up.json").exists, what="the first status")
        assert up.product.terminate() == 0, up.output
    assert "during startup" in up.output
    until(lambda: not up.processes(), what="the end of the services")


@pytest.mark.extended
@pytest.mark.parametrize(("method", "message"), [("_start", "during startup"), ("_poll_cluster", "stopping")])
def test_up_stops_although_the_exception_of_a_signal_was_lost(method: str, message: str, tmp_path: Path) -> None:
    up = Product(tmp_path, "up", [sys.executable, "-c", _SWALLOWED_IN, method, str(tmp_path / "data")])
    assert up.start().wait() == 0
    assert message in up.tail()
