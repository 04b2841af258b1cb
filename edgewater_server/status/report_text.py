"""Format the status report as aligned tables, with problems first and optionally in colour.

Control characters are escaped in all external text, such as device names, problems and alerts.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from edgewater.text.tables import aligned, cut, escaped, width_of
from edgewater.text.units import age, size

__all__ = ["View"]

DEVICES_SHOWN = 20
FUNCTIONS_SHOWN = 20
ALARMS_SHOWN = 10
CELL_CHARACTERS_MAX = 40
_RED, _YELLOW, _BOLD, _PLAIN = "31", "33", "1", ""
_WELL = ("running", "starting", "")


def _count(value: float | None) -> str:
    return "-" if value is None else f"{value:,.0f}"


def _clock(at_s: float, now_s: float) -> str:
    local = time.localtime(at_s)
    return time.strftime("%H:%M:%S" if abs(now_s - at_s) < 20 * 3600 else "%m-%d %H:%M:%S", local)


@dataclass(frozen=True, slots=True)
class Cell:
    """The text of a table cell and its ANSI colour code."""

    text: str
    colour: str = _PLAIN


@dataclass
class View:
    """Renders a status report. `width` is the terminal's width, or None for no limit."""

    document: Mapping[str, Any]
    colour: bool = False
    width: int | None = None
    _lines: list[str] = field(default_factory=list)

    def render(self) -> str:
        """Return the text, without a trailing newline."""
        self._lines = []
        self._head()
        if any(process["alive"] for process in self.document["processes"]):
            self._processes()
            self._flow()
            self._lake()
            self._functions()
            self._devices()
            self._alarms()
        else:
            self._lake()
        return "\n".join(self._lines)

    def _painted(self, text: str, colour: str) -> str:
        return f"\x1b[{colour}m{text}\x1b[0m" if self.colour and colour else text

    def _head(self) -> None:
        document = self.document
        stack = document["stack"]
        summary = [escaped(document["directory"])]
        endpoints = []
        if stack is not None and stack["state"] != "stopped":
            summary.append(escaped(stack["state"]))
            if stack["since"] is not None:
                summary[-1] += f" for {age(document['at'] - stack['since'])}"
            endpoints = [stack["mqtt_url"], *stack["http_urls"]]
            endpoints += [f"log {stack['bootstrap_servers']}"] if stack["bootstrap_servers"] else []
        warnings = [warning["text"] for warning in document["warnings"]]
        if document["ok"]:
            summary.append(f"{len(warnings)} warning{'s' * (len(warnings) != 1)}" if warnings else "all is well")
        self._lines.append("   ".join(summary))
        if any(endpoints):
            self._lines.append("   ".join(escaped(endpoint) for endpoint in endpoints if endpoint))
        self._lines += [self._painted(f"problem: {escaped(text)}", _RED) for text in document["problems"]]
        self._lines += [self._painted(f"warning: {escaped(text)}", _YELLOW) for text in warnings]

    def _table(self, titles: Sequence[str], rows: Sequence[Sequence[str | Cell]], right: str) -> None:
        """Add a table. `right` has one letter for each column's alignment: `l` or `r`."""
        cells = [[Cell(title, _BOLD) for title in titles]]
        cells += [[value if isinstance(value, Cell) else Cell(value) for value in row] for row in rows]
        texts = [[cut(cell.text, CELL_CHARACTERS_MAX) for cell in row[:-1]] + [row[-1].text] for row in cells]
        if self.width is not None:
            other_columns_width = sum(max(map(width_of, column)) + 2 for column in list(zip(*texts, strict=True))[:-1])
            for row in texts:
                row[-1] = cut(row[-1], max(self.width - other_columns_width, 8))
        painted = [
            [self._painted(text, cell.colour) if text else "" for text, cell in zip(*both, strict=True)]
            for both in zip(texts, cells, strict=True)
        ]
        self._lines += ["", *aligned(painted, [letter == "r" for letter in right])]

    def _processes(self) -> None:
        rows: list[list[str | Cell]] = []
        for process in self.document["processes"]:
            since = process["since"]
            rows.append(
                [
                    escaped(process["name"]),
                    Cell(escaped(process["state"]), _PLAIN if process["state"] in _WELL else _RED),
                    _pid(process["pid"]),
                    age(self.document["at"] - since) if since is not None and process["alive"] else "-",
                    _count(process["restarts"]),
                    size(process["memory_bytes"]),
                    Cell(escaped(process["detail"]), _YELLOW),
                ]
            )
        if rows:
            self._table(["PROCESS", "STATE", "PID", "SINCE", "RESTARTS", "MEMORY", ""], rows, "llrrrrl")

    def _flow(self) -> None:
        document = self.document
        if document["bridges"]:
            rows = [
                [
                    escaped(service["name"]),
                    _rate(service["rows_per_s"]),
                    _count(service["rows"]),
                    size(service["in_flight_bytes"]),
                    _count(service["duplicates"]),
                    _count(service["dead_letters"]),
                ]
                for service in document["bridges"]
            ]
            self._table(["INTO THE LOG", "ROWS/S", "ROWS", "UNDER WAY", "DUPLICATES", "DEAD LETTERS"], rows, "lrrrrr")
        if document["workers"]:
            rows = [
                [
                    escaped(service["name"]),
                    _rate(service["rows_per_s"]),
                    _count(service["rows"]),
                    _lag(service),
                    _freshness(service),
                    _count(service["dead_letters"]),
                ]
                for service in document["workers"]
            ]
            self._table(
                ["INTO THE LAKE", "ROWS/S", "ROWS", "LAG", "FRESHNESS P50/P99", "DEAD LETTERS"],
                rows,
                "lrrrrr",
            )

    def _lake(self) -> None:
        lake = self.document["lake"]
        if not lake:
            return
        self._lines.append("")
        if lake.get("error"):
            self._lines.append(self._painted(f"lake: {escaped(lake['error'])}", _YELLOW))
        elif not lake.get("transaction"):
            self._lines.append("lake: no transaction yet")
        else:
            at = lake.get("transaction_at")
            ago = "" if at is None else f", {age(self.document['at'] - at)} ago"
            count = lake.get("dead_letters") or 0
            self._lines.append(
                f"lake: transaction {lake['transaction']:,}{ago}; {count:,} dead letter{'s' * (count != 1)}"
            )

    def _functions(self) -> None:
        functions = self.document["functions"]
        rows: list[list[str | Cell]] = [
            [
                escaped(function["name"]),
                Cell(escaped(function["state"]), _PLAIN if function["state"] in _WELL else _RED),
                _count(function["calls"]),
                Cell(_count(function["failed"]), _YELLOW if function["failed"] else _PLAIN),
                _count(function["rows"]),
                Cell(escaped(function["last_error"]), _YELLOW)
                if function["last_error"]
                else escaped(function["url"] or function["trigger"]),
            ]
            for function in functions[:FUNCTIONS_SHOWN]
        ]
        if rows:
            self._table(["FUNCTION", "STATE", "CALLS", "FAILED", "ROWS", ""], rows, "llrrrl")
        if len(functions) > len(rows):
            self._lines.append(f"({len(rows)} of {len(functions)} functions; --json lists all)")

    def _devices(self) -> None:
        devices = self.document["devices"]
        entries = devices["devices"]
        if not entries:
            return
        rows: list[list[str | Cell]] = []
        for device in entries[:DEVICES_SHOWN]:
            seen = device["seen_at"]
            backlog = device["backlog_batches"]
            rows.append(
                [
                    escaped(device["device"]),
                    "not yet" if seen is None else f"{age(self.document['at'] - seen)} ago",
                    _count(device["rows"]),
                    "-" if backlog is None else f"{backlog:,} / {size(device['backlog_bytes'])}" if backlog else "none",
                    Cell(_count(device["rows_dropped"]), _RED if device["rows_dropped"] else _PLAIN),
                    Cell("silent" if device["silent"] else escaped(device["problem"]), _YELLOW),
                ]
            )
        titles = ["DEVICE", "SEEN", "ROWS", "BACKLOG (BATCHES)", "DROPPED", "" if _quiet(rows) else "PROBLEM"]
        self._table(titles, rows, "lrrrrl")
        if devices["known"] > len(rows):
            self._lines.append(
                f"({len(rows)} of {devices['known']:,} devices; {devices['with_backlog']:,} have a backlog, "
                f"{devices['with_problem']:,} a problem; edgewater devices lists all)"
            )

    def _alarms(self) -> None:
        alerts = self.document["alarms"][-ALARMS_SHOWN:]
        if alerts:
            self._lines.append("")
            self._lines.append(self._painted("ALARMS", _BOLD))
        for alert in alerts:
            # An alert without a time describes a condition that still holds.
            at = "now" if alert["at"] is None else _clock(alert["at"], self.document["at"])
            text = f"{at:<8}  {escaped(alert['part'])}: {escaped(alert['text'])}"
            self._lines.append(self._painted(text, _RED))


def _quiet(rows: Sequence[Sequence[str | Cell]]) -> bool:
    return all(isinstance(row[-1], Cell) and not row[-1].text for row in rows)


def _pid(pid: int | None) -> str:
    return str(pid) if pid else "-"


def _rate(per_s: float | None) -> str:
    return "-" if per_s is None else f"{per_s:,.1f}" if per_s < 10 else f"{per_s:,.0f}"


def _lag(worker: Mapping[str, Any]) -> str:
    lag = worker["lag_records"]
    return "-" if lag is None else "none" if lag == 0 else f"{lag:,} record{'s' * (lag != 1)}"


def _freshness(worker: Mapping[str, Any]) -> str:
    if worker["freshness_p50_s"] is None:
        return "-"
    return f"{age(worker['freshness_p50_s'])} / {age(worker['freshness_p99_s'])}"
