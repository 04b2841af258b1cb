"""Log the errors of functions and the ends of their processes, and keep the reasons why files did not load.

Guarantees: an error's traceback is logged once, however often its process restarts, and again after the file is
reloaded or deployed. Secrets are masked before a traceback is shortened, so no cut can hide one from the masker.

Limits: a traceback has at most TRACEBACK_LINES_MAX lines and TRACEBACK_BYTES_MAX bytes. The newest _REMEMBERED_MAX
errors of each file are remembered.
"""

from __future__ import annotations

import logging
from collections import defaultdict, deque
from pathlib import Path

from edge_agent.functions.ipc_messages import ErrorTraceback, FunctionFailure
from edge_agent.functions.tracebacks import drop_middle_lines

from .exit_causes import ExitExplainer
from .outdated_packages import explain_outdated_packages
from .process_handle import FunctionProcess, FunctionSource

TRACEBACK_LINES_MAX = 40
TRACEBACK_BYTES_MAX = 4096
_LINE_BYTES_MAX = 300
_REMEMBERED_MAX = 256

log = logging.getLogger("edgewater.functions")


class FailureLog:
    """The failures of all functions of an agent."""

    def __init__(self) -> None:
        self.exits = ExitExplainer()
        self.any_loaded = False
        self.load_errors: dict[str, str] = {}
        """The load error of each source. Errors are recorded only until any source has loaded."""
        self._known_errors: defaultdict[FunctionSource, deque[int]] = defaultdict(lambda: deque(maxlen=_REMEMBERED_MAX))
        self._advice: defaultdict[FunctionSource, dict[tuple[str, str], str]] = defaultdict(dict)
        """What the traceback of an error suggested, by its place and type, because its repetitions have none."""

    def record_failure(self, function: FunctionProcess, failure: FunctionFailure) -> None:
        """Log an error that a process has reported, and make it the function's current problem."""
        text = f"{failure.text} ({failure.place})" if failure.place else failure.text
        advice = self._find_advice(function.source, failure)
        function.record_error(function.clean_error(text) + advice)
        if failure.is_fatal:
            function.exit_reason = function.last_error

        # The exception stayed in the other process, so the record gets the text that a formatter would have cached.
        arguments = (function.label, function.last_error)
        record = log.makeRecord(log.name, logging.WARNING, __file__, 0, "function %s: %s", arguments, None)
        if failure.traceback is not None and self._remember(function.source, failure.traceback):
            record.exc_text = _shorten(function.clean_error(failure.traceback.text))
        if log.isEnabledFor(logging.WARNING):
            log.handle(record)

        if failure.loading and not self.any_loaded:
            load_error = f"{failure.place}: {failure.text}" if failure.place else failure.text
            self.load_errors[function.source.path] = function.clean_error(load_error) + advice

    def record_crash(self, function: FunctionProcess, protocol_error: str, status: int | None, now_s: float) -> None:
        """Log that a process has ended without being asked to."""
        cause = protocol_error or function.restart_reason or function.exit_reason
        if not cause and status == 1 and function.declaration is not None and function.declaration.continuous:
            cause = function.last_error  # It exits after reporting why its generator has ended.
        cause = cause or self.exits.explain(status)
        if function.loaded and not (function.exit_reason or function.restart_reason) and (status is None or status < 0):
            function.last_kill = cause
            function.last_kill_s = now_s
        function.record_crash(cause)

        restart_delay_s = function.start_at_s - now_s
        log.warning("function %s: process ended (%s); next start in %.1f s", function.label, cause, restart_delay_s)

        if not self.any_loaded and not function.name:
            self.load_errors.setdefault(function.source.path, f"{function.label}: {function.last_error}")

    def forget_errors(self, source: FunctionSource) -> None:
        """Treat all errors of `source` as new, because its code has changed."""
        self._known_errors.pop(source, None)
        self._advice.pop(source, None)

    def _find_advice(self, source: FunctionSource, failure: FunctionFailure) -> str:
        """Return "; " and the next step if the cause may be a new Python or denied hardware, and otherwise ""."""
        from edge_agent.install.hardware import explain_hardware_error

        is_import_error = failure.text.startswith(("ImportError", "ModuleNotFoundError"))
        if is_import_error and (advice := explain_outdated_packages(Path(source.path))):
            return f"; {advice}"

        known = self._advice[source]
        key = (failure.place, failure.text.partition(":")[0])
        if failure.traceback is None:
            advice = known.get(key) or explain_hardware_error(failure.text)
        else:
            advice = explain_hardware_error(failure.traceback.text)
            if len(known) < _REMEMBERED_MAX:
                known[key] = advice
        return f"; {advice}" if advice else ""

    def _remember(self, source: FunctionSource, traceback: ErrorTraceback) -> bool:
        """Remember an error, and return whether it is new."""
        known = self._known_errors[source]
        key = hash(traceback.signature)
        if key in known:
            return False
        known.append(key)
        return True


def _shorten(traceback: str) -> str:
    lines = [line.encode()[:_LINE_BYTES_MAX].decode(errors="ignore") for line in traceback.split("\n")]
    count = TRACEBACK_LINES_MAX
    while len((text := "\n".join(drop_middle_lines(lines, count))).encode()) > TRACEBACK_BYTES_MAX:
        count -= 1
    return text
