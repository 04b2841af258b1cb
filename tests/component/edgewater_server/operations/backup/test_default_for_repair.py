"""Both repair commands use the newest backup unless told otherwise, and give up nothing while it is unreadable."""

import functools
import shutil
from pathlib import Path

import pyarrow as pa
import pytest

import lake
from edgewater.cli.dispatch import command_parser
from edgewater.errors import StopError
from tests.support.data.backups import COPIES, DATA, SUM, back_up, contents, flip_bit, make_stack, run_command, total
from tests.support.data.data_files import list_data_files

both_commands = pytest.mark.parametrize("repair", [["repair"], ["lake", "repair"]], ids=" ".join)


@pytest.fixture(scope="module")
def template(tmp_path_factory):
    directory = make_stack(tmp_path_factory.mktemp("template"))
    shutil.rmtree(directory / "ca")  # A repair would not accept this stand-in.
    return directory


@pytest.fixture
def run(template, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    shutil.copytree(template, DATA)
    return functools.partial(run_command, capsys)


def add_row(directory=DATA):
    """Add 1 to the sum, and return the new file."""
    before = set(list_data_files(directory / "lake/tables/t"))
    with lake.open(directory / "lake") as opened:
        opened.commit({"t": pa.table({"x": [1]})})
    (path,) = set(list_data_files(directory / "lake/tables/t")) - before
    return path


@both_commands
def test_yes_gives_up_nothing_that_the_newest_backup_has(run, repair):
    back_up(run, folder=Path("first-disk"))
    path = add_row()
    newest = back_up(run)
    path.unlink()

    assert f"using the newest backup, {newest.absolute()}" in run(*repair, "--yes").out
    assert total(DATA) == SUM + 1


@both_commands
@pytest.mark.parametrize("fault", ["unmounted", "damaged file", "damaged record"])
def test_yes_refuses_an_unreadable_backup_and_its_advice_works(run, capsys, repair, fault):
    path = add_row()
    backup = back_up(run)
    path.unlink()
    if fault == "unmounted":
        shutil.rmtree(COPIES)
    elif fault == "damaged file":
        flip_bit(backup / path.relative_to(DATA))
    else:
        (DATA / "run/last-backup").write_bytes(b"\0\0")
    before = contents(DATA / "lake")

    with pytest.raises(StopError, match=r"(?s)cannot be read.*add --no-backup"):
        run(*repair, "--yes")
    assert contents(DATA / "lake") == before

    arguments = command_parser(repair[0]).parse_args(repair[1:])
    assert arguments.run(arguments) == 1
    assert "going on without it" in capsys.readouterr().out

    run(*repair, "--yes", "--no-backup")
    assert total(DATA) == SUM


def test_renamed_backup_that_could_not_be_recorded_is_found(run):
    back_up(run)
    record = (DATA / "run/last-backup").read_bytes()
    path = add_row()
    back_up(run, "--keep", "1").rename(COPIES / "for-ever")
    (DATA / "run/last-backup").write_bytes(record)
    path.unlink()

    run("lake", "repair", "--yes", "--dir", DATA / "lake")

    assert total(DATA) == SUM + 1


def test_restored_site_uses_the_backup_that_it_came_from_where_that_is_now(run):
    path = add_row()
    older = back_up(run)
    add_row()
    back_up(run)
    moved = COPIES.rename("moved") / older.name
    run("restore", moved, "--dir", "new")
    Path("new", path.relative_to(DATA)).unlink()

    assert f"using the newest backup, {moved.absolute()}\n" in run("repair", "--yes", "--dir", "new").out
    assert total("new") == SUM + 1


def test_copy_of_a_site_does_not_use_later_backups_of_the_original(run):
    shared = back_up(run)
    shutil.copytree(DATA, "copy")
    back_up(run)

    assert f"using the newest backup, {shared.absolute()}\n" in run("repair", "--dir", "copy").out


def test_backup_of_an_earlier_lake_is_not_used(run):
    back_up(run)
    shutil.rmtree(DATA / "lake")
    lake.open(DATA / "lake", create=True).close()

    assert run("repair", "--yes").out == f"no damage remains in {DATA}\n"
