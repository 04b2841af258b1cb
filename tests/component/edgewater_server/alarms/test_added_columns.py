"""The alarms' tables have all their columns, even if they were stored with fewer."""

from datetime import UTC, datetime

import pyarrow as pa

from edgewater_server.alarms.definition.message_fields import FIELDS
from edgewater_server.alarms.tracking.table import ALARMS, MESSAGES, SCHEMA, close_alarm, list_open_alarms_by_device
from lake.commits import open_commits
from lake.tables.alarm_tables import ALARM_TABLES

NOW = datetime(2026, 1, 1, tzinfo=UTC)


def test_alarm_in_a_table_without_closed_by_is_listed_and_can_be_closed(tmp_path):
    stored = pa.schema([field for field in SCHEMA if field.name not in ("closed_by", "closed")])
    row = {"alarm": 1, "changed_at": NOW, "state": "raised", "rule": "hot", "device": "boiler"}
    with open_commits(tmp_path, create=True) as lake:
        lake.write({ALARMS: pa.Table.from_pylist([row], stored)})
        assert list_open_alarms_by_device(lake.snapshot()).keys() == {"boiler"}

        close_alarm(lake, 1, "anna", now=NOW)
        assert list_open_alarms_by_device(lake.snapshot()) == {}


def test_each_field_of_a_notification_has_a_column():
    assert {*FIELDS} <= {column.name for column in ALARM_TABLES[MESSAGES]}
