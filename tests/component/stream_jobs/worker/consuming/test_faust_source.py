"""Tests for the Faust integration that need no message log."""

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
from stream_jobs.worker.consuming.faust_source import (
    FaustSource,
    _LakeConsumer,
    remove_pickle_codecs,
)
from stream_jobs.worker.settings import WorkerSettings
from tests.support.wait import DEADLINE_S

ROOT = Path(__file__).resolve().parents[5]


def test_no_pickle_codec_remains_after_removal() -> None:
    remove_pickle_codecs()
    assert [name for name in codecs.codecs if "pickle" in name] == []
    with pytest.raises((LookupError, FaustError, ImportError)):
        codecs.loads("pickle", pickle.dumps("x"))


def test_creating_the_source_removes_pickle_codecs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(codecs.codecs, "pickle", codecs.codecs["raw"])
    FaustSource(WorkerSettings(), "default")
    assert "pickle" not in codecs.codecs


def test_raw_codec_leaves_bytes_unchanged() -> None:
    assert codecs.loads("raw", b"\x80\x04") == b"\x80\x04"


def test_overridden_faust_methods_still_exist() -> None:
    """A Faust release that moves these methods needs a review of the overrides."""
    for name in ("perform_seek", "on_partitions_revoked", "force_commit", "verify_all_partitions_active"):
        assert callable(getattr(Consumer, name))
        assert name in vars(_LakeConsumer)


def test_run_returns_after_close_even_if_faust_does_not_stop(monkeypatch: pytest.MonkeyPatch) -> None:

    async def scenario() -> None:
        source = FaustSource(WorkerSettings(), "default")
        for_ever = asyncio.Event()
        for name in ("stop", "wait_until_stopped"):
            monkeypatch.setattr(source._app, name, for_ever.wait)
        monkeypatch.setattr(source._app, "start", AsyncMock())
        running = asyncio.create_task(source.run())
        await asyncio.sleep(0)
        await source.close(0.0)
        await asyncio.wait_for(running, DEADLINE_S)

    asyncio.run(scenario())


def test_rest_of_the_worker_does_not_import_faust() -> None:
    code = (
        "import sys; import stream_jobs.worker.service, stream_jobs.worker.writing.lake_writer, "
        "stream_jobs.cli.worker, stream_jobs.jobs.job; sys.exit('faust' in sys.modules or 'aiokafka' in sys.modules)"
    )
    assert subprocess.run([sys.executable, "-c", code], cwd=ROOT, check=False).returncode == 0


def test_group_is_joined_without_fausts_startup_delays() -> None:

    async def attached() -> None:
        source = FaustSource(WorkerSettings(), "default")
        source.attach(AsyncMock())
        assert LOG_BATCHES in await source._app.topics._update_indices()
        with pytest.raises(StopIteration):
            source._app.tables.sleep(1.0).send(None)

    asyncio.run(attached())
