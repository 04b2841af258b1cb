"""The numeric columns of a device's streams, as its page gets them."""

from datetime import UTC, datetime

import pyarrow as pa

from edgewater_server.console.device_data.stream_columns import list_streams, query_stream_columns
from lake.commits import open_commits

START_S = 1_772_323_200  # 2026-03-01 00:00 UTC


def test_numeric_columns_have_the_devices_buckets_and_the_registrys_units_and_limits(tmp_path):
    times = [datetime.fromtimestamp(START_S + offset_s, UTC) for offset_s in (0, 30, 60, 90, 120)]
    columns = {
        "device": ["pump", "pump", "pump", "fan", "pump"],
        "ts": times,
        "seq": [1, 2, 3, 4, 5],
        "rms": [1.0, 3.0, None, 99.0, None],
        "rms__text": [None, None, None, None, "ERR"],
        "rpm": [10, 20, None, 99, None],
        "rpm__number": [None, None, 30.5, None, None],
        "airflow": [None, None, None, 7.0, None],
        "mode": ["on"] * 5,
    }
    registry = {"rms.unit": "g", "vibration.rms.unit": "mm/s", "rms.high": "7"}
    with open_commits(tmp_path / "lake", create=True) as lake:
        lake.write({"vibration": pa.table(columns)})
        snapshot = lake.snapshot()
        streams = list_streams(snapshot, ["temperature", "readings", "vibration"])
        rms, rpm = query_stream_columns(snapshot, "pump", streams, registry, (START_S, START_S + 600), 10)["columns"]
        year = START_S - 300 * 86_400, START_S + 600
        daily = query_stream_columns(snapshot.with_timezone("Europe/Berlin"), "pump", streams, {}, year, 400)

    assert rms == {
        "stream": "vibration", "name": "rms", "unit": "mm/s", "low": None, "high": 7.0,
        "at": [START_S], "count": [2], "sum": [4.0], "min": [1.0], "max": [3.0],
        "last": {"at": START_S + 30, "value": 3.0},
    }  # fmt: skip
    assert (rpm["name"], rpm["unit"], rpm["sum"], rpm["last"]["value"]) == ("rpm", "", [30.0, 30.5], 30.5)
    assert daily["columns"][0]["at"] == [START_S - 3600]
