"""Format the status report as aligned tables: problems first, then what the user has, and then the processes.

Control characters are escaped in all external text, such as device names, problems and alerts.
"""

import time
from collections.abc import Sequence
from dataclasses import dataclass, field

from edgewater.text.plurals import count_of
from edgewater.text.tables import align_columns, display_width, escape_text, truncate_to_width
from edgewater.text.units import format_duration, format_size

from .job_summary import WORKING, list_jobs
from .report_types import StatusReport, WorkerStats

DEVICE_ROWS_MAX = 20
FUNCTION_ROWS_MAX = 20
JOB_ROWS_MAX = 20
ALERT_ROWS_MAX = 10
CELL_CHARACTERS_MAX = 40
_RED = "31"
_YELLOW = "33"
_BOLD = "1"
_PLAIN = ""
_HEALTHY_STATES = ("running", "standby", "starting", "")


def _format_count(value: float | None) -> str:
    return "-" if value is None else f"{value:,.0f}"


def _format_time(at_s: float, now_s: float) -> str:
    local = time.localtime(at_s)
    return time.strftime("%H:%M:%S" if abs(now_s - at_s) < 20 * 3600 else "%m-%d %H:%M:%S", local)


@dataclass(frozen=True, slots=True)
class TableCell:
    """The text of a table cell and its ANSI colour code."""

    text: str
    colour: str = _PLAIN


@dataclass
class StatusRenderer:
    """Renders a status report. `width` is the terminal's width, or None for no limit."""

    document: StatusReport
    colour: bool = False
    width: int | None = None
    _lines: list[str] = field(default_factory=list)

    def render(self) -> str:
        """Return the text, without a trailing newline."""
        self._lines = []
        self._add_summary()
        if any(process["alive"] for process in self.document["processes"]):
            self._add_hosts()
            self._add_devices()
            self._add_functions()
            self._add_jobs()
            self._add_exports()
            self._add_alarm_counts()
            self._add_mapping_roles()
            self._add_kafka_sources()
            self._add_http()
            self._add_processes()
            self._add_throughput()
            self._add_lake()
            self._add_alerts()
        else:
            self._add_lake()
        return "\n".join(self._lines)

    def _colourize(self, text: str, colour: str) -> str:
        return f"\x1b[{colour}m{text}\x1b[0m" if self.colour and colour else text

    def _add_summary(self) -> None:
        document = self.document
        stack = document["stack"]
        summary = [escape_text(document["directory"])]
        endpoints = []
        if stack is not None and stack["state"] != "stopped":
            summary.append(escape_text(stack["state"]))
            if stack["since"] is not None:
                summary[-1] += f" for {format_duration(document['at'] - stack['since'])}"
            endpoints = [stack["mqtt_url"], *stack["http_urls"]]
            endpoints += [f"log {stack['bootstrap_servers']}"] if stack["bootstrap_servers"] else []
        warnings = [warning["text"] for warning in document["warnings"]]
        if document["alarms_open"]:
            summary.append(count_of(document["alarms_open"], "open alarm"))
        if document["ok"] and warnings:
            summary.append(count_of(len(warnings), "warning"))
        elif document["ok"] and not document["alarms_open"]:
            summary.append("all is well")
        self._lines.append("   ".join(summary))
        if any(endpoints):
            self._lines.append("   ".join(escape_text(endpoint) for endpoint in endpoints if endpoint))
        self._lines += [self._colourize(f"problem: {escape_text(text)}", _RED) for text in document["problems"]]
        self._lines += [self._colourize(f"warning: {escape_text(text)}", _YELLOW) for text in warnings]
        self._add_open_alarms()
        self._lines += [f"note: {escape_text(note['text'])}" for note in document["notes"]]

    def _add_open_alarms(self) -> None:
        alarms = self.document["open_alarms"]
        for alarm in alarms:
            line = escape_text(f"alarm {alarm['alarm']}: {alarm['text']}")
            if (remaining_s := alarm.get("muted_until", 0) - self.document["at"]) > 0:
                line += f" (muted for another {format_duration(remaining_s)})"
            self._lines.append(self._colourize(line, _RED if alarm["severity"] == "critical" else _YELLOW))
        if self.document["alarms_open"] > len(alarms):
            self._lines.append("(edgewater alarms list shows all open alarms)")

    def _add_table(self, titles: Sequence[str], rows: Sequence[Sequence[str | TableCell]], right: str) -> None:
        """Add a table. `right` has one letter for each column's alignment: `l` or `r`."""
        cells = [[TableCell(title, _BOLD) for title in titles]]
        cells += [[value if isinstance(value, TableCell) else TableCell(value) for value in row] for row in rows]
        texts = [
            [truncate_to_width(cell.text, CELL_CHARACTERS_MAX) for cell in row[:-1]] + [row[-1].text] for row in cells
        ]
        if self.width is not None:
            other_columns_width = sum(
                max(map(display_width, column)) + 2 for column in list(zip(*texts, strict=True))[:-1]
            )
            for row in texts:
                row[-1] = truncate_to_width(row[-1], max(self.width - other_columns_width, 8))
        painted = [
            [self._colourize(text, cell.colour) if text else "" for text, cell in zip(*both, strict=True)]
            for both in zip(texts, cells, strict=True)
        ]
        self._lines += ["", *align_columns(painted, [letter == "r" for letter in right])]

    def _add_hosts(self) -> None:
        rows: list[list[str | TableCell]] = []
        for host in self.document["hosts"]:
            heard_at = host["heard_at"]
            rows.append(
                [
                    escape_text(host["name"]) + (" (this host)" if host["is_own"] else ""),
                    TableCell(host["state"], _PLAIN if host["state"] in _HEALTHY_STATES else _RED),
                    escape_text(host["release"]) or "-",
                    "-" if heard_at is None else f"{format_duration(max(0, self.document['at'] - heard_at))} ago",
                    escape_text(host["broker"]),
                ]
            )
        if rows:
            self._add_table(["HOST", "STATE", "RELEASE", "HEARD", "BROKER"], rows, "lllrl")

    def _add_processes(self) -> None:
        rows: list[list[str | TableCell]] = []
        for process in self.document["processes"]:
            since = process["since"]
            rows.append(
                [
                    escape_text(process["name"]),
                    TableCell(escape_text(process["state"]), _PLAIN if process["state"] in _HEALTHY_STATES else _RED),
                    _format_pid(process["pid"]),
                    format_duration(self.document["at"] - since) if since is not None and process["alive"] else "-",
                    _format_count(process["restarts"]),
                    format_size(process["memory_bytes"]),
                    TableCell(escape_text(process["detail"]), _YELLOW),
                ]
            )
        if rows:
            self._add_table(["PROCESS", "STATE", "PID", "SINCE", "RESTARTS", "MEMORY", ""], rows, "llrrrrl")

    def _add_mapping_roles(self) -> None:
        running = {process["name"] for process in self.document["processes"] if process["state"] == "running"}
        rows = []
        for service in self.document["bridges"]:
            if service["name"] in running:
                for mapping, role in service["mapping_roles"].items():
                    rows.append([escape_text(mapping), escape_text(role), escape_text(service["name"])])
        if rows:
            self._add_table(["MAPPING", "ROLE", "SERVICE"], sorted(rows), "lll")

    def _add_kafka_sources(self) -> None:
        rows = []
        for source in (source for service in self.document["bridges"] for source in service["kafka_sources"]):
            lag = source["lag_records"]
            names = [escape_text(name) for name in (source["mapping"], source["topic"], source["state"])]
            rows.append([*names, "-" if lag is None else _format_count(lag)])
        if rows:
            self._add_table(["KAFKA MAPPING", "TOPIC", "STATE", "LAG"], rows, "lllr")

    def _add_http(self) -> None:
        rows = []
        for entry in (entry for service in self.document["bridges"] for entry in service["http"]):
            last_at_s = entry["last_accepted_at"]
            rows.append(
                [
                    escape_text(entry["mapping"]) or "(none)",
                    escape_text(entry["url"]),
                    _format_count(entry["accepted"]),
                    "-" if last_at_s is None else _format_time(last_at_s, self.document["at"]),
                    _format_count(entry["refused"]),
                    escape_text(entry["last_refusal"]),
                ]
            )
        if rows:
            self._add_table(["HTTP MAPPING", "ADDRESS", "ACCEPTED", "LAST", "REFUSED", "LAST REFUSAL"], rows, "llrrrl")

    def _add_throughput(self) -> None:
        document = self.document
        if document["bridges"]:
            rows = [
                [
                    escape_text(service["name"]),
                    _format_rate(service["rows_per_s"]),
                    _format_count(service["rows"]),
                    format_size(service["in_flight_bytes"]),
                    _format_count(service["duplicates"]),
                    _format_count(service["dead_letters"]),
                ]
                for service in document["bridges"]
            ]
            self._add_table(
                ["INTO THE LOG", "ROWS/S", "ROWS", "UNDER WAY", "DUPLICATES", "DEAD LETTERS"], rows, "lrrrrr"
            )
        if document["workers"]:
            rows = [
                [
                    escape_text(service["name"]),
                    _format_rate(service["rows_per_s"]),
                    _format_count(service["rows"]),
                    _format_lag(service["lag_records"]),
                    _format_freshness(service),
                    _format_count(service["dead_letters"]),
                ]
                for service in document["workers"]
            ]
            self._add_table(
                ["INTO THE LAKE", "ROWS/S", "ROWS", "LAG", "FRESHNESS P50/P99", "DEAD LETTERS"],
                rows,
                "lrrrrr",
            )

    def _add_lake(self) -> None:
        lake = self.document["lake"]
        if not lake:
            return
        self._lines.append("")
        if lake.get("error"):
            self._lines.append(self._colourize(f"lake: {escape_text(lake['error'])}", _YELLOW))
        elif not lake.get("transaction"):
            self._lines.append("lake: no transaction yet")
        else:
            at = lake.get("transaction_at")
            ago = "" if at is None else f", {format_duration(self.document['at'] - at)} ago"
            count = lake.get("dead_letters") or 0
            self._lines.append(f"lake: transaction {lake['transaction']:,}{ago}; {count_of(count, 'dead letter')}")

    def _add_functions(self) -> None:
        functions = self.document["functions"]
        rows: list[list[str | TableCell]] = [
            [
                escape_text(function["name"]),
                TableCell(escape_text(function["state"]), _PLAIN if function["state"] in _HEALTHY_STATES else _RED),
                _format_count(function["calls"]),
                TableCell(_format_count(function["failed"]), _YELLOW if function["failed"] else _PLAIN),
                _format_count(function["rows"]),
                TableCell(escape_text(function["last_error"]), _YELLOW)
                if function["last_error"]
                else escape_text(function["url"] or function["trigger"]),
            ]
            for function in functions[:FUNCTION_ROWS_MAX]
        ]
        if len({function["device"] for function in functions}) > 1:
            for row, function in zip(rows, functions, strict=False):
                row.insert(-1, escape_text(function["device"]))
            self._add_table(["FUNCTION", "STATE", "CALLS", "FAILED", "ROWS", "DEVICE", ""], rows, "llrrrll")
        elif rows:
            self._add_table(["FUNCTION", "STATE", "CALLS", "FAILED", "ROWS", ""], rows, "llrrrl")
        if len(functions) > len(rows):
            self._lines.append(f"({len(rows)} of {len(functions)} functions; --json lists all)")

    def _add_jobs(self) -> None:
        jobs = list_jobs(self.document)
        rows: list[list[str | TableCell]] = [
            [
                escape_text(job.name),
                TableCell(job.state, _PLAIN if job.state == WORKING else _RED),
                _format_lag(job.lag_records),
                escape_text(", ".join(job.tables)),
            ]
            for job in jobs[:JOB_ROWS_MAX]
        ]
        if rows:
            titles = ["JOB", "STATE", "LAG", "DERIVED TABLES" if any(job.tables for job in jobs) else ""]
            self._add_table(titles, rows, "llrl")
        if len(jobs) > len(rows):
            self._lines.append(f"({len(rows)} of {len(jobs)} jobs; edgewater jobs list shows all)")

    def _add_exports(self) -> None:
        rows = [
            [entry["table"], entry["receiver"], f"{entry['rows']:,}", format_duration(entry["wait_s"])]
            for entry in self.document["exports"]
        ]
        if rows:
            self._add_table(["export", "receiver", "unsent rows", "longest wait"], rows, "llrr")

    def _add_alarm_counts(self) -> None:
        if rules := self.document["alarm_rules"]:
            self._lines += ["", f"alarms: {count_of(rules, 'rule')}, {self.document['alarms_open']:,} open"]

    def _add_devices(self) -> None:
        devices = self.document["devices"]
        entries = devices["devices"]
        if not entries:
            return
        rows: list[list[str | TableCell]] = []
        for device in entries[:DEVICE_ROWS_MAX]:
            seen = device["seen_at"]
            batches = device["backlog_batches"]
            if batches is None:
                backlog = "-"
            elif batches:
                backlog = f"{batches:,} / {format_size(device['backlog_bytes'])}"
            else:
                backlog = "none"
            rows.append(
                [
                    escape_text(device["device"]),
                    "not yet" if seen is None else f"{format_duration(self.document['at'] - seen)} ago",
                    _format_count(device["rows"]),
                    backlog,
                    TableCell(_format_count(device["rows_dropped"]), _RED if device["rows_dropped"] else _PLAIN),
                    TableCell("silent" if device["silent"] else escape_text(device["problem"]), _YELLOW),
                ]
            )
        titles = [
            "DEVICE",
            "SEEN",
            "ROWS",
            "BACKLOG (BATCHES)",
            "DROPPED",
            "" if _is_last_column_empty(rows) else "PROBLEM",
        ]
        if any(device["reconnects"] for device in entries[:DEVICE_ROWS_MAX]):
            titles.insert(-1, "RECONNECTS")
            for row, device in zip(rows, entries, strict=False):
                row.insert(-1, _format_count(device["reconnects"]))
        self._add_table(titles, rows, "l" + "r" * (len(titles) - 2) + "l")
        if devices["known"] > len(rows):
            self._lines.append(
                f"({len(rows)} of {devices['known']:,} devices; {devices['with_backlog']:,} with a backlog, "
                f"{devices['silent']:,} silent, {devices['with_problem']:,} reporting a problem; "
                "edgewater devices lists all)"
            )

    def _add_alerts(self) -> None:
        alerts = self.document["alarms"][-ALERT_ROWS_MAX:]
        if alerts:
            self._lines.append("")
            self._lines.append(self._colourize("SERVICE ALERTS", _BOLD))
        for alert in alerts:
            # An alert without a time describes a condition that still holds.
            at = "now" if alert["at"] is None else _format_time(alert["at"], self.document["at"])
            text = f"{at:<8}  {escape_text(alert['part'])}: {escape_text(alert['text'])}"
            self._lines.append(self._colourize(text, _RED))


def _is_last_column_empty(rows: Sequence[Sequence[str | TableCell]]) -> bool:
    return all(isinstance(row[-1], TableCell) and not row[-1].text for row in rows)


def _format_pid(pid: int | None) -> str:
    return str(pid) if pid else "-"


def _format_rate(per_s: float | None) -> str:
    if per_s is None:
        return "-"
    return f"{per_s:,.1f}" if per_s < 10 else f"{per_s:,.0f}"


def _format_lag(lag: int | None) -> str:
    if lag is None:
        return "-"
    return "none" if lag == 0 else count_of(lag, "record")


def _format_freshness(worker: WorkerStats) -> str:
    p50_s, p99_s = worker["freshness_p50_s"], worker["freshness_p99_s"]
    if p50_s is None:
        return "-"
    return f"{format_duration(p50_s)} / {format_duration(p99_s)}"
