"""One stack receives the table of spellings through every entrance, and each value is stored as what it means."""

import csv
import json
import math
from collections import Counter
from contextlib import closing, suppress
from pathlib import Path

import pytest
from starlette.testclient import TestClient

import lake
from edgewater.status.status_file import read_status
from edgewater_server.console.app import ConsoleApp
from edgewater_server.console.monitoring.status_poller import StatusPoller
from stream_jobs.kafka.client.kafka_python import KafkaAdminClient, KafkaProducer
from tests.support.forked import run
from tests.support.ports import free_port
from tests.support.processes import edgewater
from tests.support.services.http import call
from tests.support.services.log_thread import log_thread
from tests.support.services.mqtt_client import MqttClient
from tests.support.services.running_stack import RunningStack
from tests.support.wait import DEADLINE_S, until

# Each spelling with the values that are stored for it. A string is a row of `readings_text`.
IN_MESSAGES = {
    "007": [7, "007"],
    "12E4": [120000, "12E4"],
    "45.5 °C": [45.5, "45.5 °C"],
    "113.9 °F": [113.9, "113.9 °F"],
    "61 %": [61, "61 %"],
    "1013 hPa": [1013, "1013 hPa"],
    "800 ppm": [800, "800 ppm"],
    "-67 dBm": [-67, "-67 dBm"],
    "45,5": [45.5, "45,5"],
    "48,11": [48.11, "48,11"],
    "2000 W": ["2000 W"],
    "2 kW": ["2 kW"],
    "1,250": ["1,250"],
    "3d": ["3d"],
    "5G": ["5G"],
    "12:30": ["12:30"],
    "1.2.3": ["1.2.3"],
    "1.10": [1.1],
    "Off": [0],
    "inf": ["inf"],
    "-Infinity": ["-Infinity"],
}
# Line protocol declares its strings, so one whose number is printed in another way keeps its text.
IN_LINE_PROTOCOL = IN_MESSAGES | {"1.10": [1.1, "1.10"]}
IN_FUNCTIONS = {text: [text] for text in IN_MESSAGES} | {"Off": [0], math.inf: ["Infinity"], -math.inf: ["-Infinity"]}
# In a file, each spelling stands between two measurements, and its column's rules for units and commas apply.
IN_FILES = {
    "007": [7, "007"],
    "12E4": [120000, "12E4"],
    "45.5 °C": [45.5],
    "45,5": [45.5],
    "2000 W": [2000],
    "5G": ["5G"],
    "1.2.3": ["1.2.3"],
    "1.10": [1.1],
    "Off": ["Off"],
    "inf": ["inf"],
    "-Infinity": ["-Infinity"],
}
IN_QUERIES = {"'007'": ["007"], "'inf'::DOUBLE": ["Infinity"]}
IN_LOADED_TABLES = {"007": "007", " 12E4": "12E4", "van-1 ": "van-1", "\tBad Ems ": "Bad Ems", "Off": "Off"}

TABLES_BY_DEVICE = {
    "json": IN_MESSAGES,
    "plain": IN_MESSAGES,
    "http": IN_MESSAGES,
    "kafka": IN_MESSAGES,
    "lines": IN_LINE_PROTOCOL,
    "function": IN_FUNCTIONS,
    "terminal": IN_FILES,
    "console": IN_FILES,
    "query": IN_QUERIES,
}
NEIGHBOURS = (40, 50)
CREDENTIAL = "the-secret-token-of-the-senders"
CONFIG = """
[mapping]
http_port = 0

[[mappings]]
name = "json"
topic = "json/+"
device = "{{1}}"

[[mappings]]
name = "plain"
preset = "number"

[[mappings]]
name = "http"
topic = "http/+"
device = "{{1}}"
http_token = "file:{token}"

[[mappings]]
name = "lines"
format = "influx"
device = "{{field:tags.host}}"
http_token = "file:{token}.lines"

[[mappings]]
name = "kafka"
topic = "kafka/+"
device = "{{1}}"
kafka = "spellings"
bootstrap_servers = "{kafka_servers}"
"""
FUNCTION = """
import threading
from math import inf
from edgewater import continuous

@continuous()
def spell():
    yield {fields!r}
    threading.Event().wait()
"""


def name_fields(table: dict) -> dict[str, object]:
    """Give each spelling a reading of its own."""
    return {f"s{number}": spelling for number, spelling in enumerate(table)}


def list_expected() -> Counter[tuple]:
    expected: Counter[tuple] = Counter()
    for device, table in TABLES_BY_DEVICE.items():
        for spelling in table:
            values = [*table[spelling], *(NEIGHBOURS if table is IN_FILES else ())]
            expected.update((device, spelling, value) for value in values)
    return expected


def list_stored(data: Path) -> Counter[tuple]:
    stored: Counter[tuple] = Counter()
    with lake.open(data / "lake") as opened:
        snapshot = opened.snapshot()
        for table in {"readings", "readings_text"} & set(snapshot.tables):
            for row in snapshot.query(f"FROM {table}").dicts():
                fields = name_fields(TABLES_BY_DEVICE[row["device"]])
                stored[row["device"], fields[row["name"].removeprefix("air.")], row["value"]] += 1
    return stored


def write_csv(path: Path, rows: list[list[object]]) -> Path:
    with path.open("w", encoding="utf-8", newline="") as file:
        csv.writer(file).writerows(rows)
    return path


def send_messages(data: Path, mqtt_port: int, kafka_servers: str) -> None:
    fields = name_fields(IN_MESSAGES)
    payload = json.dumps(fields).encode()
    with MqttClient("127.0.0.1", mqtt_port, "sender") as mqtt:
        mqtt.publish("json/json", payload)
        for name, text in fields.items():
            mqtt.publish(f"sensors/plain/{name}", text.encode())

    with closing(KafkaProducer(bootstrap_servers=kafka_servers)) as kafka:
        kafka.send("spellings", key=b"kafka/kafka", value=payload).get(DEADLINE_S)

    port = int(read_status(data / "run", "mapping")["http"]["url"].rpartition(":")[2])
    line = "air,host=lines " + ",".join(f'{name}="{text}"' for name, text in fields.items())
    assert call(port, "POST", "/http/http", body=payload, Authorization=f"Token {CREDENTIAL}").status == 204
    assert call(port, "POST", "/write", body=line.encode(), Authorization=f"Token {CREDENTIAL}-lines").status == 204


def run_command(*arguments: object) -> None:
    done = run(edgewater(*arguments))
    assert done.returncode == 0, done.stdout + done.stderr


def import_in_console(data: Path, path: Path) -> None:
    with TestClient(ConsoleApp(StatusPoller(data)).app, base_url="http://127.0.0.1") as page:
        upload = page.post("/api/do/file", json={"name": path.name, "bytes": path.stat().st_size}).json()["id"]

        def read_result() -> dict | None:
            progress = page.get(f"/api/import/{upload}").json()
            return None if progress["state"] in ("reading", "importing") else progress

        page.post(f"/api/do/file/{upload}", content=path.read_bytes()).raise_for_status()
        until(read_result, what="the preview")
        page.post(f"/api/do/import/{upload}", json={}).raise_for_status()
        result = until(read_result, what="the import")
        assert result["state"] == "imported", result


def import_files(data: Path, folder: Path) -> None:
    fields = name_fields(IN_FILES)
    before, after = ([number] * len(fields) for number in NEIGHBOURS)
    rows = [[f"2026-06-01T08:0{minute}:00Z", *cells] for minute, cells in enumerate([before, fields.values(), after])]
    path = write_csv(folder / "console.csv", [["time", *fields], *rows])
    run_command("import", path, "--device", "terminal", "--dir", data)
    import_in_console(data, path)

    for name, value in name_fields(IN_QUERIES).items():
        sql = f"SELECT 'query' AS device, DATE '2026-06-01' AS ts, '{name}' AS name, {value} AS value"
        run_command("import", "--sql", sql, "--dir", data)

    keys = write_csv(folder / "keys.csv", [["n", "key"], *map(list, enumerate(IN_LOADED_TABLES))])
    run_command("lake", "load", "keys", keys, "--dir", data)


@pytest.fixture
def kafka_servers(tmp_path):
    with log_thread(tmp_path / "senders-log") as log:
        with closing(KafkaAdminClient(bootstrap_servers=log.bootstrap_servers)) as admin:
            admin.create_topics({"spellings": {"num_partitions": 1, "replication_factor": 1}})
        yield log.bootstrap_servers


def test_each_spelling_is_stored_as_what_it_means_through_every_entrance(kafka_servers, tmp_path):
    data = tmp_path / "data"
    (tmp_path / "token").write_text(CREDENTIAL)
    (tmp_path / "token.lines").write_text(f"{CREDENTIAL}-lines")
    config = tmp_path / "edgewater.toml"
    config.write_text(CONFIG.format(token=tmp_path / "token", kafka_servers=kafka_servers))
    functions = tmp_path / "functions.py"
    functions.write_text(FUNCTION.format(fields=name_fields(IN_FUNCTIONS)), "utf-8")
    expected = list_expected()
    mqtt_port = free_port()

    options = ("--config", str(config), "--device", "function", "--mqtt-port", str(mqtt_port))
    up = RunningStack(data, str(functions), *options)
    try:
        up.start()
        send_messages(data, mqtt_port, kafka_servers)
        import_files(data, tmp_path)
        with suppress(AssertionError):  # The comparison below names the rows that are missing.
            until(lambda: list_stored(data) >= expected, what="every row")
        assert up.interrupt() == 0
    finally:
        up.product.kill()

    stored = list_stored(data)
    with lake.open(data / "lake") as opened:
        keys = [row["key"] for row in opened.query("FROM keys ORDER BY n").dicts()]
    differences = [f"missing: {row}" for row in expected - stored] + [f"unexpected: {row}" for row in stored - expected]
    assert not differences, "\n".join(differences)
    assert keys == [*IN_LOADED_TABLES.values()]
