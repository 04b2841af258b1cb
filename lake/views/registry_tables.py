"""The schemas of the device registry's tables, and the SQL views `devices` and `device_readings` over them."""

from collections.abc import Iterable
from typing import TYPE_CHECKING

import pyarrow as pa

from lake.query.relations import Relation
from lake.tables.own_tables import has_provenance
from lake.tables.schema import MERGE_RULE_KEY, columns_from_schema
from lake.tables.sql_quoting import quote_identifier, quote_literal
from lake.transaction_log.records import Column
from lake.views.inheritance import build_gateway_sql, is_inheritable

if TYPE_CHECKING:
    from lake.snapshots.snapshot_files import SnapshotFiles

DEVICES = "edgewater_devices"
LIMITS = "edgewater_limits"
DEVICE_FIELDS = ("name", "site", "owner", "position", "expected")
READING_FIELDS = ("unit", "low", "high", "kind", "restarts", "colors")
ALL_DEVICES = "*"
"""A wildcard in place of a device name: the setting applies to every device that has the reading."""
DEVICE_READINGS = "device_readings"
DEVICES_ALIAS = "devices of the registry"
"""The name under which `device_readings` reads the view `devices` while a stream hides it."""
_SEEN_DEVICES_TABLE = "edgewater seen_devices"
"""No stream can have this name. None of its words names a table, which `needed_times.py` would then read whole."""


def _merged_field(name: str, kind: pa.DataType, fold: str) -> pa.Field:
    return pa.field(name, kind, metadata={MERGE_RULE_KEY: fold.encode()})


def _last_value_fields(names: Iterable[str]) -> list[pa.Field]:
    return [_merged_field(name, pa.string(), "last(changed_at)") for name in names]


_CHANGED_AT_FIELD = _merged_field("changed_at", pa.timestamp("us", tz="UTC"), "max")


def devices_schema(labels: Iterable[str] = ()) -> pa.Schema:
    """Return the schema of `edgewater_devices` with a column for each of `labels`."""
    return pa.schema(
        [
            _merged_field("device", pa.string(), "key"),
            _CHANGED_AT_FIELD,
            *_last_value_fields([*DEVICE_FIELDS, *(f"label_{n}" for n in labels)]),
        ]
    )


def limits_schema() -> pa.Schema:
    """Return the schema of `edgewater_limits`. Numbers are stored as strings, so that an empty string can clear one."""
    return pa.schema(
        [
            _merged_field("device", pa.string(), "key"),
            _merged_field("reading", pa.string(), "key"),
            _CHANGED_AT_FIELD,
            *_last_value_fields(READING_FIELDS),
        ]
    )


def get_labels(columns: Iterable[Column]) -> set[str]:
    """Return the names of the labels among the columns of `edgewater_devices`."""
    return {column.name.removeprefix("label_") for column in columns if column.name.startswith("label_")}


def build_device_readings_sql(snapshot: SnapshotFiles) -> str:
    """Return the SELECT of the view `device_readings`. A loaded table named `devices` takes the place of that view."""
    devices = quote_identifier(DEVICES_ALIAS) if _is_hidden_by_stream(snapshot) else "devices"
    return (
        "SELECT r.*, d.* EXCLUDE (device, name), d.name AS device_name, "  # noqa: S608 - constants
        "coalesce(nullif(own.unit, ''), nullif(every.unit, '')) AS unit "
        f"FROM readings r LEFT JOIN {devices} d USING (device) "
        f"LEFT JOIN {LIMITS} own ON own.device = r.device AND own.reading = r.name "
        f"LEFT JOIN {LIMITS} every ON every.device = '{ALL_DEVICES}' AND every.reading = r.name"
    )


def build_registry_relations(snapshot: SnapshotFiles) -> list[Relation]:
    """Return the views `devices` and `device_readings`, and the relations that they need besides the snapshot's tables.

    A table with the same name hides a view.
    """
    tables = snapshot.tables
    relations = []
    for table, schema in ((DEVICES, devices_schema()), (LIMITS, limits_schema())):
        if table not in tables:  # Until its first change, an empty relation stands in for the table.
            relations.append(Relation(table, columns_from_schema(schema, table), []))

    seen = pa.table({"device": pa.array(snapshot.devices(), pa.string())})
    relations.append(Relation(_SEEN_DEVICES_TABLE, (Column("device", "string"),), None, rows=seen))

    devices_name = DEVICES_ALIAS if _is_hidden_by_stream(snapshot) else "devices"
    views = {
        devices_name: _devices_sql(get_labels(snapshot.stored_columns(DEVICES))),
        DEVICE_READINGS: build_device_readings_sql(snapshot),
    }
    unshadowed_views = [(name, sql) for name, sql in views.items() if name not in tables]
    return relations + [Relation(name, (), None, select=sql) for name, sql in unshadowed_views]


def _is_hidden_by_stream(snapshot: SnapshotFiles) -> bool:
    return has_provenance(snapshot.stored_columns("devices"))


def _devices_sql(labels: Iterable[str]) -> str:
    fields = ", ".join(f"{_build_field_sql(name)} AS {name}" for name in DEVICE_FIELDS[1:])
    struct = ", ".join(f"{quote_literal(name)}: {_build_field_sql(f'label_{name}')}" for name in sorted(labels))
    label = f", {{{struct}}} AS label" if struct else ""
    return (
        f"SELECT r.device, coalesce(nullif(r.name, ''), r.device) AS name, {fields}{label} "  # noqa: S608 - names are quoted
        f"FROM (FROM {quote_identifier(_SEEN_DEVICES_TABLE)} FULL JOIN {DEVICES} USING (device)) r "
        f"LEFT JOIN {DEVICES} gateway ON gateway.device = {build_gateway_sql('r.device')}"
    )


def _build_field_sql(column: str) -> str:
    own = f"nullif(r.{quote_identifier(column)}, '')"
    if not is_inheritable(column.replace("label_", "label.", 1)):
        return own
    return f"coalesce({own}, nullif(gateway.{quote_identifier(column)}, ''))"
