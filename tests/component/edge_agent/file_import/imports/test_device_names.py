"""A preview names the devices and reads the times as the import does."""

from contextlib import closing
from pathlib import Path

import pytest

from edge_agent.file_import.imports.import_store import ImportStore
from edgewater.cli.main import main
from tests.support.cases import as_extended
from tests.support.data.level_files import write
from tests.support.fakes.import_harness import MemoryImportHarness

ROWS = "time,line,power\n2024-03-13T08:00:00Z,Linje Å,5\n2024-03-13T08:00:00Z,Linje Ö,7\n"


def preview_devices(folder: Path, capsys: pytest.CaptureFixture[str], gateway: str = "") -> dict[float, str]:
    """Return the device that the preview shows for each value."""
    (folder / "lines.csv").write_text(ROWS)
    options = ["--device-column", "line", "--gateway", gateway, "--dir", str(folder / "data")]
    assert main(["import", str(folder / "lines.csv"), "--preview", *options]) == 0

    rows = [line.split() for line in capsys.readouterr().out.splitlines() if "Linje-" in line]
    return {float(cells[-1]): cells[0] for cells in rows}


@pytest.mark.parametrize("gateway", ["", "gw"])
def test_preview_keeps_similar_names_apart(tmp_path: Path, capsys: pytest.CaptureFixture[str], gateway: str) -> None:
    devices = preview_devices(tmp_path, capsys, gateway)
    assert devices[5] != devices[7]
    assert not (tmp_path / "data").exists()

    harness = MemoryImportHarness(tmp_path)
    harness.run_import(tmp_path / "lines.csv", device="", gateway=gateway, device_column="line")
    assert {value: device for device, _, _, value in harness.rows()} == devices


def test_preview_continues_the_names_of_a_running_import(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with closing(ImportStore(tmp_path / "data" / "import")) as store:
        earlier = store.resolve_device("Linje Ö")
        devices = preview_devices(tmp_path, capsys)
        assert devices == {7: earlier, 5: store.resolve_device("Linje Å")}


@pytest.mark.parametrize("option", ["project_zone", "timezone"])
def test_preview_keeps_the_zone_of_an_earlier_import(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], option: str
) -> None:
    path = tmp_path / "tank.csv"
    path.write_text("time,level\n2024-03-13 10:00,5\n")
    MemoryImportHarness(tmp_path).run_import(path, device="", **{option: "Asia/Tokyo"})
    path.write_text(path.read_text() + "2024-03-13 11:00,6\n")

    assert main(["import", str(path), "--preview", "--dir", str(tmp_path)]) == 0
    assert "2024-03-13 02:00:00" in capsys.readouterr().out


def test_preview_works_with_a_damaged_store(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "data" / "import").mkdir(parents=True)
    (tmp_path / "data" / "import" / "imports.sqlite").write_bytes(b"noise" * 1000)
    assert len(preview_devices(tmp_path, capsys)) == 2


@pytest.mark.parametrize(
    ("name", "device"),
    [
        ("Kühlraum Süd", "Kuehlraum-Sued"),
        ("ой", "ой".encode("idna").decode()),
        *as_extended(("Ku\u0308che", "Kueche"), ("Łazienka été", "Lazienka-ete")),
    ],
)
def test_device_that_is_named_after_a_file_is_readable(tmp_path: Path, name: str, device: str) -> None:
    harness = MemoryImportHarness(tmp_path)
    harness.run_import(write(harness, f"{name}.csv", {1: 1}), device="")
    assert [row[0] for row in harness.rows()] == [device]


def test_name_that_an_import_has_had_before_keeps_its_device(tmp_path: Path) -> None:
    with closing(ImportStore(tmp_path / "import")) as store:
        store.resolve_device("Kühlraum")  # Releases up to 0.9 did this for the names of files too.

    harness = MemoryImportHarness(tmp_path)
    harness.run_import(write(harness, "Kühlraum.csv", {1: 1}), device="")
    assert [row[0] for row in harness.rows()] == ["K-hlraum"]
