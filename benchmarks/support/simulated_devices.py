"""Simulate many devices in one process. They speak the full device protocol but keep their batches in memory.

    python benchmarks/support/simulated_devices.py --port 1883 --first 0 --count 5000 --batches 3 --interval-s 10

devices.py controls the process through standard input and output. The process reports when every hello is answered,
waits for `go`, reports when all batches are acknowledged, waits for another line and prints its results.

Each device creates a batch of `--rows` rows per interval, starting at a random offset, and resends it until it is
acknowledged. It repeats its hello after STALL_S without progress and reconnects if the connection drops. At most
HANDSHAKES connections are opened at once. The process waits up to `--drain-s` after the last batch.
"""

import argparse
import asyncio
import json
import random
import resource
import secrets
import struct
import sys
import time
from array import array
from collections.abc import Callable
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from edgewater.errors import DecodeError
from edgewater.protocol.acknowledgements import SpooledEpoch, decode_acknowledgement, encode, make_hello
from edgewater.protocol.columns import dictionary_column, float_column, timestamp_column
from edgewater.protocol.names import new_epoch
from edgewater.protocol.topics import ack_topic, batch_topic, hello_topic
from edgewater.protocol.wire import encode_batch, encode_columns
from stream_jobs.ingest.mqtt_client.packets import PacketBuffer, Publish

ROWS = 10
STALL_S = 5.0
HANDSHAKES = 200
WINDOW = 20
_KEEPALIVE_S = 60
NAMES = ("temperature", "pressure", "level", "flow", "current")
"""The readings that a device takes at one time."""


def device_name(number: int) -> str:
    """`sim-00042`."""
    return f"sim-{number:05}"


def value_of(number: int, seq: int, row: int) -> float:
    """A value that says which row it is; exact in float64."""
    return float(number * 1_000_000 + seq * 100 + row)


class Device:
    """What a device knows; pure. Times are seconds of any one clock."""

    def __init__(self, number: int, epoch: int, rows: int = ROWS) -> None:
        self.number = number
        self.rows = rows
        self.name = device_name(number)
        self.epoch = epoch
        self.made = 0
        self.trimmed = 0
        self.welcome = False
        self.nonce = b""
        self.latencies_s: list[float] = []
        self.sent_again = 0
        self._held: dict[int, tuple[bytes, float]] = {}
        self._sent = self._sent_ever = 0
        self._moved_at_s = 0.0

    @property
    def drained(self) -> bool:
        """Whether an acknowledgement covers all that was made."""
        return self.trimmed == self.made

    def make(self, now_s: float, time_us: int) -> None:
        """One more batch."""
        self.made += 1
        if not self._held:
            self._moved_at_s = now_s
        self._held[self.made] = (self.encode_message(self.made, time_us), now_s)

    def encode_message(self, seq: int, time_us: int) -> bytes:
        """Return the payload of a batch."""
        rows = range(self.rows)
        columns = [
            timestamp_column("ts", array("q", (time_us + row // len(NAMES) for row in rows))),
            dictionary_column("name", array("B", (row % len(NAMES) for row in rows)), NAMES),
            float_column("value", array("d", (value_of(self.number, seq, row) for row in rows))),
        ]
        body = encode_columns(columns)
        return encode_batch(body, device=self.name, epoch=self.epoch, seq=seq, rows=self.rows, stream="readings")

    def hello(self, now_s: float, nonce: bytes | None = None) -> bytes:
        """The hello of a new connection (with its nonce), or again; nothing is sent until it is answered."""
        self.nonce = nonce or self.nonce
        self.welcome = False
        self._moved_at_s = now_s
        return encode(make_hello(self.nonce, (SpooledEpoch(self.epoch, self.trimmed + 1, True),)))

    def to_send(self) -> list[bytes]:
        """The batches to send now."""
        if not self.welcome:
            return []
        upto = min(self.made, self.trimmed + WINDOW)
        todo = [self._held[seq][0] for seq in range(self._sent + 1, upto + 1)]
        self.sent_again += max(0, min(upto, self._sent_ever) - self._sent)
        self._sent = max(self._sent, upto)
        self._sent_ever = max(self._sent_ever, self._sent)
        return todo

    def answer(self, payload: bytes, now_s: float) -> None:
        """A message on the ack topic: trim, and go on after it. Of another nonce: nothing."""
        try:
            found = decode_acknowledgement(payload)
        except DecodeError:
            return
        acknowledged = dict(found.acknowledgements).get(self.epoch)
        if found.nonce != self.nonce or acknowledged is None:
            return
        self.trim(acknowledged, now_s)
        if not self.welcome:
            self.welcome = True
            self._sent = self.trimmed

    def trim(self, acknowledged: int, now_s: float) -> None:
        """Drop the batches up to this seq, and record their latencies."""
        if acknowledged > self.made:
            raise AssertionError(f"{self.name} is told watermark {acknowledged} and has made {self.made}")
        for seq in range(self.trimmed + 1, acknowledged + 1):
            self.latencies_s.append(now_s - self._held.pop(seq)[1])
            self._moved_at_s = now_s
        self.trimmed = max(self.trimmed, acknowledged)

    def stalled(self, now_s: float) -> bool:
        """Whether it is time to say hello again."""
        return (bool(self._held) or not self.welcome) and now_s - self._moved_at_s > STALL_S


def text(value: str) -> bytes:
    """An MQTT string."""
    return struct.pack("!H", len(value)) + value.encode()


def packet(first: int, body: bytes) -> bytes:
    """A packet of at most 2 MiB."""
    length = len(body)
    size = bytearray()
    while True:
        length, byte = length >> 7, length & 0x7F
        size.append(byte | (0x80 if length else 0))
        if not length:
            return bytes([first]) + bytes(size) + body


class Connection(asyncio.Protocol):
    """A device's connection, MQTT 3.1.1, clean session, QoS 1."""

    def __init__(self, device: Device) -> None:
        self.device = device
        self.answered: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._packets = PacketBuffer()
        self._packet_id = 0
        self._transport: asyncio.Transport | None = None
        self._batch_topic = text(batch_topic(device.name))
        self._hello_topic = text(hello_topic(device.name))
        self._subscribed = False
        self._wrote_at_s = 0.0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """CONNECT."""
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        flags = text("MQTT") + bytes([4, 2]) + struct.pack("!H", _KEEPALIVE_S)
        self._write(packet(0x10, flags + text(self.device.name)))

    def connection_lost(self, _error: Exception | None) -> None:
        """Whoever waits for the end is told."""
        self._transport = None
        self.device.welcome = False
        if not self.ended.done():
            self.ended.set_result(None)

    def data_received(self, data: bytes) -> None:
        """Whatever came, packet by packet."""
        self._packets.add(data)
        try:
            while (found := self._packets.next_packet()) is not None:
                self.on_packet(found)
        except DecodeError as error:
            print(f"{self.device.name}: {error}", file=sys.stderr)
            self.close()

    def on_packet(self, received: Publish | bytes) -> None:
        """Take the next step of the protocol. Raise DecodeError if the packet is unexpected."""
        if isinstance(received, Publish):
            self._write(b"\x40\x02" + struct.pack("!H", received.packet_id) if received.qos else b"")
            self.device.answer(received.payload, time.monotonic())
            if self.device.welcome and not self.answered.done():
                self.answered.set_result(None)
            self.send()
        elif received[0] == 0x20 and received[3] == 0:
            self._write(packet(0x82, b"\x00\x01" + text(ack_topic(self.device.name)) + b"\x01"))
        elif received[0] == 0x90 and received[-1] == 1:
            self._subscribed = True
            self._publish(self._hello_topic, self.device.hello(time.monotonic(), secrets.token_bytes(8)))
        elif received[0] not in (0x40, 0xD0):
            raise DecodeError(f"packet {received[:8]!r}")

    def send(self) -> None:
        """What the device has to send."""
        if self._subscribed:
            for message in self.device.to_send():
                self._publish(self._batch_topic, message)

    def tick(self, now_s: float) -> None:
        """Hello again after a stall, and a ping when nothing was sent for half the keepalive time."""
        if self._subscribed and self.device.stalled(now_s):
            self._publish(self._hello_topic, self.device.hello(now_s))
        elif self._subscribed and now_s - self._wrote_at_s > _KEEPALIVE_S / 2:
            self._write(b"\xc0\x00")

    def close(self) -> None:
        """End it."""
        if self._transport is not None:
            self._transport.abort()

    def _publish(self, topic: bytes, payload: bytes) -> None:
        self._packet_id = self._packet_id % 65535 + 1
        self._write(packet(0x32, topic + struct.pack("!H", self._packet_id) + payload))

    def _write(self, data: bytes) -> None:
        if data and self._transport is not None:
            self._wrote_at_s = time.monotonic()
            self._transport.write(data)


async def _until(true: Callable[[], bool], timeout_s: float) -> None:
    deadline = time.monotonic() + timeout_s
    while not true() and time.monotonic() < deadline:  # noqa: ASYNC110 - 10,000 devices would each set an event
        await asyncio.sleep(0.05)


class Fleet:
    """All devices of this process."""

    def __init__(
        self, host: str, port: int, devices: list[Device], random_: random.Random, connection_type: type[Connection]
    ) -> None:
        self._connection_type = connection_type
        self._address = (host, port)
        self._devices = devices
        self._random = random_
        self._connections: dict[int, Connection] = {}
        self._handshakes = asyncio.Semaphore(HANDSHAKES)
        self.connects = self.refused = 0
        self.late_s = 0.0
        """By how much at most this process came too late to something: then latencies are its own."""

    async def _live(self, device: Device) -> None:
        loop = asyncio.get_running_loop()
        while True:
            async with self._handshakes:
                try:
                    _, made = await asyncio.wait_for(
                        loop.create_connection(lambda: self._connection_type(device), *self._address), 10
                    )
                except OSError, TimeoutError:
                    self.refused += 1
                    await asyncio.sleep(1 + self._random.random())
                    continue
                self.connects += 1
                self._connections[device.number] = made
                await asyncio.wait([made.answered, made.ended], timeout=10, return_when=asyncio.FIRST_COMPLETED)
            await made.ended
            await asyncio.sleep(1 + self._random.random())

    async def _tick(self) -> None:
        while True:
            due_s = time.monotonic() + 1
            await asyncio.sleep(1)
            now_s = time.monotonic()
            self.late_s = max(self.late_s, now_s - due_s)
            for connection in list(self._connections.values()):
                connection.tick(now_s)

    async def _make(self, device: Device, batches: int, interval_s: float) -> None:
        first_s = time.monotonic() + self._random.uniform(0, interval_s)
        for number in range(batches):
            # The times are fixed in advance, so that a late batch does not lower the rate.
            await asyncio.sleep(first_s + number * interval_s - time.monotonic())
            device.make(time.monotonic(), time.time_ns() // 1000)
            self._connections[device.number].send()

    async def run(self, batches: int, interval_s: float, connect_s: float, drain_s: float) -> dict[str, object]:
        """Connect, tell, wait for the word, make the batches, wait until all are covered."""
        began_s = time.monotonic()
        lives = [asyncio.create_task(self._live(device)) for device in self._devices]
        lives.append(asyncio.create_task(self._tick()))
        await _until(lambda: all(device.welcome for device in self._devices), connect_s)
        welcome = sum(device.welcome for device in self._devices)
        connected_s = time.monotonic() - began_s
        print(json.dumps({"ready": welcome, "connected_s": connected_s, "refused": self.refused}), flush=True)
        self.late_s = 0.0
        if await asyncio.to_thread(sys.stdin.readline) == "go\n":
            makes = [self._make(device, batches, interval_s) for device in self._devices]
            await asyncio.gather(*makes)
            await _until(lambda: all(device.drained for device in self._devices), drain_s)
            print(json.dumps({"drained": sum(device.drained for device in self._devices)}), flush=True)
            await asyncio.to_thread(sys.stdin.readline)
        for task in lives:
            task.cancel()
        for connection in self._connections.values():
            connection.close()
        await asyncio.sleep(0)
        return {
            "latencies_s": [round(each, 4) for device in self._devices for each in device.latencies_s],
            "undrained": sum(not device.drained for device in self._devices),
            "sent_again": sum(device.sent_again for device in self._devices),
            "connects": self.connects,
            "late_s": self.late_s,
        }


def main(device_type: type[Device] = Device, connection_type: type[Connection] = Connection) -> int:
    """Parse the command line and live so many devices."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--host", default="127.0.0.1")
    parser.add_argument("--port", type=int, required=True)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--count", type=int, default=1000)
    parser.add_argument("--batches", type=int, default=3)
    parser.add_argument("--rows", type=int, default=ROWS, help="in each batch")
    parser.add_argument("--interval-s", type=float, default=10.0)
    parser.add_argument("--connect-s", type=float, default=60.0, help="time for all to be answered")
    parser.add_argument("--drain-s", type=float, default=30.0, help="time for all batches to be covered")
    parser.add_argument("--seed", type=int, default=1)
    arguments = parser.parse_args()
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    time_us = time.time_ns() // 1000
    numbers = range(arguments.first, arguments.first + arguments.count)
    devices = [device_type(number, new_epoch(time_us, secrets.randbits(32), 0), arguments.rows) for number in numbers]

    async def live() -> dict[str, object]:
        random_ = random.Random(arguments.seed + arguments.first)
        fleet = Fleet(arguments.host, arguments.port, devices, random_, connection_type)
        return await fleet.run(arguments.batches, arguments.interval_s, arguments.connect_s, arguments.drain_s)

    print(json.dumps(asyncio.run(live())), flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
