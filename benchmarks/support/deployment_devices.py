"""Simulate many devices that accept deployments, in one thread. `deployments.py` uses them.

Each device has its own certificate and TLS connection. It paces its requests with the agent's code, reports as often as
an agent, and checks each file against its digest. It keeps only the digests, checks no signature and runs no function.
"""

import asyncio
import contextlib
import hashlib
import secrets
import ssl
import struct
import threading
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from benchmarks.support.simulated_devices import packet, text
from edge_agent.deployments.device_platform import detect_platform
from edge_agent.deployments.downloads import ChunkPacer
from edge_agent.deployments.service import PROGRESS_INTERVAL_S, REPORT_GAP_S
from edgewater.protocol import deployments as protocol
from edgewater.protocol.releases import Blob, decode_manifest, release_version, select_wheels
from edgewater.tls.identity_files import AUTHORITIES, CERTIFICATE, KEY
from stream_jobs.ingest.mqtt_client.packets import PacketBuffer, Publish

_HANDSHAKES = 20
_PLATFORM = detect_platform()
_CONNECT = 0x10
_CONNACK = 0x20
_PUBLISH = 0x30
_SUBSCRIBE = 0x82
_SUBACK = 0x90


class SimulatedDevice(asyncio.Protocol):
    """A device with one deployment, named after its `identity` folder. Byte counts are of MQTT, without TLS."""

    def __init__(self, identity: Path) -> None:
        self.name = identity.name
        self.identity = identity
        self.deployment: protocol.DeploymentReport | None = None
        self.sent_bytes = self.received_bytes = self.timeouts = 0
        self.problem = ""
        self._certificate = (identity / CERTIFICATE).read_text("ascii")
        self._nonce = secrets.token_bytes(protocol.NONCE_BYTES)
        self._state_id = ""
        self._packets = PacketBuffer()
        self._pacer = ChunkPacer()
        self._files: set[Blob] = set()
        self._replies: asyncio.Queue[protocol.Chunk | protocol.ChunkRefusal] = asyncio.Queue()
        self._report_due = asyncio.Event()
        self._installing: asyncio.Task[None] | None = None
        self._desired: protocol.DesiredDeployment | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport
        self._send(_CONNECT, text("MQTT") + bytes([4, 2]) + struct.pack("!H", 120) + text(self.name))

    def connection_lost(self, error: Exception | None) -> None:
        self.problem = self.problem or f"its connection ended ({error})"

    def data_received(self, data: bytes) -> None:
        self.received_bytes += len(data)
        self._packets.add(data)
        while (received := self._packets.next_packet()) is not None:
            if isinstance(received, Publish):
                self._handle_message(received.payload)
            elif received[0] == _CONNACK:
                self._send(_SUBSCRIBE, b"\x00\x01" + text(protocol.desired_topic(self.name)) + b"\x00")
            elif received[0] == _SUBACK:
                self._report_due.set()

    def _send(self, kind: int, body: bytes) -> None:
        data = packet(kind, body)
        self.sent_bytes += len(data)
        self.transport.write(data)

    def _publish(self, message: protocol.Report | protocol.ChunkRequest) -> None:
        self._send(_PUBLISH, text(protocol.reported_topic(self.name)) + protocol.encode(message))

    def _handle_message(self, payload: bytes) -> None:
        message = protocol.decode_from_controller(payload)
        if isinstance(message, protocol.Chunk | protocol.ChunkRefusal):
            self._replies.put_nowait(message)
            return
        self._report_due.set()
        if isinstance(message, protocol.SignedState) and message.nonce == self._nonce:
            state = protocol.decode_state(message.state)
            self._state_id = state.id
            self._nonce = secrets.token_bytes(protocol.NONCE_BYTES)
            if state.deployments and state.deployments[0] != self._desired:
                self._desired = state.deployments[0]
                self._set_state(self._desired, protocol.DOWNLOADING)
                if self._installing is not None:
                    self._installing.cancel()
                self._installing = asyncio.create_task(self._install(self._desired))

    def _set_state(self, desired: protocol.DesiredDeployment, state: str) -> None:
        assert desired.release is not None, "the benchmark removes nothing"
        current = (self.deployment.current_revision, self.deployment.version) if self.deployment else (0, "")
        if state == protocol.RUNNING:
            current = (desired.revision, release_version(desired.release.digest))
        self.deployment = protocol.DeploymentReport(desired.name, desired.revision, state, desired.attempt, *current)
        self._report_due.set()

    async def report_forever(self) -> None:
        while True:
            is_downloading = self.deployment is not None and self.deployment.state == protocol.DOWNLOADING
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(PROGRESS_INTERVAL_S if is_downloading else protocol.REPORT_INTERVAL_S):
                    await self._report_due.wait()
            self._report_due.clear()
            deployments = () if self.deployment is None else (self.deployment,)
            self._publish(protocol.Report(self._nonce, _PLATFORM, self._state_id, deployments, self._certificate))
            await asyncio.sleep(REPORT_GAP_S)

    async def _install(self, desired: protocol.DesiredDeployment) -> None:
        assert desired.release is not None, "the benchmark removes nothing"
        manifest = decode_manifest(await self._download(desired.release))
        for file in (*manifest.files, *select_wheels(manifest, _PLATFORM)):
            if file.blob not in self._files:
                await self._download(file.blob)
                self._files.add(file.blob)
        self._set_state(desired, protocol.RUNNING)

    async def _download(self, blob: Blob) -> bytes:
        content = bytearray()
        while len(content) < blob.size:
            request = protocol.ChunkRequest(
                blob.digest, len(content), min(self._pacer.length, blob.size - len(content))
            )
            sent_at_s = time.monotonic()
            reply = await self._exchange(request)
            if isinstance(reply, protocol.Chunk):
                self._pacer.record_reply(time.monotonic() - sent_at_s, len(reply.data))
                content += reply.data
            elif reply is None:
                self.timeouts += 1
                self._pacer.record_timeout()
            else:
                self.problem = self.problem or reply.reason
                await asyncio.sleep(reply.retry_after_s)
        if hashlib.sha256(content).hexdigest() != blob.digest:
            self.problem = f"the file {blob.digest} arrived with the wrong digest"
        return bytes(content)

    async def _exchange(self, request: protocol.ChunkRequest) -> protocol.Chunk | protocol.ChunkRefusal | None:
        self._replies = asyncio.Queue()  # Like an agent, drop the replies that came while no request was open.
        self._publish(request)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._pacer.timeout_s):
                while True:
                    reply = await self._replies.get()
                    is_late = isinstance(reply, protocol.Chunk) and reply.offset != request.offset
                    if reply.digest == request.digest and not is_late:
                        return reply
        return None


async def _run_device(device: SimulatedDevice, port: int, handshakes: asyncio.Semaphore) -> None:
    async with handshakes:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(device.identity / AUTHORITIES)
        context.load_cert_chain(device.identity / CERTIFICATE, device.identity / KEY)
        await asyncio.get_running_loop().create_connection(lambda: device, "127.0.0.1", port, ssl=context)
    try:
        await device.report_forever()
    finally:
        device.transport.abort()


@contextlib.contextmanager
def run_devices(identities: Sequence[Path], port: int) -> Iterator[list[SimulatedDevice]]:
    """Connect one device for each identity folder to the broker on this machine, until the block ends."""
    devices = [SimulatedDevice(identity) for identity in identities]
    stop = threading.Event()

    async def run() -> None:
        handshakes = asyncio.Semaphore(_HANDSHAKES)
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(_run_device(device, port, handshakes)) for device in devices]
            await asyncio.to_thread(stop.wait)
            for task in tasks:
                task.cancel()

    thread = threading.Thread(target=asyncio.run, args=(run(),))
    thread.start()
    try:
        yield devices
    finally:
        stop.set()
        thread.join()
