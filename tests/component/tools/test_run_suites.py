"""The runner of the test suite's parts: what it runs again, and what counts as a pass."""

import shutil
import sys

import pytest

from tests.repository.sources import ROOT
from tools import run_suites
from tools.run_suites import print_slowest, run_parts
from tools.suite_growth import print_growth
from tools.suite_parts import PYTEST, Part, list_test_parts
from tools.suite_results import Results, Tree, hash_files
from tools.suite_schedule import divide_parts


def make_part(folder, name):
    """Return a part that appends its name to the file `ran`, and fails while the file `NAME.broken` exists."""
    program = (
        f"import pathlib, sys; folder = pathlib.Path({str(folder)!r}); "
        f"print({name!r}, file=(folder / 'ran').open('a'), flush=True); print('output of', {name!r}); "
        f"sys.exit((folder / '{name}.broken').exists())"
    )
    return Part(name, (sys.executable, "-c", program))


def run(folder, tree, seed=0, names=("first", "second", "third")):
    (folder / "ran").write_text("")
    parts = [make_part(folder, name) for name in names]
    passed = run_parts(parts, Results(folder / "cache", Tree(tree, {}), seed), jobs=1)
    return passed, (folder / "ran").read_text().splitlines()


def test_failed_part_shows_its_output_and_alone_runs_again(tmp_path, capsys):
    (tmp_path / "second.broken").touch()
    assert run(tmp_path, "aa") == (False, ["first", "second", "third"])
    assert "===== second FAILED" in capsys.readouterr().out
    assert run(tmp_path, "aa") == (False, ["second"])
    (tmp_path / "second.broken").unlink()
    assert run(tmp_path, "aa") == (True, ["second"])
    assert run(tmp_path, "aa") == (True, [])


def test_after_an_edit_everything_runs_and_the_failed_part_first(tmp_path):
    (tmp_path / "third.broken").touch()
    run(tmp_path, "aa")
    (tmp_path / "third.broken").unlink()
    assert run(tmp_path, "bb") == (True, ["third", "first", "second"])


def test_checks_of_the_repository_run_before_failed_and_longer_parts(tmp_path):
    names = ("long", "failed", "repository")
    (tmp_path / "failed.broken").touch()
    run(tmp_path, "aa", names=names)

    assert run(tmp_path, "bb", names=names) == (False, ["repository", "failed", "long"])
    assert "repository" in [part.name for part in list_test_parts(ROOT) if part.in_ci]


def test_part_that_runs_alone_starts_when_all_others_have_ended(tmp_path):
    (alone,) = (part.name for part in list_test_parts(ROOT) if part.runs_alone)

    assert run(tmp_path, "aa", names=(alone, "first", "second")) == (True, ["first", "second", alone])


def test_repeated_part_loses_its_earlier_kills_and_the_others_keep_theirs(tmp_path):
    results = Results(tmp_path, Tree("aa", {}), 0)
    for name, point in [("edited", "old"), ("other", "kept"), ("edited", "new")]:
        program = f"import os; open(os.environ['CHAOS_KILLS'] + '/{point}', 'w').close()"
        part = Part(name, (sys.executable, "-c", program), records_kills=True)
        results.forget_pass(name)
        assert run_parts([part], results, jobs=1)
        kills = results.gather_kills(["edited", "other"])

    assert sorted(kill.name for kill in kills.iterdir()) == ["kept", "new"]


def test_pass_with_one_seed_does_not_count_for_another(tmp_path):
    run(tmp_path, "aa", seed=0)
    assert run(tmp_path, "aa", seed=1) == (True, ["first", "second", "third"])
    assert run(tmp_path, "aa", seed=0) == (True, [])


def test_hash_follows_names_and_contents(tmp_path):
    path = tmp_path / "a.py"
    path.write_text("1")
    first = hash_files(tmp_path, [path])
    path.write_text("2")
    edited = hash_files(tmp_path, [path])
    renamed = hash_files(tmp_path, [path.rename(tmp_path / "b.py")])
    assert len({first.code, edited.code, renamed.code}) == 3


def test_new_feature_is_in_ci_and_its_extended_tests_are_not(tmp_path):
    folder = tmp_path / "tests" / "e2e" / "new"
    folder.mkdir(parents=True)
    (folder / "test_new.py").write_text("@pytest.mark.extended\ndef test_more(): ...")
    assert [(part.name, part.in_ci) for part in list_test_parts(tmp_path)] == [
        ("e2e/new", True),
        ("e2e/new extended", False),
    ]


@pytest.mark.parametrize(
    "name", ["lake/test_a.py", "tests/conftest.py", "tests/support/test_a.py", "tests/unit/a.py", "tests/test_a.json"]
)
def test_text_of_source_fixtures_and_samples_counts_as_code(tmp_path, name):
    path = tmp_path / name
    path.parent.mkdir(parents=True)
    path.write_text("1")
    first = hash_files(tmp_path, [path])
    path.write_text("2")
    assert hash_files(tmp_path, [path]).code != first.code


@pytest.mark.parametrize("name", ["pages/a.md", "tests/unit/test_a.py"])
def test_name_of_a_page_or_test_file_counts_as_code_and_its_text_does_not(tmp_path, name):
    path = tmp_path / name
    path.parent.mkdir(parents=True)
    path.write_text("1")
    first = hash_files(tmp_path, [path])
    path.write_text("2")
    edited = hash_files(tmp_path, [path])

    assert edited.code == first.code
    assert edited.tracked != first.tracked
    assert hash_files(tmp_path, [path.rename(path.with_stem("test_b"))]).code != first.code


READING_TEST = """
import pathlib, subprocess, sys
from tests.support import forked

def test_reads():
    pathlib.Path("README.md").read_bytes()
    subprocess.run(["ls", "internals"], cwd="docs", check=True)
    forked.run([sys.executable, "-c", "open('SECURITY.md').close()"], check=True)
"""


def test_edit_to_a_page_outdates_only_the_parts_that_may_have_read_it(tmp_path, capsys):
    (tmp_path / "test_reads.py").write_text(READING_TEST)
    reader = Part("reader", (*PYTEST, "-p", "tests.conftest", "-c", "pyproject.toml", str(tmp_path / "test_reads.py")))
    parts = [reader, make_part(tmp_path, "unobserved")]
    pages = dict.fromkeys(["README.md", "docs/internals/tests.md", "SECURITY.md", "docs/index.md"], "old")
    results = Results(tmp_path / "cache", Tree("aa", pages), 0)
    assert run_parts(parts, results, jobs=1)

    for page in pages:
        edited = Results(tmp_path / "cache", Tree("aa", pages | {page: "new"}), 0)
        outdated = [part.name for part in parts if edited.read_pass(part.name) is None]
        assert outdated == (["unobserved"] if page == "docs/index.md" else ["reader", "unobserved"]), page

    print_slowest(parts, results)
    assert "::test_reads" in capsys.readouterr().out.partition("The slowest parts:")[2]


PROJECT = {
    "tests/conftest.py": "from tests.support.tracked_reads import record_tracked_reads\nrecord_tracked_reads()\n",
    "tests/owner/test_owner.py": "LIMIT = 1\ndef test_owner(): pass\n",
    "tests/importer/test_importer.py": "from tests.owner.test_owner import LIMIT\ndef test_importer(): pass\n",
    "tests/other/test_other.py": "def test_other(): pass\n",
}


def test_edit_to_a_test_file_outdates_the_parts_that_run_or_import_it_also_from_bytecode(tmp_path, monkeypatch):
    for name, text in PROJECT.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    (tmp_path / "tests/__init__.py").touch()
    (tmp_path / "tests/support").mkdir()
    for name in ("tracked_reads.py", "timings.py"):
        shutil.copy(ROOT / "tests/support" / name, tmp_path / "tests/support")
    monkeypatch.setattr(run_suites, "ROOT", tmp_path)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setenv("PYTEST_PLUGINS", "tests.support.timings")
    # Python's own loader opens only the bytecode, whereas pytest's may also open the source.
    monkeypatch.setenv("PYTEST_ADDOPTS", "--assert=plain")
    monkeypatch.delenv("PYTHONDONTWRITEBYTECODE", raising=False)
    parts = list_test_parts(tmp_path)
    files = [tmp_path / name for name in PROJECT]
    original = hash_files(tmp_path, files)

    for cache in ("from-source", "from-bytecode"):
        assert run_parts(parts, Results(tmp_path / cache, original, 0), jobs=1)
        assert list((tmp_path / "tests/owner/__pycache__").glob("test_owner.*.pyc"))

    (tmp_path / "tests/owner/test_owner.py").write_text("LIMIT = 2\n")
    for cache in ("from-source", "from-bytecode"):
        results = Results(tmp_path / cache, hash_files(tmp_path, files), 0)
        assert [part.name for part in parts if results.read_pass(part.name) is None] == ["importer", "owner"], cache


@pytest.mark.parametrize(
    ("count", "expected"), [(1, ["cndba"]), (2, ["cb", "nda"]), (6, ["c", "n", "d", "b", "a", ""])]
)
def test_shards_have_each_part_once_and_the_longest_first(count, expected):
    parts = [Part(name, ()) for name in "abcdn"]
    shards = divide_parts(parts, {"a": 50, "b": 100, "c": 450, "d": 200}, count)
    assert ["".join(part.name for part in shard) for shard in shards] == expected


def test_small_folders_share_a_part_in_ci_and_keep_their_own_extended_parts(tmp_path):
    for name in ("old_site", "lived_sites"):
        (tmp_path / "tests/e2e" / name).mkdir(parents=True)
        (tmp_path / "tests/e2e" / name / "test_a.py").write_text("@pytest.mark.extended\ndef test_more(): ...")

    in_ci, *extended = list_test_parts(tmp_path)

    assert in_ci.command == (*PYTEST, "tests/e2e/lived_sites", "tests/e2e/old_site", "-m", "not extended")
    assert [part.name for part in extended] == ["e2e/lived_sites extended", "e2e/old_site extended"]


def test_growth_names_the_slower_and_the_new_file_but_not_a_slower_machine(capsys):
    stored_s = {"long.py": 100, "steady.py": 10, "slower.py": 10}

    print_growth(stored_s, {"long.py": 200, "steady.py": 20, "slower.py": 50, "new.py": 7})

    output = capsys.readouterr().out
    assert "2.00 times its stored time" in output
    assert "grown by +37 s" in output
    assert output.splitlines()[-4:-2] == ["    +30 s  slower.py", "     +7 s  new.py"]
