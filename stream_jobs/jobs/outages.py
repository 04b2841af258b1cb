"""Let a step with `wait=` outlast an outage of a service that it calls.

Only the step's call is repeated. Steps wait only inside `allow_waiting()`, which workers use, so tests, reruns and
replays of dead letters never sleep. The pauses are outside the call, where the step watchdog does not count them.

Guarantees: once a step has reached its limit, it does not wait again until it has succeeded and has had no outage for
_RECOVERY_S. So neither bisection nor a backlog multiplies the limit.

Limits: the limit is checked between calls, and starts again after a restart or a rebalance.
"""

import logging
import re
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from errno import EHOSTDOWN, EHOSTUNREACH, ENETDOWN, ENETUNREACH

from edgewater.errors import RetryError, redact_url
from edgewater.system.backoff import Backoff
from edgewater.text.units import format_duration

from .work_size import function_time

_log = logging.getLogger("edgewater.worker")


_RETRY_FIRST_S = 0.25
_RETRY_MAX_S = 10.0
_ABORT_POLL_INTERVAL_S = 0.1
_RECOVERY_S = 60.0
_FAILED_CALLS_MAX = 20
"""More calls than bisection needs to reach the first batch of a micro-batch."""
_ERROR_CHARACTERS_MAX = 300
_CAUSES_MAX = 10
_URL_QUERY = re.compile(r"\?[^\s'\"]+")
"""Errors quote URLs, whose queries may have API keys, and the reason for a wait may be sent out as an alarm."""

_OUTAGE_CLASS_NAMES = frozenset(
    {
        *("ConnectionError", "TimeoutError", "gaierror", "IncompleteRead"),  # The standard library
        *("Timeout", "ChunkedEncodingError"),  # requests, which also has a ConnectionError of its own
        *("NetworkError", "TimeoutException", "RemoteProtocolError"),  # httpx
    }
)
"""Classes are recognized by name, because the libraries need not be installed."""
_OUTAGE_ERRNOS = (EHOSTDOWN, EHOSTUNREACH, ENETDOWN, ENETUNREACH)
_OUTAGE_HTTP_STATUSES = (429, 502, 503, 504)

_should_abort: ContextVar[Callable[[], bool] | None] = ContextVar("should_abort", default=None)
_waiting: dict[OutageWait, tuple[str, float]] = {}
"""The last error and the deadline of each step of this process that is waiting now."""


class _WaitAborted(BaseException):
    """Derives from BaseException so that it does not become a dead letter on its way to `allow_waiting()`."""


@contextmanager
def allow_waiting(should_abort: Callable[[], bool], error_type: type[RetryError] = RetryError) -> Iterator[None]:
    """Let the steps that this thread calls wait. Raise `error_type` if `should_abort()` ends a wait."""
    token = _should_abort.set(should_abort)
    try:
        yield
    except _WaitAborted as aborted:
        raise error_type(f"step {aborted} has stopped waiting for its service; its rows will be read again") from None
    finally:
        _should_abort.reset(token)


def describe_waiting_steps() -> str:
    """Return what the steps of this process are waiting for, or "". Any thread may call this."""
    return "; ".join(
        f"the service that step {wait.step} calls, for up to {format_duration(deadline_s - time.monotonic())} more: "
        f"{error}"
        for wait, (error, deadline_s) in _waiting.copy().items()
    )


def is_outage(error: BaseException) -> bool:
    """Return True if `error`, or one of the causes in its traceback, says that a service is unavailable."""
    for _ in range(_CAUSES_MAX):
        if any(kind.__name__ in _OUTAGE_CLASS_NAMES for kind in type(error).__mro__):
            return True
        if isinstance(error, OSError) and error.errno in _OUTAGE_ERRNOS:
            return True
        if _get_http_status(error) in _OUTAGE_HTTP_STATUSES:
            return True

        cause = error.__cause__ if error.__suppress_context__ else error.__context__
        if cause is None:
            break
        error = cause
    return False


def _get_http_status(error: BaseException) -> object:
    """The errors of requests and httpx have a response, and those of urllib and aiohttp have the status itself."""
    response = getattr(error, "response", None)
    return getattr(response, "status_code", None) or getattr(error, "status", None)


class OutageWait:
    """Repeats the calls of the step named `step` for up to `limit_s`. One thread at a time may use it."""

    def __init__(self, step: str, limit_s: float) -> None:
        self.step = step
        self.limit_s = limit_s
        self._given_up_s: float | None = None
        """When the step last failed because of an outage that has outlasted the limit."""
        self._failed_calls = 0
        """How many calls have failed in that way since the last success."""

    @property
    def is_hopeless(self) -> bool:
        """Whether the service is down for all rows, so that looking for the faulty ones would only add timeouts."""
        return self._failed_calls > _FAILED_CALLS_MAX

    def call[T](self, attempt: Callable[[], T]) -> T:
        """Return the result of `attempt`, and repeat it during an outage. Past the limit, raise its error."""
        should_abort = _should_abort.get()
        if should_abort is None:
            return attempt()

        started_s = time.monotonic()
        if self._given_up_s is not None and not self._failed_calls and started_s >= self._given_up_s + _RECOVERY_S:
            self._given_up_s = None

        deadline_s = started_s + self.limit_s
        backoff = Backoff(_RETRY_FIRST_S, _RETRY_MAX_S)
        earlier_function_s = function_time.seconds
        try:
            while True:
                try:
                    result = attempt()
                except Exception as error:
                    if not is_outage(error):
                        self._failed_calls = 0
                        raise
                    function_time.seconds = earlier_function_s  # A timeout says nothing about the cost of the rows.
                    if self._should_give_up(deadline_s):
                        raise
                    self._report_waiting(error, deadline_s)
                else:
                    self._record_success()
                    return result
                self._sleep_until(min(time.monotonic() + backoff.next_s(), deadline_s), should_abort)
        finally:
            _waiting.pop(self, None)

    def _should_give_up(self, deadline_s: float) -> bool:
        """Record a call that has met an outage, and return True if it is not to be repeated."""
        now_s = time.monotonic()
        if self._given_up_s is None:
            if now_s < deadline_s:
                return False
            _log.warning(
                "step %s has waited for %s; its rows become dead letters until its service is back",
                self.step,
                format_duration(self.limit_s),
            )
        self._given_up_s = now_s
        self._failed_calls += 1
        return True

    def _report_waiting(self, error: Exception, deadline_s: float) -> None:
        line = " ".join(f"{type(error).__name__}: {error}".split())
        text = (
            redact_url(_URL_QUERY.sub("?***", line))[:_ERROR_CHARACTERS_MAX].encode(errors="backslashreplace").decode()
        )
        if self not in _waiting:
            _log.warning("step %s waits for up to %s: %s", self.step, format_duration(self.limit_s), text)
        _waiting[self] = text, deadline_s

    def _record_success(self) -> None:
        if self in _waiting:
            _log.info("step %s continues", self.step)
        self._failed_calls = 0

    def _sleep_until(self, until_s: float, should_abort: Callable[[], bool]) -> None:
        while not should_abort():
            remaining_s = until_s - time.monotonic()
            if remaining_s <= 0:
                return
            time.sleep(min(remaining_s, _ABORT_POLL_INTERVAL_S))
        raise _WaitAborted(self.step)
