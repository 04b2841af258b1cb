"""File uploads in the console: the preview, the rejections, and the cleanup."""

import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from starlette.testclient import TestClient

from edge_agent.cli.console_preview import build_preview
from edge_agent.file_import.imports.import_store import ImportStore
from edgewater.file_formats import FileOptions
from edgewater_server.console.app import ConsoleApp
from edgewater_server.console.imports import import_api, import_job, uploads
from edgewater_server.console.imports.uploads import UploadFolders
from edgewater_server.console.monitoring.status_poller import StatusPoller
from tests.support.cases import as_extended
from tests.support.data.level_files import write
from tests.support.fakes.import_harness import MemoryImportHarness
from tests.support.fakes.replay_harness import SimulatedKill
from tests.support.wait import until

CELLAR = """\
Zeit;Anlage;Temperatur (°C);Zähler;Bemerkung
25.10.2026 01:30;Kessel <b>7</b>;71,5;1.204,5;
25.10.2026 01:40;Kessel <b>7</b>;71,5;1.205,5;Filter
nie;Kessel <b>7</b>;71,5;1.205,5;
""".encode()
OPEN = b"time,t\n03/04/2024 10:00,1.5\n04/04/2024 10:00,1.6\n"


@pytest.fixture
def page(tmp_path: Path) -> Iterator[TestClient]:
    """Provide a client for the console of a directory in which nothing is running."""
    (tmp_path / "run").mkdir()
    with TestClient(ConsoleApp(StatusPoller(tmp_path)).app, base_url="http://127.0.0.1") as client:
        yield client


def upload_file(page: TestClient, name: str, content: bytes) -> str:
    """Upload a file and return its id."""
    announced = page.post("/api/do/file", json={"name": name, "bytes": len(content)})
    assert announced.status_code == 200, announced.text
    identifier: str = announced.json()["id"]
    assert page.post(f"/api/do/file/{identifier}", content=content).status_code == 200
    return identifier


def wait_until_idle(page: TestClient, identifier: str) -> Any:
    """Wait until the file's preview or import has finished, and return its progress."""

    def found() -> Any:
        now = page.get(f"/api/import/{identifier}").json()
        return None if now["state"] in ("reading", "importing") else now

    return until(found, what="the end of the work")


def test_preview_shows_raw_and_imported_values_and_unreadable_lines(page: TestClient, tmp_path: Path) -> None:
    now = wait_until_idle(page, upload_file(page, "Keller 7.csv", CELLAR))
    found = now["found"]
    assert [(one["first"], one["meaning"], one["lands"], one["unit"]) for one in found["columns"]] == [
        ("25.10.2026 01:30", "time", 1792891800.0, ""),
        ("Kessel <b>7</b>", "reading", "Kessel <b>7</b>", ""),
        ("71,5", "reading", 71.5, "°C"),
        ("1.204,5", "reading", 1204.5, ""),
        ("Filter", "reading", "Filter", ""),
    ]
    assert (now["state"], found["rows"], found["device"], found["zone_is_open"]) == ("read", 3, "Keller-7", True)
    assert (found["unreadable"]["count"], found["unreadable"]["lines"][0]["line"]) == (1, 4)
    assert now["command"] == f"edgewater import 'Keller 7.csv' --dir {tmp_path}"


def test_preview_of_line_protocol_lists_its_readings_and_unreadable_lines(tmp_path: Path) -> None:
    path = tmp_path / "dump.lp"
    path.write_bytes(b"air,room=lab temp=20.5 1767225600000000000\nair,room=K\xfcche temp=? 1767225600000000000\n")
    assert build_preview(path, FileOptions(), tmp_path)["question"]["subject"].startswith("line 2 is not valid utf-8")
    preview = build_preview(path, FileOptions(encoding="cp1252"), tmp_path)
    assert [(column["name"], column["lands"]) for column in preview["columns"]] == [("air.lab.temp", 20.5)]
    assert (preview["device"], preview["first_at"]) == ("dump", 1767225600)
    assert preview["unreadable"]["lines"][0]["text"].startswith("air,room=Küche")


def test_device_column_option_updates_the_preview_and_the_command(page: TestClient) -> None:
    identifier = upload_file(page, "keller.csv", CELLAR)
    wait_until_idle(page, identifier)
    options = {"device_column": "Anlage", "timezone": "Europe/Berlin", "columns": ["Temperatur (°C)"]}
    assert page.post(f"/api/do/plan/{identifier}", json={"options": options}).status_code == 200
    now = wait_until_idle(page, identifier)
    assert [one["meaning"] for one in now["found"]["columns"]] == ["time", "device", "reading", "left out", "left out"]
    assert now["found"]["columns"][0]["lands"] == 1792891800.0 - 7200
    assert "--device-column=Anlage --timezone=Europe/Berlin '--columns=Temperatur (°C)'" in now["command"]


def test_ambiguous_date_format_must_be_answered_before_the_import(page: TestClient) -> None:
    identifier = upload_file(page, "a.csv", OPEN)
    question = wait_until_idle(page, identifier)["found"]["question"]
    assert "no row says which is day and month" in question["subject"]
    assert [one["rows"][0][0] for one in question["answers"]] == ["2024-04-03 10:00:00", "2024-03-04 10:00:00"]
    assert page.post(f"/api/do/import/{identifier}", json={}).status_code == 400
    answer = question["answers"][1]
    page.post(f"/api/do/plan/{identifier}", json={"options": {answer["field"]: answer["value"]}})
    assert wait_until_idle(page, identifier)["found"]["columns"][0]["lands"] == 1709546400.0


@pytest.mark.parametrize("content", [b"\x00\x01\x02", b"PK\x03\x04broken", *as_extended(b"", b"hello\n")])
def test_file_without_a_table_fails_with_the_command_line_message(page: TestClient, content: bytes) -> None:
    now = wait_until_idle(page, upload_file(page, "-x.csv", content))
    assert now["state"] == "failed"
    assert "-x.csv" in now["said"]
    assert "/" not in now["said"].replace("-x.csv", "")


def test_import_without_a_running_stack_suggests_up_and_keeps_the_file(page: TestClient) -> None:
    identifier = upload_file(page, "-keller.csv", CELLAR)
    wait_until_idle(page, identifier)
    for _ in range(2):
        assert page.post(f"/api/do/import/{identifier}", json={}).status_code == 200
        now = wait_until_idle(page, identifier)
        assert now["state"] == "failed"
        assert "does not run; start it in another terminal: edgewater up" in now["said"]


@pytest.mark.parametrize("name", ["", ".", "..", "../a.csv", "/etc/a.csv", "a\0b", "ä" * 128])
def test_upload_rejects_invalid_file_names_and_paths(page: TestClient, name: str) -> None:
    answer = page.post("/api/do/file", json={"name": name, "bytes": 1})
    assert answer.status_code == 400
    assert "is not a valid file name" in answer.json()["error"]


def test_upload_is_rejected_in_advance_if_too_large_or_the_disk_is_full(
    page: TestClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    large = {"name": "a.csv", "bytes": uploads.BYTES_MAX + 1}
    assert "limit is 4,000 MB; use `edgewater import`" in page.post("/api/do/file", json=large).json()["error"]
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=uploads.FREE_BYTES_MIN + 2_000_000))
    assert page.post("/api/do/file", json={"name": "a.csv", "bytes": 2_000_000}).status_code == 200
    answer = page.post("/api/do/file", json={"name": "a.csv", "bytes": 1_000_000})
    assert "has room for 0 MB" in answer.json()["error"]


def test_upload_with_the_wrong_size_is_deleted(page: TestClient, tmp_path: Path) -> None:
    for content in (b"1", b"123"):
        identifier = page.post("/api/do/file", json={"name": "a.csv", "bytes": 2}).json()["id"]
        answer = page.post(f"/api/do/file/{identifier}", content=content)
        assert "changed while it was read" in answer.json()["error"]
        assert "upload has expired" in page.get(f"/api/import/{identifier}").json()["error"]
    assert list((tmp_path / "uploads").rglob("*.csv")) == []


def test_least_recently_used_and_idle_uploads_are_deleted(
    page: TestClient, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    found = [upload_file(page, f"{number}.csv", CELLAR) for number in range(uploads.FILES_MAX + 1)]
    assert "upload has expired" in page.get(f"/api/import/{found[0]}").json()["error"]
    assert wait_until_idle(page, found[1])["state"] == "read"
    assert len(list((tmp_path / "uploads").rglob("*.csv"))) == uploads.FILES_MAX
    monkeypatch.setattr(import_api, "IDLE_S", -1.0)
    page.post("/api/do/file", json={"name": "last.csv", "bytes": 1})
    until(lambda: not list((tmp_path / "uploads").rglob("*.csv")), what="nothing left")


def test_preview_has_the_zone_and_device_of_the_earlier_import(page: TestClient, tmp_path: Path) -> None:
    harness = MemoryImportHarness(tmp_path)
    for value, name in enumerate(["Linje Å.csv", "Linje Ö.csv"]):
        content = b"time,power\n2024-03-13 08:00,%d\n" % value
        (tmp_path / name).write_bytes(content)
        harness.run_import(tmp_path / name, device="", project_zone="Asia/Tokyo")
        (tmp_path / name).unlink()

    found = wait_until_idle(page, upload_file(page, name, content + b"2024-03-13 09:00,5\n"))["found"]
    assert found["zone"] == "Asia/Tokyo"
    assert (found["device"], "power", found["first_at"] * 1e6, 1) in harness.rows()

    (tmp_path / "lines.csv").write_text("time,line,power\n2024-03-14 08:00,Linje Ö,7\n")
    columns = build_preview(tmp_path / "lines.csv", FileOptions(device_column="line"), tmp_path)["columns"]
    assert columns[1]["lands"] == found["device"]


def test_uploads_of_a_killed_console_are_deleted_but_not_those_in_use(tmp_path: Path) -> None:
    left = tmp_path / "uploads" / "left"
    left.mkdir(parents=True)
    (left / "a.csv").touch()
    first = UploadFolders(tmp_path)
    place = first.allocate("b.csv", 1)
    second = UploadFolders(tmp_path)
    assert not left.exists()
    assert place.is_dir()
    del first
    assert not place.exists()
    assert second.allocate("c.csv", 1).is_dir()


def test_answers_to_several_checks_add_up_and_the_preview_says_what_is_left_out(tmp_path: Path) -> None:
    path = tmp_path / "a.csv"
    rows = "".join(f"2024-03-13T08:0{at}Z,{room},{999.9 if at == 2 else at}\n" for at, room in enumerate("aabbab"))
    path.write_text("Boiler house\n\ntime,room,t\n" + rows)
    options = FileOptions()
    for _ in range(2):
        answer = build_preview(path, options, tmp_path)["question"]["answers"][-1]
        assert answer["several"]
        options = FileOptions(**{answer["field"]: tuple(answer["value"].split("\n"))})  # as import.js does
    assert options.accept == ("series", "extremes")
    assert "left out: 1 line above the table, from 'Boiler house'" in build_preview(path, options, tmp_path)["notes"]


def test_preview_shows_a_column_of_texts_with_its_spelling(tmp_path: Path) -> None:
    path = tmp_path / "gate.csv"
    path.write_text("time,card\n2026-03-13T08:00Z,0417\n")
    _, card = build_preview(path, FileOptions(texts=("card",)), tmp_path)["columns"]
    assert (card["meaning"], card["lands"]) == ("text", "0417")


def test_import_takes_its_device_from_the_request_and_a_repetition_starts_no_second_one(
    page: TestClient, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls = []

    def record_command(*arguments: object) -> tuple[str, ...]:
        calls.append(arguments)
        return ("echo", '{"id": 1}')

    monkeypatch.setattr(import_job, "edgewater_command", record_command)
    (tmp_path / "a.csv").write_bytes(OPEN)
    MemoryImportHarness(tmp_path).run_import(tmp_path / "a.csv", date_order="mdy")
    (tmp_path / "a.csv").unlink()
    identifier = upload_file(page, "a.csv", OPEN)
    assert wait_until_idle(page, identifier)["found"]["earlier"]["state"] == "complete"

    def start(device: str) -> int:
        return page.post(f"/api/do/import/{identifier}", json={"device": device}).status_code

    assert [start("Cold room 2"), start("cold-2"), start("cold-2"), start("cold-3")] == [400, 200, 200, 400]
    assert wait_until_idle(page, identifier)["result"] == {"id": 1}
    assert start("cold-2") == 200
    assert [call[:4] for call in calls] == [("import", "a.csv", "--date-order=mdy", "--device=cold-2")]


def test_upload_of_a_file_that_the_command_has_imported_has_nothing_new_until_it_differs(tmp_path: Path) -> None:
    harness = MemoryImportHarness(tmp_path)
    harness.run_import(original := write(harness, "a.csv", {1: 1}), device="pump")
    (tmp_path / "upload").mkdir()
    copy = Path(shutil.copy(original, tmp_path / "upload"))

    preview = build_preview(copy, FileOptions(), tmp_path)
    assert (preview["device"], preview["earlier"]["state"]) == ("pump", "complete")

    shutil.copy(write(harness, "b.csv", {1: 2}), copy)
    preview = build_preview(copy, FileOptions(), tmp_path)
    assert (preview["device"], preview["earlier"]) == ("a", None)


def test_list_and_preview_show_an_interrupted_import_while_the_store_is_locked(
    page: TestClient, tmp_path: Path
) -> None:
    harness = MemoryImportHarness(tmp_path)
    harness.die_at = 1
    path = write(harness, "a.csv", {1: 1})
    with pytest.raises(SimulatedKill):
        harness.run_import(path)

    with closing(ImportStore(tmp_path / "import")):
        (entry,) = page.get("/api/imports").json()["imports"]
        assert (entry["id"], entry["state"], entry["file"]) == (1, "unfinished", str(path))
        assert build_preview(path, FileOptions(), tmp_path)["earlier"]["state"] == "unfinished"
        assert "another import is running" in page.post("/api/do/undo-import", json={"id": 1}).json()["error"]


def test_list_reports_a_damaged_store(page: TestClient, tmp_path: Path) -> None:
    (tmp_path / "import").mkdir()
    (tmp_path / "import" / "imports.sqlite").write_bytes(b"noise" * 1000)
    assert "edgewater repair" in page.get("/api/imports").json()["error"]
