"""A pytest plugin that ends the process if a test hangs where the time limit's signal cannot interrupt it.

Python handles a signal only between its own instructions, so pytest-timeout cannot end a deadlock in native code.
`hang_watchdog.py` can, because it is another process. It acts when a test has taken half as long again as its limit.
"""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

_LIMIT_FACTOR = 1.5
"""A test that the signal has ended needs time to stop its servers."""


class _Watchdog:
    def __init__(self) -> None:
        read_end, self._pipe = os.pipe()
        # It detaches itself, so that no test counts it among its children.
        command = [sys.executable, "-P", Path(__file__).with_name("hang_watchdog.py"), str(os.getpid())]
        subprocess.run(command, stdin=read_end, stdout=subprocess.DEVNULL, start_new_session=True, check=True)
        os.close(read_end)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Iterator[None]:
        limit_s = item.get_closest_marker("timeout").args[0]
        os.write(self._pipe, f"{_LIMIT_FACTOR * limit_s} {item.nodeid}\n".encode())
        try:
            return (yield)
        finally:
            self._disarm()

    def pytest_enter_pdb(self) -> None:
        self._disarm()

    def pytest_unconfigure(self) -> None:
        os.close(self._pipe)

    def _disarm(self) -> None:
        os.write(self._pipe, b"\n")


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    # xdist would give the same test to a new worker, where it would hang again.
    config.option.maxworkerrestart = "0"
    config.pluginmanager.register(_Watchdog())
