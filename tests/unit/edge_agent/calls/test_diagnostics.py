"""The lines that `@logs` returns."""

from __future__ import annotations

import json
import logging
from typing import Any

from edge_agent.calls.diagnostics import LINES_MAX, OUTPUT_LINES_MAX, DiagnosticsHandler
from edge_agent.settings import AgentSettings
from edgewater.protocol.call_messages import Call, enforce_reply_limits


def create_handler() -> DiagnosticsHandler:
    return DiagnosticsHandler(AgentSettings(), dict)


def warn(handler: DiagnosticsHandler, text: str) -> None:
    handler.handle(logging.makeLogRecord({"levelname": "WARNING", "msg": text}))


def fetch(handler: DiagnosticsHandler, after: str = "") -> list[dict[str, Any]]:
    return json.loads(enforce_reply_limits(handler.build_reply(Call("@logs", query=after))).body)["log"]


def test_printed_lines_are_redacted_and_in_order_with_those_of_the_agent() -> None:
    handler = create_handler()
    warn(handler, "first")
    handler.add_output("boiler", ["password=hunter2"])
    warn(handler, "last")
    assert [line["text"] for line in fetch(handler)] == ["WARNING first", "PRINT boiler: password=***", "WARNING last"]


def test_flood_of_output_neither_displaces_nor_repeats_the_lines_of_the_agent() -> None:
    handler = create_handler()
    warn(handler, "disk is full")
    handler.add_output("boiler", ["seen"])
    last_id = fetch(handler)[-1]["id"]
    handler.add_output("boiler", [str(number) for number in range(1000)])
    newest = [f"PRINT boiler: {number}" for number in range(1000 - OUTPUT_LINES_MAX, 1000)]
    assert [line["text"] for line in fetch(handler, last_id)] == newest
    assert [line["text"] for line in fetch(handler)] == ["WARNING disk is full", *newest]


def test_id_from_before_a_restart_returns_all_lines() -> None:
    before, after = create_handler(), create_handler()
    warn(before, "old")
    warn(after, "new")
    assert [line["text"] for line in fetch(after, fetch(before)[-1]["id"])] == ["WARNING new"]


def test_binary_output_leaves_the_reply_within_its_limit() -> None:
    handler = create_handler()
    for _ in range(LINES_MAX):
        warn(handler, "x" * 500)
    handler.add_output("boiler", ["\0" * 8000] * OUTPUT_LINES_MAX)
    assert len(fetch(handler)) == LINES_MAX + OUTPUT_LINES_MAX
