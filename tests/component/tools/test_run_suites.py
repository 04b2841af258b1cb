"""The runner of the test suite's parts: what it runs again, and what counts as a pass."""

import sys

import pytest

from tools.run_suites import print_slowest, run_parts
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


def run(folder, tree, seed=0):
    (folder / "ran").write_text("")
    parts = [make_part(folder, name) for name in ("first", "second", "third")]
    passed = run_parts(parts, Results(folder / "cache", Tree(tree, {}), seed), jobs=1)
    return passed, (folder / "ran").read_text().split()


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


def test_name_of_a_page_counts_as_code_and_its_text_does_not(tmp_path):
    path = tmp_path / "a.md"
    path.write_text("1")
    first = hash_files(tmp_path, [path])
    path.write_text("2")
    edited = hash_files(tmp_path, [path])

    assert edited.code == first.code
    assert edited.pages != first.pages
    assert hash_files(tmp_path, [path.rename(tmp_path / "b.md")]).code != first.code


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


@pytest.mark.parametrize(
    ("count", "expected"), [(1, ["cndba"]), (2, ["cb", "nda"]), (6, ["c", "n", "d", "b", "a", ""])]
)
def test_shards_have_each_part_once_and_the_longest_first(count, expected):
    parts = [Part(name, ()) for name in "abcdn"]
    shards = divide_parts(parts, {"a": 50, "b": 100, "c": 450, "d": 200}, count)
    assert ["".join(part.name for part in shard) for shard in shards] == expected
