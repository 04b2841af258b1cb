"""Chunk sizes, lost replies and resumed downloads."""

import random
import threading
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from edge_agent.deployments import downloads
from edge_agent.deployments.downloads import SYNC_BYTES, ChunkPacer, Downloader, DownloadInterruptedError
from edgewater.errors import RetryError
from edgewater.protocol.deployments import CHUNK_BYTES_MAX, Chunk, ChunkRefusal, ChunkRequest
from edgewater.protocol.releases import describe_blob
from edgewater.system.clock import ManualClock

CONTENT = random.Random(0).randbytes(700_000)
BLOB = describe_blob(CONTENT)


def serve(request: ChunkRequest) -> Chunk:
    return Chunk(request.digest, request.offset, CONTENT[request.offset : request.offset + request.length])


def download(path: Path, answer: Callable[[Downloader, ChunkRequest], None]) -> list[ChunkRequest]:
    requests = []

    def send(request: ChunkRequest) -> None:
        requests.append(request)
        answer(downloader, request)

    downloader = Downloader(send, ManualClock())
    downloader.download(BLOB, path, lambda _: None)
    assert path.read_bytes() == CONTENT
    return requests


@pytest.mark.parametrize("round_trip_s", [0.01, 0.8])
@pytest.mark.parametrize("bytes_per_s", [8_000, 16_000, 100_000, 10_000_000])
def test_chunks_fill_a_fast_link_and_occupy_a_slow_one_briefly(bytes_per_s: int, round_trip_s: float) -> None:
    pacer, lengths = ChunkPacer(), []
    for _ in range(50):
        lengths.append(pacer.length)
        pacer.record_reply(round_trip_s + pacer.length / bytes_per_s, pacer.length)
    assert max(lengths) / bytes_per_s < 1.1
    assert lengths[-1] >= min(CHUNK_BYTES_MAX, bytes_per_s / 4)


class SlowController(threading.Condition):
    """Answers every request over a slow link. It replaces the downloader's condition, to wait in simulated time."""

    def __init__(self, kbit_per_s: int, round_trip_s: float) -> None:
        super().__init__()
        self._bytes_per_s = 125 * kbit_per_s
        self.round_trip_s = round_trip_s
        self._clock = ManualClock()
        self._replies: deque[tuple[float, Chunk]] = deque()
        self._free_at_s = 0.0
        self.sent_bytes = 0
        self.downloader = Downloader(self._on_request, self._clock)
        self.downloader._changed = self

    def _on_request(self, request: ChunkRequest) -> None:
        start_s = max(self._free_at_s, self._clock.monotonic_s() + self.round_trip_s)
        self._free_at_s = start_s + request.length / self._bytes_per_s
        self._replies.append((self._free_at_s, serve(request)))
        self.sent_bytes += request.length

    def wait_for(self, predicate: Callable[[], Any], timeout: Any = None) -> Any:
        until_s = self._clock.monotonic_s() + timeout
        while not predicate() and self._clock.monotonic_s() < until_s:
            self._clock.advance(0.05)
            if self._replies and self._replies[0][0] <= self._clock.monotonic_s():
                self.downloader.on_reply(self._replies.popleft()[1])


@pytest.mark.parametrize("round_trip_s", [0.1, 1.0, 4.0])
@pytest.mark.parametrize("kbit_per_s", [6, 10, 12, 32, 256])
def test_slow_link_carries_a_download_about_once(tmp_path: Path, kbit_per_s: int, round_trip_s: float) -> None:
    controller = SlowController(kbit_per_s, round_trip_s)
    controller.downloader.download(describe_blob(CONTENT[:100_000]), tmp_path / "file", lambda _: None)
    assert controller.sent_bytes < 110_000


@pytest.mark.parametrize("manifest_bytes", [0, 400], ids=["first file", "after a small file"])
def test_first_full_chunk_is_not_repeated_behind_a_backlog(tmp_path, manifest_bytes):
    controller = SlowController(12, 1.0)
    controller.downloader.download(describe_blob(CONTENT[:manifest_bytes]), tmp_path / "manifest", lambda _: None)
    controller.round_trip_s = 6.0  # Requests now wait behind rows.
    controller.downloader.download(describe_blob(CONTENT[:20_000]), tmp_path / "file", lambda _: None)
    assert controller.sent_bytes == manifest_bytes + 20_000


def test_quick_replies_do_not_make_the_next_wait_behind_rows_a_timeout():
    # Measured at 12 kbit/s beside a backlog: a reply takes 3.8 s, plus the time that its request waits behind rows.
    pacer = ChunkPacer()
    for elapsed_s in [6.8, 3.8, 4.6, 3.8, 3.8, 3.8, 3.8, 16.0, 3.8, 16.0]:
        assert elapsed_s < pacer.timeout_s
        pacer.record_reply(elapsed_s, pacer.length)


def test_timeout_forgets_a_slow_reply_after_a_while_and_a_lost_one_at_once():
    pacer = ChunkPacer()
    for elapsed_s in [5.0, *[0.01] * downloads.RECENT_REPLIES]:
        pacer.record_reply(elapsed_s, pacer.length)
    assert pacer.timeout_s == downloads.TIMEOUT_MIN_S
    pacer.record_timeout()
    pacer.record_reply(2.01, pacer.length)
    assert pacer.timeout_s > 2.01
    pacer.record_reply(0.01, pacer.length)
    assert pacer.timeout_s == downloads.TIMEOUT_MIN_S


def test_chunks_shrink_when_the_link_slows_down_or_loses_them() -> None:
    pacer = ChunkPacer()
    for _ in range(10):
        pacer.record_reply(0.01, pacer.length)
    pacer.record_reply(0.6, pacer.length)
    pacer.record_timeout()
    assert pacer.length == CHUNK_BYTES_MAX // 4


def test_download_survives_lost_late_and_repeated_replies_and_a_busy_controller(
    tmp_path: Path, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(downloads, "TIMEOUT_FIRST_S", 0.001)
    monkeypatch.setattr(downloads, "TIMEOUT_MIN_S", 0.001)
    monkeypatch.setattr(downloads, "TIMEOUT_MAX_S", 0.001)
    generator, sent = random.Random(seed), []

    def answer(downloader: Downloader, request: ChunkRequest) -> None:
        sent.append(serve(request))
        others = [generator.choice(sent), Chunk("0" * 64, request.offset, b"x"), ChunkRefusal(request.digest, 0)]
        for reply in generator.sample([sent[-1], sent[-1], *others], generator.randrange(4)):
            downloader.on_reply(reply)

    download(tmp_path / "file", answer)


def test_interrupted_download_resumes_from_its_last_sync(tmp_path: Path) -> None:
    def answer(downloader: Downloader, request: ChunkRequest) -> None:
        downloader.interrupt(request.offset > 2 * SYNC_BYTES)
        if request.offset <= 2 * SYNC_BYTES:
            downloader.on_reply(serve(request))

    with pytest.raises(DownloadInterruptedError):
        download(tmp_path / "file", answer)
    with (tmp_path / "file.part").open("ab") as file:
        file.write(b"torn")
    requests = download(tmp_path / "file", lambda downloader, request: downloader.on_reply(serve(request)))
    assert requests[0].offset == 2 * SYNC_BYTES


def test_altered_file_is_discarded(tmp_path: Path) -> None:
    def answer(downloader: Downloader, request: ChunkRequest) -> None:
        downloader.on_reply(serve(request) if request.offset else Chunk(request.digest, 0, bytes(request.length)))

    with pytest.raises(RetryError, match="arrived with the wrong digest"):
        download(tmp_path / "file", answer)
    assert not list(tmp_path.iterdir())
