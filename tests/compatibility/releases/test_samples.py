"""Test that current code opens the data that releases have stored, finds every row, and can add more.

Each folder next to this file is a release. `write_basic_samples.py` describes its samples.
"""

import json
import re
import time
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from kafka import KafkaConsumer, KafkaProducer, TopicPartition

import lake
from edge_agent.enrollment.openssl import sign
from edgewater.errors import RejectError
from edgewater.protocol.batch_to_rows import decode_rows
from edgewater.protocol.wire import batch_body, decode_header
from edgewater.system.clock import ManualClock
from edgewater.tls.enrollment_messages import ReadmitRequest, authorities_digest, build_readmission_statement
from edgewater.tls.identity import client_context, read_certificate_info, server_context
from edgewater_server.fleet.ca.authority import CertificateAuthority
from edgewater_server.fleet.ca.readmission import readmit
from lake.maintenance.scheduler import Maintenance
from lake.user_transactions.new_lake import open_worker_lake
from tests.compatibility.releases.samples import list_stack_cases, releases_with, unpacked
from tests.support import forked
from tests.support.data.spooled import append_batches, batch, open_spool
from tests.support.processes import Product, edgewater
from tests.support.services.servers import EmbeddedLog
from tests.support.wait import DEADLINE_S, until

RELEASES = releases_with("expected.json")
RELEASES_WITHOUT_READMISSION = ("7cdfd8e", "b4a9e3b", "ce631682", "7dff7b80")
DAY_S = 24 * 3600


@pytest.fixture(params=RELEASES, ids=lambda release: release.name)
def release(request: pytest.FixtureRequest) -> Path:
    """Provide each release's folder in turn."""
    found: Path = request.param
    return found


def expected(release: Path) -> dict[str, Any]:
    """Return the release's expected query results and counts."""
    found: dict[str, Any] = json.loads((release / "expected.json").read_bytes())
    return found


def answer(here: lake.Lake, sql: str) -> list[Any]:
    """Return the single row of a query's result."""
    (row,) = here.query(sql).arrow().to_pylist()
    return list(row.values())


def test_released_lake_keeps_its_minutes_as_a_table_or_a_view_under_a_worker(release: Path, tmp_path: Path) -> None:
    has_view = release in releases_with("minutes.tar.xz")  # Since 0.10, a worker creates a lake with the view.
    with open_worker_lake(unpacked(release, "lake", tmp_path)) as commits:
        list(iter(Maintenance(commits, stores_minutes=True).step, None))

        assert commits.snapshot().minutes_are_view == has_view
        for sql, row in expected(release)["queries"].items():
            assert answer(lake.Lake(commits), sql) == row, sql


def test_released_lake_has_every_row_passes_the_doctor_and_accepts_writes(release: Path, tmp_path: Path) -> None:
    place = unpacked(release, "lake", tmp_path)
    with lake.open(place) as here:
        for sql, row in expected(release)["queries"].items():
            assert answer(here, sql) == row, sql
        assert not here._commits.examine(deep=True).findings
        (count,) = answer(here, "SELECT count(*) FROM changes")
        with here.transaction() as change:
            change.append("changes", pa.table({"number": [0.5]}))
            change.delete("changes", where="number = 7")
            change.overwrite("boilers", pa.table({"device": ["a"], "limit_c": [1.5]}), where="device = 'a'")
        assert change.removed == {"changes": 1, "boilers": 1}
        here.maintain()
        found = answer(here, "SELECT count(*), count(*) FILTER (number IN (0.5, 7)) FROM changes")
        assert found == [count, 1]


def test_released_spool_has_its_backlog_and_accepts_more_rows(release: Path, tmp_path: Path) -> None:
    place, wanted = unpacked(release, "spool", tmp_path) / "pump", expected(release)
    spool = open_spool(place, device="pump", clock=ManualClock(wanted["at_s"] * 1_000_000))
    append_batches(spool, batch(rows=3))
    messages = [
        decode_header(held.message)
        for epoch in spool.list_sessions()
        for held in spool.read(epoch.epoch, 1, 1 << 20, 1000)
    ]
    spool.close()
    numbers = [
        row["number"]
        for header, body in messages
        if header.stream == "doors"
        for row in decode_rows(batch_body(header, body), header.rows)
    ]
    assert sorted(numbers) == list(range(wanted["waiting"]))
    assert sum(header.rows for header, _ in messages) == wanted["waiting"] + 3


def test_released_log_has_every_record_and_committed_offset_and_accepts_more(release: Path, tmp_path: Path) -> None:
    place, wanted = TopicPartition("edgewater.batches", 1), expected(release)
    with EmbeddedLog(unpacked(release, "log", tmp_path), tmp_path / "run") as log:
        producer = KafkaProducer(bootstrap_servers=log.bootstrap_servers, acks="all")
        producer.send(place.topic, b"one more", partition=place.partition).get(DEADLINE_S)
        producer.close()
        consumer = KafkaConsumer(
            bootstrap_servers=log.bootstrap_servers, group_id="people", enable_auto_commit=False,
            auto_offset_reset="earliest",
        )  # fmt: skip
        consumer.assign([place])
        found: list[Any] = []

        def read() -> bool:
            found.extend(record for records in consumer.poll(200).values() for record in records)
            return bool(found) and found[-1].value == b"one more"

        until(read, what="the record that came last")
        consumer.close()
    assert [record.offset for record in found] == list(range(wanted["committed"], found[-1].offset + 1))
    assert found[-1].offset >= wanted["end"]


@pytest.mark.parametrize("release", list_stack_cases("expected.json"), indirect=True)
def test_released_stack_delivers_its_backlog_once_and_can_move_shards(release: Path, tmp_path: Path) -> None:
    data, wanted = tmp_path / "data", expected(release)
    for kind in ("lake", "log"):
        unpacked(release, kind, data)
    unpacked(release, "spool", data).rename(data / "agent")
    jobs, replay = unpacked(release, "jobs", tmp_path), unpacked(release, "replay", tmp_path)
    job = jobs / "alarms.py"
    # This is a step of the upgrade to 0.10. The edited job must continue where the release stopped.
    job.write_text(job.read_text().replace("from stream_jobs import", "from edgewater import"))
    function = tmp_path / "quiet.py"
    function.write_text("from edgewater import every\n\n\n@every(60)\ndef quiet():\n    return None\n")
    command = edgewater(
        "up", "--dir", data, "--functions", function, "--device", "pump", "--jobs", job,
        "--mqtt-port", "0", "--http-port", "0",
    )  # fmt: skip

    def run(*words: str | Path) -> str:
        done = forked.run(edgewater(*words), cwd=tmp_path)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def lands(sql: str, row: list[Any]) -> None:
        until(lambda: answer(here, sql) == row, what=f"{row} of {sql}, not {answer(here, sql)}")

    with lake.open(data) as here, Product(data / "run", "up", command) as up:
        until(lambda: (up.status() or {}).get("state") == "running", what="the stack to run")
        mqtt = f"mqtt://127.0.0.1:{json.loads((data / 'ports.json').read_bytes())['mqtt']}"
        rows, total, open_ones = wanted["queries"][DOORS]
        lands(DOORS, [2 * rows, 2 * total, 2 * open_ones])
        assert rows == wanted["waiting"]

        def sent(file: str, device: str) -> str:
            return run(
                "agent", "replay", f"replay/{file}", "--device", device, "--time", "time", "--dir", replay / "state",
                "--mqtt", mqtt,
            )  # fmt: skip

        assert "was sent before" in sent("rooms.csv", "house")
        assert re.search("left over from that run (is|are) now durable", sent("attic.csv", "attic"))
        run("shards", "move", "0-255", "--to", "2", "--dir", data)
        with (replay / "rooms.csv").open("a") as more:
            more.write("2024-03-01T08:08:00,hall,100.5,3\n")
        assert "1 row, 2 readings" in sent("rooms.csv", "house")
        rows, total, different = wanted["queries"][READINGS]
        # The two of the attic are 1.5 and 2.5.
        lands(READINGS, [rows + 4, total + 107.5, different + 4])
        lands(ALARMS, [wanted["queries"][ALARMS][0] + 1, wanted["queries"][ALARMS][1] + 100.5])
        (letters,) = (sql for sql in wanted["queries"] if sql.endswith("FROM dead_letters"))
        assert answer(here, letters) == wanted["queries"][letters]
        assert up.terminate() == 0


DOORS = "SELECT count(*), sum(number)::BIGINT, count(*) FILTER (open) FROM doors"
READINGS = "SELECT count(*), sum(value), count(DISTINCT (device, epoch, seq, row)) FROM readings"
ALARMS = "SELECT count(*), sum(value) FROM alarms"


def test_released_ca_recognizes_and_renews_its_certificates(release: Path, tmp_path: Path) -> None:
    """The test uses the time at which the sample was written, because its certificates expire."""
    place, at_s = unpacked(release, "certificates", tmp_path), expected(release)["at_s"]
    authority = CertificateAuthority(place / "ca")
    assert [one.name for one in authority.active_certificates(at_s)] == ["pump", "service:bridge"]
    for folder, name in (("pump", "pump"), ("bridge", "service:bridge")):
        holder = read_certificate_info(place / folder)
        assert (holder.name, holder.from_s <= at_s < holder.until_s) == (name, True)
        client_context(place / folder)
        server_context(place / folder)
        (certificate,) = x509.load_pem_x509_certificates((place / folder / "certificate.pem").read_bytes())
        trusted = (place / folder / "authorities.pem").read_bytes()
        (issuer,) = x509.load_pem_x509_certificates(trusted)
        certificate.verify_directly_issued_by(issuer)
        der = certificate.public_bytes(Encoding.DER)
        assert not authority.renew(der, authorities_digest(trusted.decode()), at_s).certificate
        renewed = authority.renew(der, authorities_digest(trusted.decode()), at_s + 61 * DAY_S).certificate
        (newer,) = x509.load_pem_x509_certificates(renewed.encode())
        newer.verify_directly_issued_by(issuer)
        assert newer.public_key() == certificate.public_key()
        assert newer.not_valid_after_utc > certificate.not_valid_after_utc
    authority.revoke("pump", at_s + 62 * DAY_S)
    assert {one.name for one in authority.active_certificates(at_s + 62 * DAY_S)} == {"service:bridge"}
    authority.close()


@pytest.mark.parametrize("upgrade_after_days", [1, 100])
def test_released_ca_readmits_a_device_unless_it_expired_under_a_release_without_readmission(
    release: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, upgrade_after_days: int
) -> None:
    place, at_s = unpacked(release, "certificates", tmp_path), expected(release)["at_s"]
    with monkeypatch.context() as patched:
        patched.setattr(time, "time", lambda: at_s + upgrade_after_days * DAY_S)
        authority = CertificateAuthority(place / "ca")
    certificate = (place / "pump" / "certificate.pem").read_text()
    signature = sign(place / "pump" / "key.pem", build_readmission_statement(certificate))
    request, back_s = ReadmitRequest("pump", certificate, signature), at_s + 365 * DAY_S

    if upgrade_after_days == 1 or release.name not in RELEASES_WITHOUT_READMISSION:
        readmit(authority, request, back_s)
        assert [one.name for one in authority.active_certificates(back_s)] == ["pump"]
    else:
        with pytest.raises(RejectError, match="expired before the server was upgraded"):
            readmit(authority, request, back_s)
    authority.close()
