"""A pytest plugin that fails a run in which a test was skipped although `EDGEWATER_REQUIRE` forbids it.

Reports are judged in the controlling process, which receives those of all xdist workers.
"""

import pytest

from tests.support.required import is_skip_allowed


class _SkipGuard:
    def __init__(self) -> None:
        self._forbidden: list[str] = []

    def _judge(self, report: pytest.TestReport | pytest.CollectReport) -> None:
        if not report.skipped or hasattr(report, "wasxfail"):
            return
        reason = report.longrepr[2] if isinstance(report.longrepr, tuple | list) else str(report.longrepr)
        if not is_skip_allowed(reason):
            self._forbidden.append(f"{report.nodeid}: {reason}")

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._judge(report)

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        self._judge(report)

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if self._forbidden and session.exitstatus in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED):
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if self._forbidden:
            terminalreporter.section("skipped, which EDGEWATER_REQUIRE forbids", red=True)
            for line in self._forbidden:
                terminalreporter.line(line)


def pytest_configure(config: pytest.Config) -> None:
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(_SkipGuard())
