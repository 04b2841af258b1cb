"""The lines that `@logs` returns."""

import json
import logging
from typing import Any

from edge_agent.calls.diagnostics import LINES_MAX, OUTPUT_LINES_MAX, DiagnosticsHandler
from edge_agent.functions.supervision.failure_log import TRACEBACK_BYTES_MAX, TRACEBACK_LINES_MAX
from edge_agent.functions.tracebacks import TRACEBACKS_MAX
from edge_agent.settings import AgentSettings
from edgewater.protocol.call_messages import TRACEBACKS_QUERY, Call, enforce_reply_limits


def create_handler() -> DiagnosticsHandler:
    return DiagnosticsHandler(AgentSettings(), dict)


def warn(handler: DiagnosticsHandler, text: str, traceback: str | None = None) -> None:
    handler.handle(logging.makeLogRecord({"levelname": "WARNING", "msg": text, "exc_text": traceback}))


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


def test_traceback_outlasts_the_repetitions_of_its_error_and_is_redacted() -> None:
    handler = create_handler()
    warn(handler, "function meter: first", "Traceback\nOSError: mqtt://me:hunter2@plc")
    assert len(fetch(handler)) == 3
    for _ in range(LINES_MAX):
        warn(handler, "again")

    lines = fetch(handler)
    texts = [line["text"] for line in lines]
    assert texts[:2] + texts[3:] == ["WARNING function meter: first", "    Traceback", *["WARNING again"] * LINES_MAX]
    assert texts[2].startswith("    OSError: mqtt://")
    assert "hunter2" not in texts[2]
    assert fetch(handler, lines[-1]["id"]) == []
    assert fetch(handler, TRACEBACKS_QUERY) == [
        {"at": lines[0]["at"], "text": "function meter: first", "traceback": f"Traceback\n{texts[2].strip()}"}
    ]


def test_id_from_before_a_restart_returns_all_lines() -> None:
    before, after = create_handler(), create_handler()
    warn(before, "old")
    warn(after, "new")
    assert [line["text"] for line in fetch(after, fetch(before)[-1]["id"])] == ["WARNING new"]


def test_binary_output_leaves_the_reply_within_its_limit() -> None:
    handler = create_handler()
    traceback = "\n".join(["x" * (TRACEBACK_BYTES_MAX // TRACEBACK_LINES_MAX)] * TRACEBACK_LINES_MAX)
    for _ in range(TRACEBACKS_MAX + 1):
        warn(handler, "x" * 500, traceback)
    for _ in range(LINES_MAX):
        warn(handler, "x" * 500)
    handler.add_output("boiler", ["\0" * 8000] * OUTPUT_LINES_MAX)
    assert len(fetch(handler)) == LINES_MAX + OUTPUT_LINES_MAX + TRACEBACKS_MAX * (1 + TRACEBACK_LINES_MAX)
