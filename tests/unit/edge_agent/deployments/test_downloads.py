"""Chunk sizes, lost replies and resumed downloads."""

from __future__ import annotations

import random
from collections.abc import Callable
from pathlib import Path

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
