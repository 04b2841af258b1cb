"""Write a person's request for the alarm service, and wait for its verdict. The caller checks the person's rights."""

import re
import time
from datetime import datetime, timedelta

from edgewater.errors import RejectError, quote_value
from edgewater.system.clock import read_utc
from lake.commits import Commits
from lake.stores.object_store_url import is_url
from lake.user_transactions.commit import publish_all

from .tables import AUTO, CONTROL_REQUESTS, ControlRequest, build_request_rows, format_value, load_request
from .views import ControlView

VERDICT_TIMEOUT_S = 20.0
"""The service refuses a request that is older than 15 s, so one that has no verdict after this time starts nothing."""

_ID = re.compile(r"[A-Za-z0-9_-]{1,64}")
_SHOWN_DISTANCE_MAX = timedelta(days=30)
"""Retention goes by `shown_at`, so a wild one would take a request out of the log, or keep it there."""
_POLL_S = 0.05
_BILLED_POLL_S = 0.5


def check_value(view: ControlView, value: object) -> str:
    """Return `value` as the text of a request. Raise RejectError unless the control can have it."""
    if value == AUTO:
        return AUTO
    if view.range is None:
        if value in ("on", "off"):
            return str(value)
        raise RejectError(f"{view.control} is a switch, so give on, off or auto instead of {quote_value(value)}")

    low, high = view.range
    try:
        number = float(value) if isinstance(value, str | int | float) and not isinstance(value, bool) else None
    except ValueError, OverflowError:
        number = None
    if number is None or not low <= number <= high:
        raise RejectError(
            f"{view.control} takes a number from {format_value(low)} to {format_value(high)} or auto, "
            f"not {quote_value(value)}"
        )
    return format_value(number)


def submit_request(
    lake: Commits, view: ControlView, value: object, *, user: str, request_id: str, revision: int, shown_at: datetime
) -> ControlRequest:
    """Store a request for the target of `view`, and return it. A retry with the same id returns the first one.

    Raises:
        RejectError: The value, the id, the revision or the time is invalid, or another request has the id.
        RetryError: The lake is unavailable. The request may have been stored.
    """
    now = read_utc(lake.clock)
    text = check_value(view, value)
    if not _ID.fullmatch(request_id):
        raise RejectError("the id of a request must have 1 to 64 letters, digits, hyphens or underscores")
    if not 0 <= revision < 2**63 or abs(now - shown_at) > _SHOWN_DISTANCE_MAX:
        raise RejectError("the page is out of date; load it again")

    if earlier := load_request(lake.snapshot(held=False, merged=False), request_id):
        if (earlier.control, earlier.device, earlier.value, earlier.user) != (view.control, view.device, text, user):
            raise RejectError(f"another request already has the id {request_id}; give each request its own")
        return earlier

    request = ControlRequest(
        id=request_id,
        control=view.control,
        device=view.device,
        value=text,
        user=user,
        revision=revision,
        shown_at=shown_at,
        made_at=now,
    )
    lake.write({CONTROL_REQUESTS: build_request_rows([request])})
    publish_all(lake)  # If another process leads, `write` returns before the request is visible.
    return request


def wait_for_verdict(lake: Commits, request: ControlRequest, timeout_s: float = VERDICT_TIMEOUT_S) -> ControlRequest:
    """Return `request` with the service's verdict, or without one if there is none within `timeout_s`."""
    deadline_s = time.monotonic() + timeout_s
    transaction = None
    while request.verdict is None:
        lake.catch_up()
        snapshot = lake.snapshot(held=False, merged=False)
        if snapshot.transaction != transaction:
            transaction = snapshot.transaction
            request = load_request(snapshot, request.id) or request
        if request.verdict is not None or time.monotonic() >= deadline_s:
            break
        time.sleep(_BILLED_POLL_S if is_url(lake.location) else _POLL_S)
    return request
