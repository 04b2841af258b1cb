"""Write a stack's directory for the customer oak, with or without a second customer whose data is all marked."""

import json
import re
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pyarrow as pa

from edgewater.status.brokers import MqttStatus
from edgewater.status.ingest import BridgeStatus, DevicesStatus
from edgewater.status.jobs import WorkerStatus
from edgewater.status.services import AlarmsStatus
from edgewater.status.status_file import StatusFile
from edgewater_server.alarms.tracking.table import ALARMS, SCHEMA
from edgewater_server.console.dashboards.document import decode_dashboard
from edgewater_server.console.dashboards.store import create_dashboard
from lake.commits import Commits, open_commits
from lake.devices.registry import update_registry
from lake.snapshots.catalog import CatalogEntry, encode_catalog
from lake.tables.aggregate import partials_from
from stream_jobs.engine.registration import register_job
from tests.support.data.lake_rows import START_US, readings, receive_on_time
from tests.support.data.registered_jobs import add_step, build_job

MARKS = re.compile(r"zebra|(?<![\w.])7654321", re.IGNORECASE)
START_S = START_US // 1_000_000
_START = datetime.fromtimestamp(START_S, UTC)
_MARKED_VALUE = 7654321.0
_KINDS = {"energy.kind": "counter", "mode.kind": "state"}
_OAK_REGISTRY = {
    "oak-1": {"site": "oak", "name": "Freezer", "label.kind": "pump", "level.high": "1", **_KINDS},
    "oak-2": {"site": "oak"},
}
_ZEBRA_REGISTRY = {
    "zebra-1": {
        "site": "zebra-site",
        "name": "Zebra boiler",
        "label.kind": "pump",
        "label.zebra": "zebra-label",
        "level.unit": "zebras",
        "level.high": "7654321",
        "energy.high": "1",
        "zebra_flow.kind": "counter",
        **_KINDS,
    },
    "zebra-2": {"site": "zebra-site", "expected": "retired"},
    "oak-1~zebra": {"site": "zebra-site"},
}


def write_customers(directory: Path, *, has_zebra: bool) -> dict[str, str]:
    """Return the ids of the dashboards by name. oak's unregistered child `oak-1~meter` inherits its site."""
    # Where a text of oak's own could name the other customer, it does.
    other = "zebra" if has_zebra else "nobody"

    with open_commits(directory / "lake", create=True) as lake:
        lake.write(_make_tables(has_zebra) | {ALARMS: _make_alarms(other, has_zebra)})
        update_registry(lake, _OAK_REGISTRY | (_ZEBRA_REGISTRY if has_zebra else {}), _START)
        _write_results(lake, other, has_zebra)
        stored = [
            create_dashboard(lake, decode_dashboard(json.dumps(document)), f"{other}-admin", _START)
            for document in _make_dashboards(other, has_zebra)
        ]

    _write_status(directory / "run", other, has_zebra)
    return {dashboard.name: dashboard.id for dashboard in stored}


def _make_tables(has_zebra: bool) -> dict[str, pa.Table]:
    names = ["level", "energy", "mode"]
    batches = [readings(12, device=device, names=names) for device in ("oak-1", "oak-1~meter")]
    stream = [{"device": "oak-1", "rms": 2.5, "picture": b"oak"}]
    tables = {}

    if has_zebra:
        batches.append(readings(12, device="zebra-1", names=[*names, "zebra_flow"], values=[_MARKED_VALUE] * 12))
        stream.insert(0, {"device": "zebra-1", "rms": _MARKED_VALUE, "picture": b"zebra", "zebra_rpm": 1.0})
        tables["zebra_stream"] = _make_stream(stream[:1])
        tables["ranking"] = pa.table({"device": ["oak-1"], "ts": [_START], "zebra_peers": [b"zebra"]})
        job = CatalogEntry(
            name="ranking",
            job="zebra",
            job_name="zebra",
            kind="keyed",
            reads=("readings",),
            options={"key": ["device"]},
        )
        tables["job_catalog"] = encode_catalog([job])

    rows = receive_on_time(pa.concat_tables(batches).combine_chunks())
    texts = rows.filter([name == "mode" for name in rows["name"].to_pylist()])
    texts = texts.set_column(texts.column_names.index("name"), "name", pa.array(["message"] * len(texts)))
    texts = texts.set_column(texts.column_names.index("value"), "value", texts["device"].cast(pa.string()))
    tables |= {"readings": rows, "readings_1m": partials_from(rows), "readings_text": texts}
    return tables | {"vibration": _make_stream(stream)}


def _write_results(lake: Commits, other: str, has_zebra: bool) -> None:
    """Write a job's table with two views. One of them fails with an error that quotes the other customer."""
    rows = [{"device": "oak-1", "ts": _START, "cost": 3.25, "payer": "0"}]
    rows.append({"device": f"{other}-1", "ts": _START, "cost": _MARKED_VALUE if has_zebra else None, "payer": other})
    table = f"{other}_costs"
    views = {
        f"{other}_gross": f"FROM {table} SELECT device, ts, 2 * cost AS cost",
        f"{other}_broken": f"FROM {table} SELECT device, ts, sum(payer::INT) OVER () AS cost",
    }
    lake.write({table: pa.Table.from_pylist(rows)})
    register_job(lake, add_step(build_job(f"{other}_billing", "view", **views), table))


def _make_stream(rows: list[dict[str, Any]]) -> pa.Table:
    table = pa.Table.from_pylist(rows)
    provenance = readings(len(rows), step_us=0).drop_columns(["device", "name", "value"])
    for name in provenance.column_names:
        table = table.append_column(name, provenance[name])
    return table


def _make_alarms(other: str, has_zebra: bool) -> pa.Table:
    value = _MARKED_VALUE if has_zebra else 0.0
    queried = "mode" if has_zebra else ""
    private = {"note": other, "told": other, "confirmed_by": other, "site": other}
    private |= {"muted_by": other, "unmuted_by": other, "noted_by": other}
    alarms: list[dict[str, Any]] = [
        {"kind": "limit", "device": "oak-1", "reading": "level", "text": "Freezer is too full", **private},
        {"kind": "limit", "device": "oak-1", "state": "ended", "closed_by": other, "reason": f"closed by {other}"},
        {"kind": "silence", "site": "oak", "subject": "Site oak: silent", "text": "Site oak: silent"},
        {"kind": "silence", "device": "oak-1", "reading": f"oak-1~{other}", "text": other},
        {"kind": "problem", "device": "oak-1", "reading": other, "text": other, "subject": other},
        {"kind": "asked", "device": "oak-1", "reading": queried, "text": other, "value": value},
    ]
    if has_zebra:
        foreign: list[dict[str, Any]] = [
            {"kind": "limit", "device": "zebra-1", "reading": "mode", "value": value},
            {"kind": "silence", "site": "zebra-site", "subject": "Site zebra-site: silent"},
            {"kind": "silence", "site": "pump", "subject": "Kind pump: silent"},
            {"kind": "problem"},
            {"kind": "own", "site": "oak"},
        ]
        alarms += [{"rule": "zebra rule", "text": "zebra", "severity": "critical", **alarm} for alarm in foreign]

    common = {"state": "raised", "rule": "watch", "severity": "warning", "since": _START, "changed_at": _START}
    common |= dict.fromkeys(("device", "site", "reading", "text"), "")
    return pa.Table.from_pylist([common | alarm | {"alarm": number} for number, alarm in enumerate(alarms, 1)], SCHEMA)


def _make_dashboards(other: str, has_zebra: bool) -> list[dict[str, Any]]:
    # All users get the same panels of "Plain", so only their devices keep their cached answers apart.
    plain = [{"kind": "value", "reading": "level"}, {"kind": "chart", "readings": ["level"]}, {"kind": "alarms"}]
    mixed = [
        {"kind": "gauge", "reading": "level", "devices": f"oak-1,{other}-1"},
        {"kind": "total", "reading": "energy", "devices": f"site=oak site={other}-site"},
        {"kind": "state", "reading": "mode"},
        {"kind": "alarms", "devices": f"oak-1,{other}-1"},
    ]
    results = [
        {"kind": "total", "stream": f"{other}_gross", "reading": "cost", "adds_up": True},
        {"kind": "chart", "stream": f"{other}_costs", "readings": ["cost"], "adds_up": True},
        {"kind": "chart", "stream": f"{other}_gross", "readings": ["cost"]},
        {"kind": "gauge", "stream": f"{other}_costs", "reading": "cost", "devices": f"oak-1,{other}-1"},
        {"kind": "value", "stream": f"{other}_broken", "reading": "cost"},
        {"kind": "value", "stream": f"{other}_costs", "reading": "missing"},
        {"kind": "value", "stream": f"{other}_removed", "reading": "cost"},
    ]
    documents: list[dict[str, Any]] = []
    if has_zebra:
        mixed.append({"kind": "value", "title": "Zebra's level", "reading": "level", "device": "zebra-1"})
        mixed.append({"kind": "sql", "sql": "SELECT DISTINCT device FROM readings"})
        documents.append({"name": "Zebra", "panels": plain})

    documents.append({"name": "Plain", "shared": True, "panels": plain})
    documents.append({"name": "Results", "shared": True, "panels": results})
    documents.append({"name": "Mixed", "shared": True, "site": f"{other}-site", "panels": mixed})
    return [{"version": 5, **document} for document in documents]


def _write_status(folder: Path, other: str, has_zebra: bool) -> None:
    silent = {"seen_at": START_S, "rows": 12, "silent": True, "usual_s": 10.0}
    devices: list[dict[str, Any]] = [
        {"device": "oak-1", "seen_at": START_S, "rows": 12, "problem": f"oak-1~{other} does not answer"},
        {"device": "oak-2", **silent},
    ]
    if has_zebra:
        devices.append({"device": "zebra-1", **silent})

    count = len(devices)
    StatusFile(folder, "bridge-devices").write(DevicesStatus(known=count, silent=count - 1, devices=devices))
    StatusFile(folder, "bridge").write(BridgeStatus(ready=True, state="running", waiting_for=f"{other}'s topic"))
    failing: list[Any] = [{"step": f"{other}_step", "batches": 0, "last_error": f"{other} has no price"}]
    StatusFile(folder, "worker-billing").write(WorkerStatus(ready=True, job=f"{other}_billing", failing=failing))
    unread = {"topic": f"{other}/state", "sender": other, "mapping": "", "broker": "mqtt://server"}
    StatusFile(folder, "mqtt").write(MqttStatus(unread_topics=[unread]))
    alarms = AlarmsStatus(
        alarms_watched=count, alarms_open=count, rules=[[other]], failing_receivers=[f"[to.{other}]: refused"]
    )
    StatusFile(folder, "alarms").write(alarms)
