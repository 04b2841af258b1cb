"""A power cut leaves a whole CA or none, and only a CA that has issued nothing is replaced."""

import random
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from edgewater.errors import StopError
from edgewater_server.console.access.remote_access import RemoteAccess
from edgewater_server.fleet.ca.authority import CertificateAuthority
from edgewater_server.fleet.ca.creation import staging_new_ca
from edgewater_server.fleet.ca.database import DATABASE, CaDatabase
from edgewater_server.fleet.ca.stack_ca import open_stack_ca
from edgewater_server.stack_files.damage.file_checks import check_before_start
from tests.support.faults.failing_files import watch_files
from tests.support.faults.power_disk import PowerDisk


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[PowerDisk]:
    (tmp_path / "live").mkdir()
    with PowerDisk(tmp_path / "live") as disk:
        yield disk


def start(data_dir: Path) -> str:
    """Open the CA as `up` does, and return its certificate."""
    assert check_before_start(data_dir, pytest.fail) == []
    with closing(open_stack_ca(data_dir)) as authority:
        assert "BEGIN X509 CRL" in authority.revoked
        assert authority.trusted == [1]
        return authority.authorities


def test_cut_at_each_step_of_the_creation_leaves_a_whole_ca_or_none(tmp_path: Path, disk: PowerDisk, seed: int) -> None:
    generator = random.Random(seed)

    def cut(call) -> None:
        if call.operation != "write":
            disk.cut(tmp_path / f"cut-{disk.calls}", generator)

    disk.before = cut
    with watch_files(disk.root, disk.hook), closing(open_stack_ca(disk.root)) as authority:
        certificate = authority.authorities

    outcomes = set()
    for folder in tmp_path.glob("cut-*"):
        has_database = (folder / "ca" / DATABASE).exists()
        assert (start(folder) == certificate) == has_database
        outcomes.add(has_database)
    assert outcomes == {False, True}


def test_finished_transaction_survives_a_cut(tmp_path: Path, disk: PowerDisk, seed: int) -> None:
    with watch_files(disk.root, disk.hook), closing(open_stack_ca(disk.root)) as authority:
        authority.store.set_settings(own_device="pi")

    for number in range(10):
        disk.cut(tmp_path / str(number), random.Random(seed + number))
        with closing(CaDatabase(tmp_path / str(number) / "ca")) as store:
            assert store.setting("own_device") == "pi"


@pytest.mark.parametrize("has_tables", [False, True])
def test_half_ca_of_an_earlier_release_is_created_again(tmp_path: Path, has_tables: bool) -> None:
    (tmp_path / "ca").mkdir()
    if has_tables:
        CaDatabase(tmp_path / "ca", create=True).close()
    (tmp_path / "ca" / DATABASE).touch()

    assert start(tmp_path) == start(tmp_path)


def test_ca_without_a_revocation_list_keeps_its_key(tmp_path: Path) -> None:
    certificate = start(tmp_path)
    with closing(CaDatabase(tmp_path / "ca")) as store:
        store.execute("DELETE FROM settings WHERE name = 'revoked'")

    assert start(tmp_path) == certificate


@pytest.mark.parametrize("content", [b"", b"not a database" * 100], ids=["emptied", "overwritten"])
def test_damaged_ca_that_has_issued_a_certificate_is_not_replaced(tmp_path: Path, content: bytes) -> None:
    RemoteAccess(tmp_path, "127.0.0.1")._authority.close()
    path = tmp_path / "ca" / DATABASE
    path.write_bytes(content)

    with pytest.raises(StopError, match=r"restore the file from a backup|edgewater repair"):
        start(tmp_path)
    with pytest.raises(StopError, match=r"restore the file from a backup|already"):
        CertificateAuthority.create(path.parent, 86_400, 0)
    assert path.read_bytes() == content


def test_second_creation_at_the_same_time_is_refused(tmp_path: Path) -> None:
    with staging_new_ca(tmp_path) as staging:
        CaDatabase(staging, create=True).close()
        with pytest.raises(StopError, match="another process is creating"):
            CertificateAuthority.create(tmp_path, 86_400, 0)
