"""The command `edgewater lake status`, which shows up to when each device's data is complete, and lists its gaps.

Limits: the table shows GAPS_SHOWN_MAX gaps, and `--json` includes more.
"""

import argparse
import sys
import time
from dataclasses import fields
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

from edgewater.protocol.names import get_gateway
from edgewater.text.escaping import escape_text
from edgewater.text.suggestions import find_closest_name
from edgewater.text.units import format_duration
from lake.cli.shared_options import add_command, open_selected_commits, print_json, print_table

if TYPE_CHECKING:
    from lake.devices.completeness import DeviceStatus, LakeStatus

GAPS_SHOWN_MAX = 20

_DESCRIPTION = """\
COMPLETE UNTIL is the time, by the device's clock, of its newest reading in the lake. A device's batches are
written in order, so every earlier row of the same producer session (epoch) is accounted for: as a row, as a dead
letter (`edgewater dead-letters list`), or as one of the gaps listed here. A gap will never be filled: its rows were
dropped by a full spool, damaged on the device's disk, or lost. The lake does not know the backlog on the device;
`edgewater status` shows it. The batch count covers written batches and gaps, in the epochs that the lake still
tracks."""


def add_status_command(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    examples = (
        "  edgewater lake status\n  edgewater lake status --device pi4\n  edgewater lake status --json | jq .devices\n"
    )
    parser = add_command(
        commands,
        "status",
        _run_status,
        "show up to when each device's data is complete, and what is missing",
        examples,
        _DESCRIPTION,
    )
    parser.add_argument("--device", metavar="NAME", help="only this device")
    parser.add_argument("--json", action="store_true", help="print one JSON object, including epochs and gaps")


def _run_status(arguments: argparse.Namespace) -> None:
    from lake.damage.reports import build_damage_notices, read_reports
    from lake.devices.completeness import read_lake_status

    lake = open_selected_commits(arguments)
    for notice in build_damage_notices(read_reports(lake.storage, {})):
        print(f"warning: {escape_text(notice['text'])}", file=sys.stderr)

    status = read_lake_status(lake)
    devices = status.devices
    gaps = status.gaps
    if arguments.device is not None:
        devices = [_find_device(status, arguments.device)]
        gaps = [gap for gap in gaps if gap["device"] in ("", get_gateway(arguments.device) or arguments.device)]
    if arguments.json:
        print_json([_status_to_json(status, devices, gaps)])
        return
    rows = [
        {
            "device": device.device,
            "complete until": _format_time(device.complete_until),
            "received": _format_received_age(device, time.time()),
            "batches": device.batches,
            "missing": _format_missing_rows(device) or ("unknown" if status.has_unknown_gaps else "none"),
            "dead letters": device.dead_letters,
        }
        for device in devices
    ]
    print_table(rows, "no device has data in the lake yet", whole=("device", "complete until", "received"))
    if gaps:
        print("\ngaps, newest first:")
        print_table(
            [_format_gap_row(gap) for gap in gaps[:GAPS_SHOWN_MAX]], "", whole=("device", "reason", "rows", "received")
        )
        if arguments.device is None and status.gaps_total > GAPS_SHOWN_MAX:
            print(f"({GAPS_SHOWN_MAX} of {status.gaps_total:,} gaps; the table skipped has all)")
    if status.has_unknown_gaps:
        print("the lake was restored or its log changed, so more rows may be missing than are listed for each device")
    print(_format_transaction_summary(status))


def _find_device(status: LakeStatus, name: str) -> DeviceStatus:
    from edgewater.errors import RejectError, quote_value

    match = next((device for device in status.devices if device.device == name), None)
    if match is None:
        names = [device.device for device in status.devices]
        closest = find_closest_name(name, names)
        hint = f"did you mean {closest}?" if closest else f"it knows {', '.join(names[:20]) or 'no device yet'}"
        raise RejectError(f"this lake has no data from device {quote_value(name)}; {hint}")
    return match


def _format_received_age(device: DeviceStatus, now: float) -> str:
    if device.received_at is not None:
        return f"{format_duration(now - device.received_at.timestamp())} ago"
    if device.received_before is not None:
        return f"over {format_duration(now - device.received_before.timestamp())} ago"
    return ""


def _format_missing_rows(device: DeviceStatus) -> str:
    return ", ".join(f"{rows:,} {reason}" if rows else reason for reason, rows in device.missing_rows.items())


def _format_time(timestamp: datetime | None) -> str:
    if timestamp is None:
        return ""
    return f"{timestamp.astimezone(UTC):%Y-%m-%d %H:%M:%S}Z"


def _format_gap_row(gap: dict[str, Any]) -> dict[str, Any]:
    first, last = gap["seq_first"], gap["seq_last"]
    if first is None:
        first = last = "unknown"
    return {
        "device": gap["device"] or "(any)",
        "reason": gap["reason"],
        "rows": "unknown" if gap["rows"] is None else f"{gap['rows']:,}",
        "stream": gap["stream"] or "unknown",
        "batches": str(first) if first == last else f"{first} to {last}",
        "received": _format_time(gap["received_at"]),
        "epoch": gap["epoch"],
    }


def _format_transaction_summary(status: LakeStatus) -> str:
    if not status.transaction or status.transaction_at_us is None:
        return "no transaction yet"
    age = format_duration(time.time() - status.transaction_at_us / 1e6)
    visibility = (
        f"{status.waiting} committed but not visible yet (visible: up to {status.published}); is a worker running?"
        if status.waiting
        else "all of them visible"
    )
    return f"last transaction {status.transaction}, {age} ago; {visibility}"


def _device_to_json(device: DeviceStatus) -> dict[str, Any]:
    epochs = [
        {
            "epoch": session.epoch,
            "created_s": session.created_s,
            "watermark": session.acknowledged,
            "closed": session.closed,
        }
        for session in device.epochs
    ]
    return {**{field.name: getattr(device, field.name) for field in fields(device)}, "epochs": epochs}


def _status_to_json(status: LakeStatus, devices: list[DeviceStatus], gaps: list[dict[str, Any]]) -> dict[str, Any]:
    return {
        "lake": status.location,
        "transaction": status.transaction,
        "transaction_at": None if status.transaction_at_us is None else status.transaction_at_us / 1e6,
        "transaction_age_s": None if status.transaction_at_us is None else time.time() - status.transaction_at_us / 1e6,
        "published": status.published,
        "waiting": status.waiting,
        "devices": [_device_to_json(device) for device in devices],
        "gaps": gaps,
        "gaps_total": status.gaps_total,
        "has_unknown_gaps": status.has_unknown_gaps,
    }
