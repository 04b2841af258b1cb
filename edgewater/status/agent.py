"""The status of an agent. It stays on the device; the server gets only the agent's health reports."""

from __future__ import annotations

import zlib
from collections.abc import Iterator, Sequence
from typing import Any, NotRequired, TypedDict

from edgewater.text.plurals import count_of

from .base import Count, Status
from .conditions import Condition


class FunctionEntry(TypedDict):
    """A function. `version` is empty until it has loaded. Only an HTTP function has `url` and the keys after it."""

    name: str
    state: str
    version: str
    trigger: str
    calls: Count
    failed: Count
    rows: Count
    last_error: str
    stuck_call: NotRequired[str]
    stream: NotRequired[str]
    pid: NotRequired[Count]
    starts: NotRequired[Count]
    calls_with_rows: NotRequired[Count]
    missed: NotRequired[Count]
    values_left_out: NotRequired[Count]
    waiting: NotRequired[Count]
    url: NotRequired[str]
    requests: NotRequired[Count]
    errors_4xx: NotRequired[Count]
    errors_5xx: NotRequired[Count]


class DeploymentEntry(TypedDict):
    name: str
    revision: int
    state: str
    current_revision: int
    version: str
    reason: str


class DeploymentsEntry(TypedDict):
    problem: str
    state_id: NotRequired[str]
    controller_answered: NotRequired[bool]
    deployments: list[DeploymentEntry]


class AgentStatus(Status):
    """Counters start with the process, except for the spool's contents. `connected` is the broker's URL, or "".

    `fallbacks` are the problems of the agent's disk, spool, certificate and deployments' state, worst first.
    """

    kind = "agent"

    device: str = ""
    batches_accepted: Count = 0
    rows_accepted: Count = 0
    batches_sent: Count = 0
    rows_sent: Count = 0
    bytes_sent: Count = 0
    messages_resent: Count = 0
    batches_durable: Count = 0
    rows_durable: Count = 0
    batches_dropped: Count = 0
    rows_dropped: Count = 0
    batches_damaged: Count = 0
    rows_damaged: Count = 0
    rows_held: Count = 0
    """Rows that wait in the recent file to be merged into a batch. They are not in `rows_accepted` yet."""
    spool_batches: Count = 0
    spool_bytes: Count = 0
    spool_bytes_max: int = 0
    unacked_bytes: Count = 0
    clock: str = "set"
    connected: str = ""
    bridge_answered: bool | None = None
    connections: Count = 0
    reconnects: Count = 0
    hellos: Count = 0
    last_error: str = ""
    fallbacks: Sequence[str] = ()
    function_rows_lost: Count = 0
    function_messages_lost: Count = 0
    functions: Sequence[FunctionEntry] = ()
    identity: dict[str, Any] | None = None
    deployments: DeploymentsEntry | None = None

    def describe_blocker(self) -> str:
        if not self.connected:
            return f"not connected: {self.last_error or 'no broker yet'}"
        if self.bridge_answered is False:
            return f"no bridge answers at {self.connected}"
        return super().describe_blocker()

    def find_problems(self, part: str) -> Iterator[Condition]:
        yield from super().find_problems(part)

        for text in self.fallbacks:
            if text not in self.alarms:  # A certificate's problem is listed as an alert.
                checksum = zlib.crc32(text.encode(errors="replace"))
                yield Condition(part, part, f"reports that {text}", cause=f"fallback-{checksum:08x}", at_once=True)

        for function in self.functions:
            if not function["last_error"]:
                continue

            failures = f"{function['failed']:,} of {count_of(function['calls'], 'call')} failed"
            yield Condition(
                part,
                f"function {function['name']}",
                f"fails: {function['last_error']}",
                cause="fails",
                kind="function",
                name=function["name"],
                count=failures if function["failed"] else "",
                version=function["version"],
                at_once=True,
                device=self.device,
            )
