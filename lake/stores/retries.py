"""Retry operations while an object store is unavailable.

pyarrow, which reads the data files, has no deadline for its own retries, and its process has no heartbeat meanwhile. So
it makes only a few attempts, inside each of ours.

Limits: pyarrow reports the cause of a failure only as text.
"""

import itertools
import re
import time
from collections.abc import Callable, Iterator

import pyarrow as pa

from edgewater.errors import RejectError, RetryError
from edgewater.status.health import process_health
from edgewater.system.backoff import Backoff
from lake.stores.object_store_url import BACKOFF_FIRST_S, BACKOFF_MAX_S, RETRY_S

_OUTAGE = re.compile(
    r"AWS Error (?:NETWORK_CONNECTION|INTERNAL_FAILURE|SERVICE_UNAVAILABLE|SLOW_DOWN|THROTTLING|REQUEST_TIMEOUT"
    r"|UNKNOWN \(HTTP status (?:408|429|5\d\d)\)) during \w+ operation[ -~]{0,200}"
)


def pace_attempts(retry_s: float | None = None) -> Iterator[int]:
    """Yield 1, 2, ... for `retry_s` (by default `RETRY_S`), with a heartbeat and a growing delay after each."""
    deadline_s = time.monotonic() + (retry_s or RETRY_S)
    backoff = Backoff(BACKOFF_FIRST_S, BACKOFF_MAX_S, jitter=0.5)
    for attempt in itertools.count(1):
        yield attempt
        process_health.note_outage()
        delay_s = backoff.next_s()
        if time.monotonic() + delay_s > deadline_s:
            return
        time.sleep(delay_s)


def to_outage_error(reason: str) -> RetryError | None:
    """Return a RetryError if pyarrow's `reason` says that the store is unavailable, and else None."""
    match = _OUTAGE.search(reason)
    return match and RetryError(f"the object store is unavailable, so a data file cannot be read: {match[0]}")


def retry_read[T](read: Callable[[], T]) -> T:
    """Return the result of `read`, which uses pyarrow. Raise RetryError if the store is unavailable for `RETRY_S`."""
    outage = None
    for _ in pace_attempts():
        try:
            return read()
        except OSError as error:
            outage = to_outage_error(str(error))
            if outage is None:
                raise
    assert outage is not None, "there is at least one attempt"
    raise outage


def read_parquet[T](location: str, read: Callable[[], T]) -> T:
    """Like `retry_read()`, but raise RejectError with the way out if the file at `location` is missing or damaged."""
    try:
        return retry_read(read)
    except FileNotFoundError:
        raise RejectError(
            f"the file {location} is not there any more; take a newer snapshot, or see `edgewater lake doctor`"
        ) from None
    except (OSError, pa.ArrowInvalid, UnicodeDecodeError) as error:
        # pyarrow reports damage as an OSError without a number, as it does the refusals of a store.
        if isinstance(error, OSError) and (error.errno or "AWS Error" in str(error)):
            raise
        raise RejectError(f"the file {location} is damaged: {error}; run `edgewater lake repair`") from error
