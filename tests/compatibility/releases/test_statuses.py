"""The status files that the latest release wrote show today as its own `status --json` showed them."""

import json
import tarfile
from pathlib import PurePosixPath
from typing import Any

import pytest

from edgewater.status.decoding import parse_status
from edgewater_server.status.observation import StackObservation
from edgewater_server.status.report import build_status_report
from tests.support.data.statuses import parse_statuses
from tests.support.services.released_wheels import LATEST_RELEASE, RELEASES, RELEASES_FOLDER

NAMEABLE_KINDS = ("agent", "alarms", "bridge", "engine", "gateway", "mapping", "worker")


def read_sample(release: str, folder: str) -> dict[str, Any]:
    """Return the JSON files in a folder of the sample, by name."""
    documents = {}
    with tarfile.open(RELEASES_FOLDER / release / "status.tar.xz") as archive:
        for member in archive:
            path = PurePosixPath(member.name)
            if member.isfile() and path.parent.name == folder:
                documents[path.stem] = json.load(archive.extractfile(member))
    return documents


def read_all_statuses(release: str) -> dict[str, Any]:
    return read_sample(release, "remote") | read_sample(release, "files")


def build_report(release: str) -> Any:
    statuses = parse_statuses(read_sample(release, "files"))
    at_s = min(status.at for status in statuses.values())
    return build_status_report(StackObservation("data", at_s, statuses, dict.fromkeys(statuses, True), {}, {}), None)


def test_every_status_is_valid_and_recognized_under_any_name_that_it_can_have() -> None:
    for name, document in read_all_statuses(LATEST_RELEASE).items():
        kind = "devices" if name.endswith("-devices") else name.partition("-")[0]
        status = parse_status("log" if kind in NAMEABLE_KINDS else name, document)
        assert (name, status.kind, status.unreadable) == (name, kind, None)


def test_report_has_the_services_and_keys_of_the_releases_own_report() -> None:
    released = read_sample(LATEST_RELEASE, "status")["report"]
    report = build_report(LATEST_RELEASE)

    assert released.keys() <= report.keys()
    assert report["stack"] == released["stack"]
    assert report["alarms_open"] == released["alarms_open"]
    assert report["devices"]["known"] == released["devices"]["known"] == 1
    for section in released.keys() & {"processes", "brokers", "bridges", "workers", "functions", "tables", "warnings"}:
        for old, new in zip(released[section], report[section], strict=True):
            assert old.keys() <= new.keys()
            # The counters have advanced between the report and the copy of the files.
            for key in old.keys() & {"name", "pid", "state", "since", "job", "table", "version", "last_error"}:
                assert new[key] == old[key]


def test_failing_function_of_the_release_is_a_problem_with_a_key() -> None:
    keys = [problem["key"] for problem in build_report(LATEST_RELEASE)["problem_details"]]
    assert "agent-pi:function:pump:fails" in keys


def test_problems_of_the_latest_release_read_as_they_did() -> None:
    def strip_counts(report: Any) -> list[str]:
        return [problem.rsplit(" (", 1)[0] for problem in report["problems"]]

    assert strip_counts(build_report(LATEST_RELEASE)) == strip_counts(read_sample(LATEST_RELEASE, "status")["report"])


def test_todays_statuses_keep_the_keys_that_the_latest_release_reads() -> None:
    for name, released in read_all_statuses(LATEST_RELEASE).items():
        written = parse_status(name, released).to_document()
        assert {key for key, value in released.items() if value is not None} <= written.keys()


@pytest.mark.parametrize("release", RELEASES)
def test_status_files_that_any_release_left_in_its_folder_are_read(release: str) -> None:
    for name, document in read_sample(release, "files").items():
        status = parse_status(name, document)
        assert (name, status.unreadable, status.pid) == (name, None, document["pid"])
