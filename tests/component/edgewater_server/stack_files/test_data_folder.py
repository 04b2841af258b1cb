"""A data folder remembers its device's name. It and the other folders with keys stay out of git."""

import functools
import re
import shutil
import socket
from pathlib import Path

import pytest

from edge_agent.agent_folder import ignore_agent_folder_in_git
from edge_agent.settings import AgentSettings, resolve_device_name
from edge_agent.spool.inspection import read_spool
from edge_agent.spool_file import SpoolFile
from edgewater.errors import StopError
from edgewater.system.files.git_ignore import ignore_in_git
from edgewater.tls.identity_files import KEY, make_staging_folder
from edgewater_server.fleet.ca.authority import CertificateAuthority
from edgewater_server.fleet.ca.local_certificates import CertificateFolders
from edgewater_server.stack_files.data_folder import get_device_name, ignore_data_in_git, remember_device_name
from tests.support.data.backups import DATA, back_up, make_stack, run_command
from tests.support.git import stage_everything

REFERENCE = Path(__file__).parents[4] / "docs/reference/server.md"
NOW_S = 1_800_000_000


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(socket, "gethostname", lambda: "rack")
    make_stack(DATA)


@pytest.fixture
def run(capsys):
    return functools.partial(run_command, capsys)


def make_spool(device, started_s):
    """Create the spool of `device` with one session, and return that session's epoch."""
    epoch = started_s << 32
    spool = SpoolFile(DATA / "agent" / device, device)
    spool.database.execute("INSERT INTO epochs (epoch, priority, watermark) VALUES (?, 1, 0)", (epoch,))
    spool.close()
    return epoch


def test_first_name_survives_another_name_and_a_restore(run):
    assert get_device_name(DATA) == "rack"
    remember_device_name(DATA, "laptop")
    remember_device_name(DATA, "trial")
    run("restore", back_up(run), "--dir", "new")
    assert get_device_name(Path("new")) == "laptop"
    assert resolve_device_name(AgentSettings(dir=Path("new"))) == "rack"


@pytest.mark.parametrize(
    ("used", "expected"),
    [(["laptop"], "laptop"), (["a", "z", "laptop"], "laptop"), (["rack", "laptop"], "rack")],
)
def test_folder_of_an_earlier_release_keeps_the_host_name_or_else_its_last_name(used, expected):
    for number, device in enumerate(used):
        make_spool(device, NOW_S + number)
    assert get_device_name(DATA) == expected
    remember_device_name(DATA, "trial")
    shutil.rmtree(DATA / "agent")
    assert get_device_name(DATA) == expected


def test_invalid_name_is_refused_with_its_file():
    (DATA / "device-name").write_text("a/b\n")
    with pytest.raises(StopError, match="edgewater-data/device-name"):
        get_device_name(DATA)


def test_restore_keeps_the_sessions_of_a_spool(run):
    epoch = make_spool("laptop", NOW_S)
    run("restore", back_up(run), "--dir", "new")
    assert [session.epoch for session in read_spool(Path("new/agent/laptop")).epochs] == [epoch]


def test_git_ignores_every_entry_that_the_reference_lists():
    table = next(block for block in REFERENCE.read_text().split("\n\n") if "| `up.lock` |" in block)
    entries = re.findall(r"`(.+?)`", " ".join(row.split("|")[1] for row in table.splitlines()[2:]))
    assert len(entries) > 10
    for entry in entries:
        path = DATA / (entry + "file" if entry.endswith("/") else entry)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()
    ignore_data_in_git(DATA)
    assert stage_everything(Path()) == []


@pytest.mark.parametrize("own_lines", [None, b"*.bak", b"*.bak\r\n# gr\xf6\xdfe\r\n"])
def test_users_own_folder_keeps_its_files_and_lines(monkeypatch, own_lines):
    monkeypatch.chdir(DATA)
    Path("src/lake").mkdir(parents=True)
    Path("src/lake/mine.py").touch()
    if own_lines:
        Path(".gitignore").write_bytes(own_lines)
        Path("mine.bak").touch()
    ignore_data_in_git(Path())
    content = Path(".gitignore").read_bytes()
    ignore_data_in_git(Path())
    assert Path(".gitignore").read_bytes() == content
    assert stage_everything(Path()) == [".gitignore", "src/lake/mine.py"]


def test_git_ignores_a_backup_and_its_restore_but_not_what_the_user_adds(run):
    backup = back_up(run)
    shutil.rmtree(DATA)
    run("restore", backup, "--dir", "new")
    Path("new/mine.py").touch()
    assert stage_everything(Path()) == ["new/mine.py"]


def test_restore_accepts_a_folder_that_has_only_its_gitignore_left(run):
    backup = back_up(run)
    shutil.rmtree(DATA)
    DATA.mkdir()
    (DATA / ".gitignore").write_text("*.bak\n")
    run("restore", backup)
    (DATA / "mine.bak").touch()
    assert stage_everything(Path()) == ["edgewater-data/.gitignore"]


def test_git_ignores_the_folders_of_a_ca_an_identity_an_enrollment_and_an_agent():
    shutil.rmtree(DATA)
    authority = CertificateAuthority.create(Path("ca"), 86_400, NOW_S)
    CertificateFolders(authority).issue("bridge", [], Path("bridge"), "", NOW_S)
    authority.close()
    (make_staging_folder(Path("login")) / KEY).touch()
    SpoolFile(Path("agent"), "pump").close()
    ignore_agent_folder_in_git(Path("agent"))
    assert stage_everything(Path()) == []


def test_gitignore_that_cannot_be_written_is_only_a_warning(caplog):
    (DATA / ".gitignore").mkdir()
    ignore_in_git(DATA, ["lake/"])
    assert "cannot write edgewater-data/.gitignore" in caplog.text
