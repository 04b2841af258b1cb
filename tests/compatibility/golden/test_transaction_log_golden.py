"""A lake of golden files remains readable, and any document of a newer version in it is rejected."""

import re
import zlib
from pathlib import Path

import msgspec
import pytest

import lake
from edgewater.errors import StopError
from edgewater.system.clock import ManualClock
from lake.stores import paths
from lake.transaction_log.identity import _Identity
from lake.transaction_log.records import RECORD_FORMAT, VERSION, encode_checksummed
from tests.simulation.lake_transaction.sabotages import Edit, Sabotage, sabotaged
from tests.support.data.lake_log import AT_US

GOLDEN = Path(__file__).parent / "transaction-log"
RECORDS = [paths.transaction_path(number) for number in range(1, 7)]
CHECKPOINT = paths.checkpoint_path(6)
NEWER = {
    paths.IDENTITY: "lake.json is in version 4 of edgewater-lake, this Edgewater reads up to 1",
    RECORDS[5]: "transaction 6 is in version 4 of edgewater-transaction, this Edgewater reads up to 3",
    CHECKPOINT: "checkpoint 6 is in version 4 of edgewater-checkpoint, this Edgewater reads up to 3",
}
"""Which documents exist in a newer version, and what is said of each."""


def _golden(path: str, folder: Path = GOLDEN) -> bytes:
    return (folder / path.removeprefix("transactions/")).read_bytes()


def newer(content: bytes) -> bytes:
    """Return the document as version 4, with an extra member and a valid checksum."""
    text = content[:-21].replace(b'"version":1', b'"version":4', 1) + b',"quorum":3'
    return text + b',"crc32":"%08x"}\n' % zlib.crc32(text)


@pytest.fixture
def root(tmp_path: Path) -> Path:
    """A copy of the golden lake."""
    for path in (paths.IDENTITY, *RECORDS, CHECKPOINT):
        target = tmp_path / path
        target.parent.mkdir(parents=True, exist_ok=True)
        target.write_bytes(_golden(path))
    return tmp_path


def _opened(root: Path) -> lake.Lake:
    return lake.open(root, clock=ManualClock(AT_US))


def test_golden_lake_reads_the_same_from_checkpoint_and_records(root: Path) -> None:
    progress = _opened(root)._commits.progress()
    assert (progress.transaction, progress.published, progress.waiting) == (4, 2, 1)
    assert progress.chains == (("readings", 0), ("readings", 1))
    head = _opened(root)._commits.read_position("readings", 0)
    assert (head.transaction, head.offset, head.state) == (2, 42, b"\x00state")
    assert _opened(root).snapshot().versions == {"readings": 1}
    (root / CHECKPOINT).unlink()
    assert _opened(root)._commits.progress() == progress
    assert [reason for _, reason in _opened(root)._commits.records()] == [None] * 5 + ["decided"]


@pytest.mark.parametrize("path", [paths.IDENTITY, *RECORDS, CHECKPOINT])
def test_every_document_has_its_format_and_the_current_version(path: str) -> None:
    document = msgspec.json.decode(_golden(path))
    assert document["version"] == VERSION == 1
    assert document["format"].startswith("edgewater-")


def test_lake_identity_matches_the_golden_bytes() -> None:
    identity = _Identity("edgewater-lake", VERSION, "4d" * 16, AT_US, 65_536, 3_600)
    assert encode_checksummed(identity) == _golden(paths.IDENTITY)


@pytest.mark.parametrize("kind", ["lease", "decision", "abort", "publication"])
def test_every_record_kind_has_a_golden_example(kind: str) -> None:
    assert kind in {msgspec.json.decode(_golden(path))["body"]["kind"] for path in RECORDS}


@pytest.mark.parametrize("path", NEWER)
def test_newer_golden_documents_are_the_version_1_documents_upgraded(path: str) -> None:
    assert _golden(path, GOLDEN / "newer") == newer(_golden(path))


@pytest.mark.parametrize("path", NEWER)
def test_newer_document_stops_reading_and_writing(path: str, root: Path) -> None:
    if path == RECORDS[5]:
        (root / CHECKPOINT).unlink()
    (root / path).write_bytes(_golden(path, GOLDEN / "newer"))
    message = re.escape(NEWER[path]) + "; upgrade Edgewater wherever it uses this lake"
    for use in (
        lambda: _opened(root).snapshot(),
        lambda: _opened(root)._commits.read_position("readings", 0),
        lambda: _opened(root)._commits.prepare({}),
        lambda: _opened(root)._commits.publish(),  # noqa: PLW0108 - opening is what fails
    ):
        with pytest.raises(StopError, match=message):
            use()


def test_newer_record_stops_an_open_lake_from_writing(root: Path) -> None:
    here = _opened(root)
    assert here._commits.progress().transaction == 4
    (root / paths.transaction_path(7)).write_bytes(newer(_golden(RECORDS[4])).replace(b'"number":5', b'"number":7'))
    with pytest.raises(StopError, match="transaction 7 is damaged"):
        here._commits.progress()
    text = _golden(RECORDS[4])[:-21].replace(b'"version":1,"number":5', b'"version":4,"number":7')
    (root / paths.transaction_path(7)).write_bytes(text + b',"crc32":"%08x"}\n' % zlib.crc32(text))
    for use in (here._commits.progress, here._commits.publish, here.snapshot, here.close):
        with pytest.raises(StopError, match="transaction 7 is in version 4"):
            use()
    assert not (root / paths.transaction_path(8)).exists()


def test_newer_record_would_be_misread_without_the_version_check(root: Path) -> None:
    """The newer record has every member of the old one, so only its version protects an old reader."""
    (root / CHECKPOINT).unlink()
    (root / RECORDS[5]).write_bytes(_golden(RECORDS[5], GOLDEN / "newer"))
    edit = Edit("lake.transaction_log.records:_check_head", "if head.version > newest:", "if False:")
    with sabotaged(Sabotage("a newer version is refused", (edit,), "")):
        assert _opened(root)._commits.records()[5][0].version == 4


def test_version_0_is_rejected(root: Path) -> None:
    text = _golden(RECORDS[0])[:-21].replace(b'"version":1', b'"version":0')
    (root / CHECKPOINT).unlink()
    (root / RECORDS[0]).write_bytes(text + b',"crc32":"%08x"}\n' % zlib.crc32(text))
    with pytest.raises(StopError, match=f"transaction 1 is in version 0 of {RECORD_FORMAT}"):
        _opened(root)._commits.progress()
