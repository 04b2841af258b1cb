"""Send malformed messages through real MQTT, bridge, Kafka and worker processes.

Each must be written correctly or become a dead letter with payload, reason, topic and offset. Later messages must still
arrive.
"""

import math
import struct
import zlib
from pathlib import Path
from typing import Any

import pytest

import lake
from edgewater import limits
from edgewater.protocol import wire
from edgewater.protocol.columns import Column, dictionary_column, float_column, string_column, timestamp_column
from edgewater.protocol.topics import LOG_BATCHES, batch_topic
from tests.support.fakes.bridge_device import ScriptedDevice
from tests.support.processes import Product, edgewater
from tests.support.services.servers import embedded_services
from tests.support.wait import until

DEVICE = "pi"
NOW_US = 1_790_000_000_000_000
YEAR_2200_US = 7_258_118_400_000_000
VALUES = [math.nan, math.inf, -math.inf, 1.7976931348623157e308, 5e-324, -0.0]
TIMES = [0, -1, YEAR_2200_US, 86_400_000_000]


def _patch_header(message: bytes, at: int, data: bytes) -> bytes:
    """Return `message` with `data` at offset `at` of its header, and with a corrected checksum."""
    (size,) = struct.unpack_from("<H", message, 2)
    head = bytearray(message[: size - 4])
    head[at : at + len(data)] = data
    return bytes(head) + struct.pack("<I", zlib.crc32(head)) + message[size:]


def _readings(values: list[float], times: list[int] | None = None) -> bytes:
    times = times or [NOW_US + n for n in range(len(values))]
    names = dictionary_column("name", [0] * len(values), ("level",))
    return wire.encode_columns([timestamp_column("ts", times), names, float_column("value", values)])


class Poisoner(ScriptedDevice):
    """A device whose batches are those of `cases`, in order."""

    def __init__(self, url: str) -> None:
        super().__init__(url, DEVICE)
        good = _readings([1.0])
        self.cases: list[tuple[bytes, str]] = []
        """Each message, and a part of its dead letter's reason. The reason is empty for a valid message."""
        self._case(good)
        self._case(good, "body", damage=-3)
        self._case(good)
        self._case(good, "version 9", patch=(5, b"\x09"))
        self._case(good, "coding 7", patch=(6, b"\x07"))
        self._case(_readings(VALUES))
        self._case(_readings([0.0] * len(TIMES), TIMES))
        wrong: list[Column] = [timestamp_column("ts", [1]), float_column("name", [1.0]), float_column("value", [1.0])]
        self._case(wire.encode_columns(wrong), "'name' has type float64")
        self._case(wire.encode_columns([float_column("value", [1.0])]), "are not the")
        self._case(good, "rows", rows=7)
        self._case(good, str(limits.BODY_RAW_BYTES_MAX), patch=(40, struct.pack("<I", limits.BODY_RAW_BYTES_MAX + 1)))
        bomb = zlib.compress(bytes(limits.BODY_RAW_BYTES_MAX + 1), 9)
        self._case(bomb, "", patch=(6, b"\x01"), refused=True)
        text = wire.encode_columns([timestamp_column("ts", [NOW_US]), string_column("text", ["h\u00e9llo"])])
        self._case(text, stream="notes")
        self._case(text.replace("h\u00e9llo".encode(), b"h\xff\xfello"), "UTF-8", stream="notes")
        self._case(text, stream="notes")
        self._case(b"\xff" * 100, "body", rows=1)
        self._case(good)

    def _case(
        self,
        body: bytes,
        reason: str = "",
        *,
        damage: int | None = None,
        patch: tuple[int, bytes] | None = None,
        rows: int | None = None,
        stream: str = "readings",
        refused: bool = False,
    ) -> None:
        seq = len(self.cases) + 1
        count = rows or {len(_readings(VALUES)): len(VALUES)}.get(len(body), 1)
        if body == _readings([0.0] * len(TIMES), TIMES):
            count = len(TIMES)
        message = wire.encode_batch(
            body, device=DEVICE, epoch=self.epoch, seq=seq, rows=count, stream=stream, compress=False
        )
        if damage is not None:
            changed = bytearray(message)
            changed[damage] ^= 1
            message = bytes(changed)
        if patch is not None:
            message = _patch_header(message, *patch)
        self.cases.append((message, reason or ("?" if refused else "")))

    def message(self, seq: int) -> bytes:
        return self.cases[seq - 1][0]


def _query(directory: Path, sql: str) -> list[dict[str, Any]]:
    with lake.open(directory) as data_lake:
        rows: list[dict[str, Any]] = data_lake.snapshot().query(sql).arrow().to_pylist()
        return rows


@pytest.mark.extended
def test_poison_message_is_written_correctly_or_dead_lettered(tmp_path: Path) -> None:
    with embedded_services(tmp_path) as services:
        run_dir = services.directory / "run"
        address = ("--bootstrap-servers", services.bootstrap_servers, "--run-dir", str(run_dir))
        bridge = edgewater("bridge", "run", "--mqtt", services.mqtt_url, *address, "--partitions", "2")
        target = tmp_path / "lake"
        worker = edgewater("worker", "run", "--lake", target, *address, "--commit-interval-s", "0.1")
        with Product(run_dir, "bridge", bridge), Product(run_dir, "worker", worker) as worker_process:
            worker_process.ready()
            with Poisoner(services.mqtt_url) as device:
                headless = [b"", b"\x00" * 50, device.cases[0][0][:30], "\u00fc".encode("latin-1") * 9]
                for payload in headless:
                    device._client.publish(batch_topic(DEVICE), payload, qos=1)
                device.accept(len(device.cases))
                until(lambda: device.drained, what="the watermark of the last batch")
                cases = device.cases
            bad = [(seq, case) for seq, case in enumerate(cases, 1) if case[1]]
            expected_letters = len(bad) + len(headless)
            last = f"SELECT count(*) AS n FROM readings WHERE seq = {len(cases)}"
            until(lambda: _query(target, last)[0]["n"] == 1, what="the batch behind all of them")
            letters = _query(target, 'SELECT * FROM dead_letters ORDER BY seq, "offset"')
    by_seq = {row["seq"]: row for row in letters if row["seq"] is not None}
    assert len(letters) == expected_letters, [row["reason"][:80] for row in letters]
    for seq, (message, reason) in bad:
        row = by_seq.pop(seq)
        assert bytes(row["payload"]) == message
        assert reason == "?" or reason in row["reason"], f"seq {seq}: {row['reason']}"
        assert row["reason"]
        assert (row["topic"], row["device"]) == (LOG_BATCHES, DEVICE)
        assert row["offset"] is not None
    assert not by_seq
    assert sorted(bytes(row["payload"]) for row in letters if row["seq"] is None) == sorted(headless)
    assert {row["topic"] for row in letters if row["seq"] is None} == {batch_topic(DEVICE)}
    values = _query(target, "SELECT value FROM readings WHERE seq = 6 ORDER BY row")
    assert [struct.pack("<d", row["value"]) for row in values] == [struct.pack("<d", value) for value in VALUES]
    times = _query(target, "SELECT epoch_us(ts) AS us FROM readings WHERE seq = 7 ORDER BY row")
    assert [row["us"] for row in times] == TIMES
    assert [row["text"] for row in _query(target, "SELECT text FROM notes ORDER BY seq")] == ["h\u00e9llo"] * 2
    landed = {row["seq"] for row in _query(target, "SELECT DISTINCT seq FROM readings")}
    assert landed == {seq for seq, case in enumerate(cases, 1) if not case[1] and seq not in (13, 15)}
    print(
        f"figure: poison: {len(cases)} batches and {len(headless)} payloads: "
        f"{expected_letters} dead letters, the rest landed"
    )
