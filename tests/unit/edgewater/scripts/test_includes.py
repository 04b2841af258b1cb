"""The files that a function file includes, and the local modules that it forgets to include."""

import glob
import os
from pathlib import Path, PureWindowsPath

import pytest

from edgewater.errors import RejectError
from edgewater.scripts.includes import check_local_imports, expand_includes

FILES = "f.py helper.py a[1].txt .env lib/__init__.py lib/a.py lib/.hidden lib/deep/b.py lib/__pycache__/a.pyc json.py"


@pytest.fixture
def script(tmp_path: Path) -> Path:
    for name in FILES.split():
        (tmp_path / "app" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "app" / name).touch()
    (tmp_path / "outside.txt").touch()
    return tmp_path / "app" / "f.py"


@pytest.mark.parametrize(
    ("pattern", "names"),
    [
        ("./helper.py", "helper.py"),
        ("a[1].txt", "a[1].txt"),
        (".env", ".env"),
        ("*", "a[1].txt helper.py json.py"),
        ("lib/*.py", "lib/__init__.py lib/a.py"),
        ("lib/", "lib/__init__.py lib/a.py lib/deep/b.py"),
        ("**/b.py", "lib/deep/b.py"),
    ],
)
def test_pattern_expands_to_visible_files_without_the_script(script: Path, pattern: str, names: str) -> None:
    assert expand_includes(script, [pattern]) == {name: script.parent / name for name in names.split()}


def test_matches_on_windows_get_the_names_that_a_device_uses(script: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    matches = [name.replace("/", "\\") for name in glob.glob("lib/**", root_dir=script.parent, recursive=True)]
    monkeypatch.setattr(glob, "iglob", lambda *_, **__: matches)
    monkeypatch.setattr("edgewater.scripts.includes.PurePath", PureWindowsPath)

    assert list(expand_includes(script, ["lib"])) == ["lib/__init__.py", "lib/a.py", "lib/deep/b.py"]


@pytest.mark.parametrize("pattern", ["../outside.txt", "lib/../../*", "/", "", "lib\\a.py", "a\0"])
def test_pattern_that_leaves_the_folder_is_rejected(script: Path, pattern: str) -> None:
    with pytest.raises(RejectError, match="must be a path inside"):
        expand_includes(script, [pattern])


def test_links_out_of_the_folder_special_files_and_unmatched_patterns_are_rejected(script: Path) -> None:
    (script.parent / "up").symlink_to("..")
    (script.parent / "loop").symlink_to("loop")
    os.mkfifo(script.parent / "pipe")
    for pattern, message in {
        "up/*.txt": "outside the folder",
        "loop": "broken link",
        "pipe": "not a regular file",
        "*.npz": "matches no file",
    }.items():
        with pytest.raises(RejectError, match=message):
            expand_includes(script, [pattern])


@pytest.mark.parametrize(
    ("source", "included", "missing"),
    [
        ("import helper", "", "f.py:1 imports helper.py"),
        ("def f():\n    from helper import x", "", "f.py:2 imports helper.py"),
        ("from lib import a", "lib/a.py", "f.py:1 imports lib/__init__.py"),
        ("from lib import a", "lib/__init__.py", "f.py:1 imports lib/a.py"),
        ("import lib.a", "lib/__init__.py lib/a.py", "lib/a.py:1 imports lib/deep/b.py"),
        ("try:\n    import x\nexcept ImportError:\n    import helper", "", "f.py:4 imports helper.py"),
    ],
)
def test_local_module_that_is_not_included_is_named(script: Path, source: str, included: str, missing: str) -> None:
    script.write_text(source)
    (script.parent / "lib/a.py").write_text("from .deep import b")
    with pytest.raises(RejectError, match=missing):
        check_local_imports(script, included.split())


@pytest.mark.parametrize(
    "source",
    [
        "import numpy, json, f\nfrom lib import name",
        "try:\n    import helper\nexcept ImportError:\n    pass",
        "if TYPE_CHECKING:\n    import helper",
        'if __name__ == "__main__":\n    import helper',
        "import helper(",
    ],
)
def test_included_installed_and_optional_imports_are_accepted(script: Path, source: str) -> None:
    script.write_text(source)
    check_local_imports(script, ["lib/__init__.py"])
