"""Answer the requests of devices for the files of their releases.

Guarantees: a device gets only files of the releases in its own desired state.

Limits: at most DOWNLOADS_MAX devices download at once; the others are told to ask again. A device keeps its slot until
it reports that it has finished, or has not asked for IDLE_S. The more devices wait, the later they are told to ask
again, so that their requests do not crowd out the downloads. At most WAITING_MAX devices are admitted to wait, because
each also reports every few seconds. A file of up to SMALL_FILE_BYTES, such as a changed source file, needs no slot.
"""

import random
from collections import OrderedDict

from edgewater.errors import RejectError
from edgewater.limits import KIB
from edgewater.protocol.deployments import Chunk, ChunkRefusal, ChunkRequest

from .files import FileStore
from .plans import DevicePlan

DOWNLOADS_MAX = 100
WAITING_MAX = 250
SMALL_FILE_BYTES = 16 * KIB
IDLE_S = 15.0
_BUSY_RETRY_S = 2.0
_BUSY_RETRY_MAX_S = 20.0  # Agents wait for at most 30 s.
_BUSY_REQUESTS_PER_S = 40
_REFUSED_RETRY_S = 5.0


class Downloads:
    """The devices that are downloading."""

    def __init__(self, files: FileStore, generator: random.Random) -> None:
        self._files = files
        self._generator = generator
        self._asked_at_s = OrderedDict[str, float]()
        self._waiting_since_s = OrderedDict[str, float]()
        self.sent_bytes = 0

    def answer(self, device: str, plan: DevicePlan, request: ChunkRequest, now_s: float) -> Chunk | ChunkRefusal:
        """Return the requested part of a file, or the reason why not."""
        try:
            size = self._find_size(plan, request.digest)
            if request.offset >= size:
                raise RejectError("the request starts after the end of the file")
            needs_slot = size > SMALL_FILE_BYTES or device in self._asked_at_s
            if needs_slot and not self._take_slot(device, now_s):
                return ChunkRefusal(request.digest, self._choose_retry_delay_s(device, now_s))
            if not (data := self._read(request)):
                raise RejectError("the controller's copy of a file is missing or damaged; deploy again")
        except RejectError as error:
            return ChunkRefusal(request.digest, _REFUSED_RETRY_S, str(error)[:400])
        except OSError as error:
            return ChunkRefusal(
                request.digest, _REFUSED_RETRY_S, f"the controller cannot read a file: {error.strerror}"
            )

        self.sent_bytes += len(data)
        return Chunk(request.digest, request.offset, data)

    def admit(self, device: str, now_s: float) -> bool:
        """Return False if too many devices wait for this one to be told of a new release now."""
        if device in self._asked_at_s:
            return True
        if device not in self._waiting_since_s and self._count_waiting(now_s) >= WAITING_MAX:
            return False
        self._waiting_since_s.setdefault(device, now_s)
        return True

    def finish(self, device: str) -> None:
        self._asked_at_s.pop(device, None)
        self._waiting_since_s.pop(device, None)

    def _count_waiting(self, now_s: float) -> int:
        _drop_older(self._waiting_since_s, now_s - 2 * _BUSY_RETRY_MAX_S)
        return len(self._waiting_since_s)

    def _read(self, request: ChunkRequest) -> bytes:
        try:
            return self._files.read(request.digest, request.offset, request.length)
        except FileNotFoundError:
            return b""

    def _find_size(self, plan: DevicePlan, digest: str) -> int:
        reason = "the file is not part of this device's desired state"
        for name, assignment in plan.assignments.items():
            if assignment.content is not None and name not in plan.withheld:
                try:
                    if digest in (sizes := self._files.list_release(assignment.content.release.digest)):
                        return sizes[digest]
                except RejectError as error:  # One damaged release must not block the device's others.
                    reason = str(error)
        raise RejectError(reason)

    def _take_slot(self, device: str, now_s: float) -> bool:
        slots = self._asked_at_s
        _drop_older(slots, now_s - IDLE_S)
        self._waiting_since_s.pop(device, None)
        if device not in slots and len(slots) >= DOWNLOADS_MAX:
            return False
        slots[device] = now_s
        slots.move_to_end(device)
        return True

    def _choose_retry_delay_s(self, device: str, now_s: float) -> float:
        self._waiting_since_s[device] = now_s
        mean_s = min(max(_BUSY_RETRY_S, self._count_waiting(now_s) / _BUSY_REQUESTS_PER_S), _BUSY_RETRY_MAX_S)
        return mean_s * self._generator.uniform(0.5, 1.5)


def _drop_older(times_s: OrderedDict[str, float], limit_s: float) -> None:
    while times_s and next(iter(times_s.values())) < limit_s:
        times_s.popitem(last=False)
