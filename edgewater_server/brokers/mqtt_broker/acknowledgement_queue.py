"""Hold one connection's PUBACKs and PUBRECs until their messages are synced, for `sync_before_ack`.

Guarantees: they leave in the order of the messages (MQTT 5, section 4.6), so one that needs no sync waits for those
before it, and those of one run leave together. No other packet waits.

Limits: nothing is read from a client that has more messages in flight than there are packet ids.
"""

import asyncio
from collections.abc import Sequence

import msgspec

from .packet_stream import PacketStream
from .subscriber_queues import PACKET_IDS


class _Held(msgspec.Struct, frozen=True):
    """The acknowledgements of one run, and how many they are."""

    packets: bytes
    count: int
    syncs: Sequence[asyncio.Future[None]]


class AcknowledgementQueue:
    """Its length is the number of messages whose acknowledgements are held."""

    def __init__(self, stream: PacketStream) -> None:
        self._stream = stream
        self._held: list[_Held] = []
        self._count = 0
        self._sent_at_s = stream.now()

    def __len__(self) -> int:
        return self._count

    @property
    def room(self) -> int:
        """How many messages the next run may have. The one beyond the limit makes the client wait."""
        return max(1, PACKET_IDS + 1 - self._count)

    @property
    def pause_s(self) -> float:
        """The time since the last acknowledgement left, or 0 while one is held."""
        return 0.0 if self._held else self._stream.now() - self._sent_at_s

    def restart_pause(self) -> None:
        self._sent_at_s = self._stream.now()

    def send_after(self, packets: Sequence[bytes], syncs: Sequence[asyncio.Future[None]]) -> None:
        """Send the packets once these syncs are done, and all earlier packets have left."""
        if not syncs and not self._held:
            self.restart_pause()
            self._stream.send(b"".join(packets))
            return

        self._held.append(_Held(b"".join(packets), len(packets), syncs))
        self._count += len(packets)
        if len(self._held) == 1:
            syncs[0].add_done_callback(self._on_synced)
        if self._count > PACKET_IDS:
            self._stream.wait()

    def _take_ready(self) -> list[bytes]:
        """Remove the packets that may leave, and watch the sync for which the others wait."""
        ready = []
        for held in self._held:
            if unfinished := [sync for sync in held.syncs if not sync.done()]:
                unfinished[0].add_done_callback(self._on_synced)
                break
            ready.append(held.packets)
            self._count -= held.count
        del self._held[: len(ready)]
        return ready

    def _on_synced(self, _sync: asyncio.Future[None]) -> None:
        was_full = self._count > PACKET_IDS
        if ready := self._take_ready():
            self.restart_pause()
            self._stream.send_last(b"".join(ready))
        if was_full and self._count <= PACKET_IDS:
            self._stream.resume()
