"""A release's outbox, journal, last good versions and repeated call remain. See `write_unattended_sample.py`."""

import hashlib
import os
from pathlib import Path

import msgspec
import pytest

from edgewater.protocol.batch_to_rows import decode_rows
from stream_jobs.ingest.mappings.outbox.files import OutboxFiles
from stream_jobs.ingest.mappings.outbox.records import merge_chain
from tests.compatibility.releases.release_commands import query, wait_for_rows
from tests.compatibility.releases.samples import list_stack_cases, releases_with, running_up, unpacked
from tests.compatibility.releases.write_unattended_sample import (
    ENERGY,
    FILES,
    JOURNAL_FOLDER,
    TOTALS,
    UNATTENDED_UP,
    VERSIONS,
    publish_energy,
    wait_for_repeats,
)

HEADER_BYTES = 8
CHECKSUM_BYTES = 32


def move_versions_to(folder):
    """The versions are found by absolute paths, so rewrite those, as docs/internals/last-good.md describes the file."""
    content = VERSIONS.read_bytes()
    entries = msgspec.msgpack.decode(content[HEADER_BYTES + CHECKSUM_BYTES :])
    for entry in entries:
        entry["path"] = os.path.join(bytes(folder), os.path.basename(entry["path"]))
        for modules in entry["modules"].values():
            modules["folder"] = bytes(folder)

    body = msgspec.msgpack.encode(entries)
    VERSIONS.write_bytes(content[:HEADER_BYTES] + hashlib.sha256(body).digest() + body)


@pytest.mark.parametrize("release", releases_with("unattended.tar.xz"), ids=lambda release: release.name)
def test_outbox_opens_with_the_rows_of_its_unconfirmed_batch(release, tmp_path):
    bodies, damages = OutboxFiles(unpacked(release, "unattended", tmp_path) / JOURNAL_FOLDER).load()
    (batch,) = (entry.to_entry() for entry in merge_chain(bodies).entries.values())

    assert damages == []
    assert [(row["name"], row["value"]) for row in decode_rows(batch.body, batch.rows)] == [("energy", 2.0)]


@pytest.mark.parametrize("release", list_stack_cases("unattended.tar.xz"))
def test_last_good_versions_start_the_replay_adds_no_row_and_the_call_is_repeated(release, tmp_path, monkeypatch):
    monkeypatch.chdir(unpacked(release, "unattended", tmp_path))
    move_versions_to(Path.cwd())
    for name in FILES:
        Path(name).write_text("broken (")
    wait_for_repeats(1)

    with running_up(*UNATTENDED_UP):
        # The journal is replayed first, so a duplicate would be stored before this row.
        publish_energy(4.0)
        wait_for_rows("SELECT max(value) FROM readings WHERE name = 'energy'", [[4.0]])
        assert query(ENERGY) == [[1.0], [2.0], [4.0]]
        wait_for_rows(TOTALS, [["ash-1", 7.0]])

        # Only the stored `run` shows that the function has restarted, and the repeat needs a new temperature.
        wait_for_repeats(2)
