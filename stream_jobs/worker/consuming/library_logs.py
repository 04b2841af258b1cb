"""Shorten and rate-limit the errors that Faust, aiokafka and other libraries log while the message log restarts."""

import logging
import time

_LIBRARIES = ("aiokafka", "asyncio", "faust", "kafka", "mode", "stream_jobs.worker.consuming.faust_source")
LIBRARY_INTERVAL_S = 10.0


def quiet_library_loggers() -> None:
    """Let the libraries log only errors, and add a OneLineLogFilter to each handler of the root logger."""
    for handler in logging.getLogger().handlers:
        handler.addFilter(OneLineLogFilter())
    for name in _LIBRARIES:
        logger = logging.getLogger(name)
        logger.setLevel(max(logger.level, logging.ERROR))


class OneLineLogFilter(logging.Filter):
    """Reduces a library's log record to one line, and passes one record per logger in each LIBRARY_INTERVAL_S.

    The libraries log tracebacks, tables and every retry when the message log restarts, which is an expected event.
    """

    def __init__(self) -> None:
        super().__init__()
        self._quiet_until_s: dict[str, float] = {}

    def filter(self, record: logging.LogRecord) -> bool:
        if record.name.startswith(_LIBRARIES):
            now_s = time.monotonic()
            if now_s < self._quiet_until_s.get(record.name, 0.0):
                return False
            self._quiet_until_s[record.name] = now_s + LIBRARY_INTERVAL_S
            text = " ".join(record.getMessage().split())
            if record.exc_info and record.exc_info[1] is not None:
                text += f" ({type(record.exc_info[1]).__name__}: {record.exc_info[1]})"
            record.msg = text[:500]
            record.args = None
            record.exc_info = None
            record.exc_text = None
        return True
