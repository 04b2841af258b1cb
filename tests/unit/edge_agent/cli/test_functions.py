"""Test `edgewater functions new` and `edgewater functions check`."""

import subprocess
import sys
from pathlib import Path

import pytest

from edge_agent.cli import functions
from edgewater.cli.main import main
from tests.support.wait import DEADLINE_S


@pytest.fixture(autouse=True)
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Run each test in its own working directory."""
    monkeypatch.chdir(tmp_path)
    return tmp_path


def failed(capsys: pytest.CaptureFixture[str], *arguments: str) -> str:
    """Run a command that must fail, and return its one-line error."""
    assert main(["functions", *arguments]) == 1
    error = capsys.readouterr().err
    assert error.startswith("edgewater: ")
    assert error.count("\n") == 1
    return error


class TestNew:
    def test_generated_function_file_passes_its_generated_test(
        self, here: Path, capsys: pytest.CaptureFixture[str]
    ) -> None:
        assert main(["functions", "new", "green_house"]) == 0
        assert "wrote test_green_house.py" in capsys.readouterr().out
        root = Path(functions.__file__).parents[1]
        command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "test_green_house.py"]
        done = subprocess.run(
            command, cwd=here, env={"PYTHONPATH": str(root), "PATH": ""}, capture_output=True, text=True,
            timeout=DEADLINE_S, check=False,
        )  # fmt: skip
        assert done.returncode == 0, done.stdout + done.stderr
        assert "4 passed" in done.stdout
        assert main(["functions", "check", "green_house.py"]) == 0
        listed = capsys.readouterr().out.splitlines()
        assert listed[1].split() == ["green_house", "@every(10)", "->", "stream", "readings"]
        assert len(listed) == 4

    def test_dir_option_selects_the_output_folder(self, here: Path) -> None:
        (here / "sub").mkdir()
        assert main(["functions", "new", "a", "--dir", "sub"]) == 0
        assert sorted(path.name for path in (here / "sub").iterdir()) == ["a.py", "test_a.py"]

    @pytest.mark.parametrize("existing", ["a.py", "test_a.py"])
    def test_neither_file_is_written_if_one_exists(
        self, here: Path, existing: str, capsys: pytest.CaptureFixture[str]
    ) -> None:
        (here / existing).write_text("mine")
        assert "not overwritten" in failed(capsys, "new", "a")
        assert [path.name for path in here.iterdir()] == [existing]
        assert (here / existing).read_text() == "mine"

    @pytest.mark.parametrize(
        "name", ["", "a b", "a-b", "../a", "1a", "class", "json", "edge_agent", "test_a", "x" * 65, "ä"]
    )
    def test_invalid_or_shadowing_module_name_is_rejected(
        self, here: Path, name: str, capsys: pytest.CaptureFixture[str]
    ) -> None:
        assert repr(name)[:20] in failed(capsys, "new", name)
        assert list(here.iterdir()) == []

    def test_missing_folder_is_an_error(self, capsys: pytest.CaptureFixture[str]) -> None:
        assert "folder nowhere does not exist" in failed(capsys, "new", "a", "--dir", "nowhere")


class TestCheck:
    @pytest.mark.parametrize(
        ("text", "says"),
        [
            ("def f(:\n", "bad.py:1: SyntaxError"),
            ("x = 'open\n", "bad.py:1: SyntaxError"),
            ("\n\n1 / 0\n", "bad.py:3: ZeroDivisionError: division by zero"),
            ("x = 1\n", "bad.py declares no function; put @every(10)"),
            ("from edge_agent import every\n", "bad.py:1: ImportError: cannot import name 'every' from 'edge_agent'"),
            ("from edgewater import evry\n", "bad.py:1: ImportError"),
            ("from edgewater import every\n@every\ndef f(): pass\n", "as @every(10)"),
            ("from edgewater import every\n@every(1)\ndef f(x): pass\n", "bad.py:2: function f takes 1 argument,"),
            ("from edgewater import on_stream\n@on_stream('readings')\ndef f(x): pass\n", "forever"),
            ("import os\nos._exit(4)\n", "cannot load: ended with status 4"),
            ("import sys\nsys.exit(4)\n", "bad.py:2: SystemExit: 4"),
            ("x = '\0'\n", "bad.py"),
        ],
    )
    def test_load_error_is_reported_with_file_and_line(
        self, here: Path, text: str, says: str, capsys: pytest.CaptureFixture[str]
    ) -> None:
        (here / "bad.py").write_text(text)
        assert says in failed(capsys, "check", "bad.py")

    def test_missing_or_unreadable_file_is_an_error(self, here: Path, capsys: pytest.CaptureFixture[str]) -> None:
        (here / "raw.py").write_bytes(b"\xff\xfe\x00")
        (here / "boiler.py").touch()
        assert "does not exist; did you mean boiler.py?" in failed(capsys, "check", "boler.py")
        assert "does not exist; check the path" in failed(capsys, "check", "zzz.py")
        assert "there is no folder nowhere" in failed(capsys, "check", "nowhere/a.py")
        assert "Is a directory" in failed(capsys, "check", ".")
        assert "raw.py" in failed(capsys, "check", "raw.py")

    def test_functions_are_listed_without_being_called(self, here: Path, capsys: pytest.CaptureFixture[str]) -> None:
        (here / "quiet.py").write_text(
            "from edgewater import every, on_stream, on_topic\nprint('loading')\n"
            "@every(0.001, stream='s')\ndef f(): open('called', 'w')\n"
            "@on_topic('a/#')\ndef g(m): pass\n@on_stream('s')\ndef h(rows): pass\n"
            "def app(environ, start_response): pass\n"
        )
        assert main(["functions", "check", "quiet.py"]) == 0
        lines = capsys.readouterr().out.splitlines()
        assert lines[1:] == [
            "  f      @every(0.001) -> stream s",
            '  g      @on_topic("a/#") -> stream readings',
            '  h      @on_stream("s") -> stream readings',
            "  quiet  serves HTTP",
        ]
        assert not (here / "called").exists()

    def test_file_that_loads_too_slowly_times_out(
        self, here: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
    ) -> None:
        monkeypatch.setattr(functions, "CHECK_TIMEOUT_S", 0.5)
        (here / "slow.py").write_text("import time\ntime.sleep(3600)\n")
        assert "takes more than 0.5 s to load" in failed(capsys, "check", "slow.py")


THREAD = "threading.Thread(target=threading.Event().wait, daemon=True).start()"
HARMLESS = "import numpy; files = [open(name) for name in (__file__, '/dev/null', '/dev/urandom')]"


@pytest.mark.parametrize(
    ("statement", "names", "warning"),
    [
        (THREAD, "ab", "warning: probe.py starts a thread as it loads, once for each of its 2 functions"),
        ("os.openpty()", "ab", "warning: probe.py opens "),
        (f"{THREAD}; os.openpty()", "a", ""),
        (HARMLESS, "ab", ""),
    ],
)
def test_check_warns_if_several_functions_would_share_a_thread_or_a_device(
    here: Path, capsys: pytest.CaptureFixture[str], statement: str, names: str, warning: str
) -> None:
    declarations = "".join(f"@every(1)\ndef {name}(): pass\n" for name in names)
    (here / "probe.py").write_text(f"import os, threading\nfrom edgewater import every\n{statement}\n{declarations}")
    assert main(["functions", "check", "probe.py"]) == 0
    printed = capsys.readouterr().err
    assert printed.startswith(warning) if warning else printed == ""
