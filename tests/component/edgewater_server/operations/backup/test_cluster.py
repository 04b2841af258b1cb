"""Backing up and replacing a cluster's first host, and the commands that its further hosts refuse."""

import functools
import re
import secrets
import socket
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path

import msgspec
import pyarrow as pa
import pytest

from edgewater.errors import StopError
from edgewater.limits import SHARDS
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.wire import encode_batch, parse_message_header
from edgewater.status.services import UpStatus
from edgewater.status.status_file import StatusFile
from edgewater_server.brokers.mqtt_broker.journal import Journal, JournalState, read_journal
from edgewater_server.brokers.mqtt_broker.wire.incoming import Message
from edgewater_server.stack.hosts import checks
from edgewater_server.stack.hosts.replacement import check_generation
from edgewater_server.stack.last_run import LastRun
from edgewater_server.stack.stack import Stack
from edgewater_server.stack_files.configuration import StackConfig
from edgewater_server.stack_files.manifest import MANIFEST, read_manifest, write_manifest
from lake.commits import open_commits
from lake.snapshots.progress import ProgressStore
from lake.stores import object_store
from lake.tables.staging import PositionUpdate
from stream_jobs.cluster.hosts import HOST_NAME_FILE, HOSTS_FILE, Host
from stream_jobs.cluster.lake_digests import DIGESTS_POSITION
from tests.support.data.backups import DATA, Command, back_up, run_command
from tests.support.data.lake_rows import landed_rows, readings
from tests.support.services.moto_server import Moto

JOURNAL = Path("mqtt-journal/plant.journal")


@pytest.fixture
def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Command:
    """Run commands in the project of a cluster's first host."""
    monkeypatch.chdir(tmp_path)
    (DATA / HOSTS_FILE).parent.mkdir(parents=True)
    (DATA / HOSTS_FILE).write_bytes(msgspec.json.encode([Host("first", "a.example:8883"), Host("b", "b.example:8883")]))
    return functools.partial(run_command, capsys)


@pytest.mark.parametrize(
    "command",
    [
        "backup copies",
        "migrate",
        "devices erase pump-7 --yes",
        "devices delete-readings pump-* --yes",
        "devices remove pump-7 --yes",
        "devices replace pump-7 --yes",
        "console revoke anna",
    ],
)
def test_further_host_refuses_and_names_the_first(run: Command, command: str) -> None:
    (DATA / HOST_NAME_FILE).write_text("b\n")
    with pytest.raises(StopError, match=r"this is host:b .* on the first host, a\.example"):
        run(*command.split())


def store_mapped_row(lake: str, producer: str, epoch: int, mapping: str = "plant") -> None:
    """Commit a sensor's row as the worker would, in a partition of its own."""
    header = parse_message_header(encode_batch(b"rows", device=producer, epoch=epoch, seq=1, rows=1, stream="readings"))
    dedup = PartitionDedup(epoch, [epoch] * SHARDS)
    dedup.apply(0, 0, header)

    values = {"epoch": epoch, "function": f"mapping.{mapping}", "received_at": datetime.now(UTC)}
    template = readings(1)
    rows = pa.Table.from_pylist([template.to_pylist()[0] | values], template.schema)
    position = PositionUpdate(
        job="readings",
        partition=epoch,
        origin_transaction=0,
        offset=1,
        topic_id="topic",
        last_record_crc=None,
        state=dedup.to_bytes(),
    )
    with open_commits(lake, create=True) as commits:
        commits.write({"readings": rows}, [position])


def list_objects(moto: Moto, lake: str) -> bytes:
    listing = moto.list_bucket(lake.split("/")[2], "list-type=2&max-keys=1000")
    assert b"<IsTruncated>false" in listing
    return listing


@pytest.fixture
def lake(run: Command, moto: Moto, monkeypatch: pytest.MonkeyPatch) -> str:
    """The lake of a stopped first host, which has one row, and whose journal has one more message."""
    for name, value in moto.environment().items():
        monkeypatch.setenv(name, value)
    bucket = f"cluster-{secrets.token_hex(4)}"
    moto.make_bucket(bucket)
    url = f"s3://{bucket}/lake"
    store_mapped_row(url, "mapping.mapping.0", 1)
    StatusFile(DATA / "run", "up").write(UpStatus(lake=url))

    with closing(Journal(DATA / JOURNAL)) as journal:
        journal.state = JournalState("plant/#")
        journal.append(Message("plant/a", b"1"), retain=False)
        journal.write()
    return url


@pytest.mark.extended
def test_restore_leaves_a_surviving_lake_alone_and_drops_only_messages_that_it_has(
    run: Command, lake: str, moto: Moto
) -> None:
    output = run("backup", "copies").out
    assert "the journals of the other hosts (b) are not in it" in output
    backup = output.partition(": ")[0]

    store_mapped_row(lake, "mapping.mapping.b.0", 2)
    store_mapped_row(lake, "mapping.mapping.0", 3, "office")
    objects = list_objects(moto, lake)
    output, warnings = run("restore", backup, "--dir", "new")

    assert list_objects(moto, lake) == objects
    assert f"{lake} still has the cluster's lake" in output
    assert "- joined hosts" in output
    assert "- retired hosts" in output
    assert "the rows are back" not in output
    assert not Path("new/lake").exists()
    assert LastRun(Path("new")).lake == lake
    assert Path("new", HOSTS_FILE).read_bytes() == (DATA / HOSTS_FILE).read_bytes()
    assert "`up` stores them" in warnings
    assert len(read_journal("new" / JOURNAL).records) == 1

    store_mapped_row(lake, "mapping.mapping.0", 4)
    assert "it is left out" in run("restore", backup, "--dir", "later", "--lake", lake).err
    journal = read_journal("later" / JOURNAL)
    assert (len(journal.records), journal.state.topic) == (0, "plant/#")


@pytest.mark.extended
def test_restore_tells_an_empty_bucket_from_an_unreachable_one_and_from_other_lakes(
    run: Command, lake: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    older = back_up(run)
    store_mapped_row(lake, "mapping.mapping.0", 2)
    store_mapped_row(lake, "mapping.mapping.0", 3)
    store_mapped_row(lake, "mapping.mapping.0", 4)
    backup = back_up(run)
    run("restore", older, "--dir", "copy", "--lake", f"{lake}-older")
    store_mapped_row(f"{lake}-other", "mapping.mapping.0", 1)
    for suffix, reason in (("older", "older than the backup"), ("other", "not that of the backup")):
        with pytest.raises(StopError, match=reason):
            run("restore", backup, "--dir", "new", "--lake", f"{lake}-{suffix}")

    with monkeypatch.context() as patch, socket.socket() as closed_port:
        closed_port.bind(("127.0.0.1", 0))
        patch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{closed_port.getsockname()[1]}")
        patch.setattr(object_store, "RETRY_S", 0.1)
        with pytest.raises(StopError, match="unknown whether"):
            run("restore", backup, "--dir", "new")
    assert not Path("new").exists()

    manifest = msgspec.structs.replace(read_manifest(backup), lake=f"{lake}-empty")
    (backup / MANIFEST).unlink()
    write_manifest(backup, manifest)
    assert "run `edgewater migrate`" in run("restore", backup, "--dir", "new").out
    assert landed_rows(Path("new/lake")) == 4


@pytest.mark.extended
def test_backup_of_one_machine_restores_its_tables_unless_hosts_have_joined_since(run: Command, lake: str) -> None:
    (DATA / HOSTS_FILE).unlink()
    backup = back_up(run)
    assert "remove [worker] lake" in run("restore", backup, "--dir", "alone").out
    assert landed_rows(Path("alone/lake")) == 1

    with open_commits(lake) as commits:
        store = ProgressStore(commits.storage, commits.list_positions())
        commits.write({}, [store.update_state(DIGESTS_POSITION, 0, b"digests")])
    assert "- joined hosts" in run("restore", backup, "--dir", "grown").out
    assert not Path("grown/lake").exists()


def test_newest_backup_of_a_stopped_cluster_is_restored_beside_its_lake(run: Command, lake: str) -> None:
    run("restore", back_up(run), "--dir", "new")

    assert LastRun(Path("new")).lake == lake
    assert not Path("new/lake").exists()


@pytest.mark.parametrize("names_bucket", [True, False])
def test_restored_settings_decide_about_the_bucket(run: Command, lake: str, names_bucket: bool) -> None:
    Path("edgewater.toml").write_text("[project]\n" + (f"[worker]\nlake = '{lake}'\n" if names_bucket else ""))
    backup = back_up(run, "--dir", DATA)
    DATA.rename("old-data")
    Path("edgewater.toml").unlink()

    run("restore", backup)

    assert (DATA / "lake").exists() != names_bucket


@pytest.mark.parametrize("named_in", ["nowhere", "file", "environment", "unreadable file"])
def test_tables_are_restored_beside_a_surviving_lake_only_if_the_project_has_left_it(
    run: Command, lake: str, monkeypatch: pytest.MonkeyPatch, named_in: str
) -> None:
    backup = back_up(run)
    DATA.rename("old-data")
    sections = {"file": f"[worker]\nlake = '{lake}/'\n", "unreadable file": "[worker]\nlake = 7\n"}
    Path("edgewater.toml").write_text(f"[project]\n{sections.get(named_in, '')}")
    if named_in == "environment":
        monkeypatch.setenv("EDGEWATER_WORKER__LAKE", lake)

    output = run("restore", backup).out

    if named_in == "nowhere":
        assert landed_rows(DATA / "lake") == 1
        assert "to run alone, retire the other hosts with `edgewater ca revoke host:b`" in output
    else:
        assert not (DATA / "lake").exists()


def test_only_the_start_of_a_restored_folder_stops_the_old_first_host(
    run: Command, lake: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings = Path("plant.toml")
    settings.write_text(f"[kafka_client]\nbootstrap_servers = '127.0.0.1:1'\n[worker]\nlake = '{lake}'\n")
    warnings: list[str] = []

    def start(directory: Path, *, is_other_running: bool = False) -> None:
        monkeypatch.setattr(checks, "_is_broker_running", lambda *_: is_other_running)
        check_generation(Stack(directory, configuration=StackConfig(settings)), warnings.append)

    run("restore", back_up(run), "--dir", "new")
    with pytest.raises(StopError, match=r"the first host still runs at a\.example:8883"):
        start(Path("new"), is_other_running=True)
    start(DATA)

    start(Path("new"))
    with pytest.raises(StopError, match="has been replaced") as refusal:
        start(DATA)

    Path(re.findall(r"delete (\S+),", str(refusal.value))[0]).unlink()
    start(DATA)
    with pytest.raises(StopError, match="has been replaced"):
        start(Path("new"))
    assert warnings == []

    with socket.socket() as closed_port:
        closed_port.bind(("127.0.0.1", 0))
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{closed_port.getsockname()[1]}")
        start(DATA)
    assert "is checked later" in warnings[0]
