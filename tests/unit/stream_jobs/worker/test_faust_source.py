"""Faust as Edgewater uses it, without a log."""

from __future__ import annotations

import asyncio
import pickle
import subprocess
import sys
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from faust.exceptions import FaustError
from faust.serializers import codecs
from faust.transport.consumer import Consumer

from edgewater.protocol.topics import LOG_BATCHES
from stream_jobs.worker.faust_source import FaustSource, _LakeConsumer, _Unread, remove_pickle
from stream_jobs.worker.settings import WorkerSettings
from tests.kit.wait import DEADLINE_S

ROOT = Path(__file__).resolve().parents[4]


def test_no_codec_unpickles() -> None:
    """After start-up no codec is left that unpickles; asking for one runs nothing."""
    remove_pickle()
    assert [name for name in codecs.codecs if "pickle" in name] == []
    with pytest.raises((LookupError, FaustError, ImportError)):
        codecs.loads("pickle", pickle.dumps("x"))


def test_who_reads_the_log_has_removed_them(monkeypatch: pytest.MonkeyPatch) -> None:
    """Whatever Faust has brought since."""
    monkeypatch.setitem(codecs.codecs, "pickle", codecs.codecs["raw"])
    FaustSource(WorkerSettings(), "default")
    assert "pickle" not in codecs.codecs


def test_raw_bytes_pass_untouched() -> None:
    """Values are taken as the bytes they are."""
    assert codecs.loads("raw", b"\x80\x04") == b"\x80\x04"


def test_faust_remembers_no_offsets() -> None:
    """What Faust notes as read is forgotten, so that it delivers again after a seek."""
    unread = _Unread()
    unread["tp"] = 5  # type: ignore[index]
    unread.update({"tp": 7})
    assert unread["tp"] is None  # type: ignore[index]
    assert unread.pop("tp", None) is None  # type: ignore[call-overload]


def test_what_is_overridden_is_still_there() -> None:
    """Faust has the methods that we replace; a new version without them must be looked at."""
    for name in ("perform_seek", "on_partitions_revoked", "force_commit", "verify_all_partitions_active", "_seek"):
        assert callable(getattr(Consumer, name))
    for name in ("perform_seek", "on_partitions_revoked", "force_commit", "verify_all_partitions_active"):
        assert name in vars(_LakeConsumer)


def test_a_faust_that_does_not_end_keeps_nobody(monkeypatch: pytest.MonkeyPatch) -> None:
    """`run` ends with `close`, though the log may not answer who leaves."""

    async def story() -> None:
        source = FaustSource(WorkerSettings(), "default")
        for_ever = asyncio.Event()
        for name in ("stop", "wait_until_stopped"):
            monkeypatch.setattr(source._app, name, for_ever.wait)
        monkeypatch.setattr(source._app, "start", AsyncMock())
        running = asyncio.create_task(source.run())
        await asyncio.sleep(0)
        await source.close(0.0)
        await asyncio.wait_for(running, DEADLINE_S)

    asyncio.run(story())


@pytest.mark.slow
def test_only_one_module_imports_faust() -> None:
    """The rest of the worker runs without Faust (a fresh interpreter shows it)."""
    code = (
        "import sys; import stream_jobs.worker.service, stream_jobs.worker.lake_writer, stream_jobs.cli.worker, "
        "stream_jobs.jobs.job; sys.exit('faust' in sys.modules or 'aiokafka' in sys.modules)"
    )
    assert subprocess.run([sys.executable, "-c", code], cwd=ROOT, check=False).returncode == 0


def test_the_group_is_joined_without_a_pause() -> None:
    """Faust's second for tables takes no turn of the loop, and the topic is known before any agent runs."""

    async def attached() -> None:
        source = FaustSource(WorkerSettings(), "default")
        source.attach(AsyncMock())
        assert LOG_BATCHES in await source._app.topics._update_indices()
        with pytest.raises(StopIteration):
            source._app.tables.sleep(1.0).send(None)

    asyncio.run(attached())
