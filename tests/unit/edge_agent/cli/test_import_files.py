"""Test the preview, the prompts and the errors of `edgewater import`."""

import io
import os
import pty
import shlex
import subprocess
from pathlib import Path

import pytest

from edge_agent.cli.import_files import _format_renamed_devices, _prompt_for_answer
from edgewater.cli.main import main
from edgewater.errors import StopError
from edgewater.file_formats.planning.ambiguity import Answer, Question
from tests.support.data.certificates import Authority
from tests.support.ports import free_port
from tests.support.processes import edgewater
from tests.support.wait import DEADLINE_S

AMBIGUOUS = "date;level\n" + "".join(f"0{day}/04/2024 08:00;{day}\n" for day in range(1, 6))


def test_preview_prints_an_equivalent_command_and_writes_nothing(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "boiler room.csv"
    path.write_text("Datum;Temperatur (°C)\n" + "".join(f"{day}.03.2024 08:00;21,5\n" for day in range(10, 20)))
    assert main(["import", str(path), "--preview"]) == 0
    shown = capsys.readouterr().out
    assert "2024-03-10 08:00:00 to 2024-03-19 08:00:00" in shown
    assert "°C" in shown
    assert "boiler-room  2024-03-10 08:00:00  21.5" in shown
    command = shlex.split(shown.splitlines()[-1])
    assert command[:3] == ["edgewater", "import", str(path)]
    assert main([*command[1:], "--preview"]) == 0
    assert "boiler-room  2024-03-10 08:00:00  21.5" in capsys.readouterr().out
    assert list(tmp_path.iterdir()) == [path]


def test_ambiguous_file_without_a_terminal_fails_with_the_options_and_others_are_read(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "a.csv").write_text(AMBIGUOUS)
    (tmp_path / "b.csv").write_text(AMBIGUOUS.replace("/04/", "/14/"))
    assert main(["import", str(tmp_path), "--preview"]) == 1
    output = capsys.readouterr()
    assert "--date-order dmy" in output.err
    assert "--date-order mdy" in output.err
    assert "2024-04-01" in output.err, "rows as they would be"
    assert "2024-01-14 08:00:00" in output.out
    assert main(["import", str(tmp_path / "a.csv"), "--date-order", "dmy", "--preview"]) == 0


def test_same_question_is_asked_once_for_several_files(tmp_path: Path) -> None:
    for name in ("a.csv", "b.csv"):
        (tmp_path / name).write_text(AMBIGUOUS)
    ours, theirs = pty.openpty()
    os.write(ours, b"1\n")
    done = subprocess.run(
        edgewater("import", tmp_path, "--preview"), stdin=theirs, stdout=subprocess.PIPE, stderr=theirs,
        timeout=DEADLINE_S, check=False,
    )  # fmt: skip
    os.close(theirs)
    output = os.read(ours, 65_536).decode()
    os.close(ours)
    assert done.returncode == 0, output
    assert output.count("Which one?") == 1
    assert "b.csv: --date-order dmy, as before" in output


def test_prompt_repeats_until_it_gets_a_valid_answer_and_fails_at_end_of_input(monkeypatch: pytest.MonkeyPatch) -> None:
    answers = (
        Answer(option="--zone UTC", field="zone", value="UTC", meaning=""),
        Answer(option="--zone", field="zone", meaning="another one"),
    )
    question = Question(subject="which zone?", answers=answers)
    for typed, given in (("0\n3\nx\n1\n", "UTC"), ("2\n\n Europe/Prague\n", "Europe/Prague")):
        monkeypatch.setattr("sys.stdin", io.StringIO(typed))
        assert _prompt_for_answer(question) == ("zone", given)
    for typed in ("3\n", "2\n\n"):
        monkeypatch.setattr("sys.stdin", io.StringIO(typed))
        with pytest.raises(StopError, match="nothing of this file was written"):
            _prompt_for_answer(question)


def test_import_without_a_stack_suggests_up_and_creates_no_folder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("a.csv").write_text("time,level\n2024-03-13 08:00,1\n2024-03-13 08:01,2\n")
    assert main(["import", "a.csv"]) == 1
    assert "edgewater up" in capsys.readouterr().err
    assert os.listdir() == ["a.csv"]


def test_import_uses_the_agents_broker_and_a_service_certificate_only_where_up_has_never_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "tank.csv").write_text("time,level\n2024-04-01T08:00:00Z,1\n")
    command = ["import", str(tmp_path / "tank.csv"), "--timeout-s", "0.01", "--dir"]
    broker = f"mqtts://127.0.0.1:{free_port()}"
    monkeypatch.setenv("EDGEWATER_AGENT__MQTT", broker)
    monkeypatch.setenv("EDGEWATER_AGENT__IDENTITY", str(Authority().identity(tmp_path / "id", "service:import")))
    (tmp_path / "stopped").mkdir()
    (tmp_path / "stopped" / "up.lock").touch()
    assert main([*command, str(tmp_path / "stopped")]) == 1
    assert "does not run" in capsys.readouterr().err
    assert main([*command, str(tmp_path / "new")]) == 1
    assert broker in capsys.readouterr().err


def test_equivalent_command_repeats_the_answers_to_checks(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = tmp_path / "a.csv"
    cells = [(1, "MM", 1), (2, "MM", 2), (4, 1.5, 999), (8, "MM", 3), (16, "MM", 4), (32, "MM", 5), (63, "MM", 1014)]
    rows = [f"1955-03-13T08:0{at}Z,{'ab'[at % 2]},{a},{b},{c}\n" for at, (a, b, c) in enumerate(cells)]
    path.write_text("time,room,a,b,c\n" + "".join(rows))
    answers = ["--accept", "series", "--total-row", "skip", "--missing", "MM", "--missing", "c=999"]
    assert main(["import", str(path), "--preview", *answers]) == 0
    shown = capsys.readouterr().out
    assert "left out  line 8: it is the sum of the other rows" in shown
    assert main([*shlex.split(shown.splitlines()[-1])[1:], "--preview"]) == 0
    assert capsys.readouterr().out == shown


@pytest.mark.parametrize(("device", "warns"), [("K-che", True), ("xn--Kuche-kgd", True), ("B-ro", False)])
def test_name_in_two_unicode_forms_gets_a_warning_with_either_file(device: str, warns: bool) -> None:
    renamed = [("K\u00fcche", "K-che"), ("Ku\u0308che", "xn--Kuche-kgd"), ("B\u00fcro", "B-ro")]
    assert _format_renamed_devices(renamed, {device})[-1].endswith("in that form is the device K-che") == warns


def test_preview_of_line_protocol_and_of_a_query_shows_names_times_and_rejected_lines(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "dump.lp"
    path.write_text("air\\ now,room=lab temp=20.5 1767225600\nair temp=\n")
    assert main(["import", str(path), "--preview"]) == 0
    shown = capsys.readouterr().out
    assert "dump    2026-01-01 00:00:00  air now.lab.temp  20.5" in shown
    assert "rejected  line 2" in shown
    assert "taken as seconds" in shown
    sql = "SELECT 'a' AS device, DATE '2026-01-01' AS ts, 'n' AS name, unnest(['1.5', NULL]) AS value"
    assert main(["import", "--sql", sql, "--preview"]) == 0
    shown = capsys.readouterr().out
    assert "1 text looks like a number" in shown
    assert "1 row has no value" in shown
    assert list(tmp_path.iterdir()) == [path]


@pytest.mark.parametrize(
    ("content", "words", "message"),
    [
        ("a,b\n1,2\n", [], "`edgewater import --sql QUERY`"),
        (AMBIGUOUS, [], "or use --mapping or --sql"),
        ("m f=1 1767225600\n", ["--timezone", "UTC"], "--timezone does not apply to line protocol"),
        ("m f=1 1767225600\n", ["--mapping", "m"], "--mapping needs --config"),
        ("m f=1 1767225600\n", ["--topic", "t"], "--topic is for --mapping"),
        ("m f=1 1767225600\n", ["--sql", "SELECT 1"], "--sql takes no FILE"),
    ],
)
def test_refusal_names_the_option_to_use_or_to_leave_out(
    content: str, words: list[str], message: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "file").write_text(content)
    assert main(["import", str(tmp_path / "file"), "--preview", *words]) == 1
    assert message in capsys.readouterr().err
