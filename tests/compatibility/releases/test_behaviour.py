"""Compare what the latest two releases and the checkout do with the same requests, commands and scans.

Every difference is in INTENDED, and the changelog tells users of it. When you change what an old command does, add a
case to `behaviour_probes.py` and a row here.
"""

from __future__ import annotations

import re
from typing import NamedTuple

import pytest

from tests.compatibility.releases import behaviour_probes as probes
from tests.compatibility.releases.replay_probes import probe_replays
from tests.support.processes import ROOT
from tests.support.services.released import released_program

COMPARED_RELEASES = ("51d716c7", "cf45a514")


class Difference(NamedTuple):
    """The outcomes in 0.7, in 0.8 and today, and words of the note about them under "When you upgrade"."""

    outcomes: tuple[str, str, str]
    note: str


STORED, INVALID = "204, 1 stored", "400, 0 stored"
ACCEPTED_AGAIN = Difference((STORED, INVALID, STORED), "a path without its first slash")
SETTINGS_COUNT = "use the lake that the settings name"
TWO_LAKES = "commands that delete or replace data refuse"
SORTED = "`scan()` now sorts rows by device and time"
PICTURES = "4320 rows of 4 columns, sum 9329040"


def now_sorted(rows: str) -> Difference:
    return Difference((f"{rows}, unsorted", f"{rows}, sorted", f"{rows}, sorted"), SORTED)


def in_both_places(case: str, difference: Difference) -> dict[str, Difference]:
    return {f"{place} scan: {case}": difference for place in ("local", "remote")}


INTENDED = {
    probes.probe_http: {
        "path without its slash": ACCEPTED_AGAIN,
        "values in a path without its slash": ACCEPTED_AGAIN,
        "same length twice in two spellings": Difference((STORED, INVALID, STORED), "repeated with one value"),
        "same length twice in one header": Difference((STORED, INVALID, STORED), "repeated with one value"),
        "full URL": Difference(("404, 0 stored", STORED, STORED), "The topic of a full URL is its path"),
        "lowercase method": Difference(("405, 0 stored", INVALID, INVALID), "unknown methods"),
        "HTTP/2.0": Difference((STORED, INVALID, INVALID), "versions other than HTTP/1.0 and 1.1"),
        "control character in a header": Difference((STORED, INVALID, INVALID), "control characters in headers"),
        "head above 16 KiB": Difference((STORED, INVALID, INVALID), "above 16 KiB"),
        "malformed chunk extension": Difference((STORED, INVALID, INVALID), "malformed chunk extensions"),
    },
    probes.probe_repeats: {
        "line without a time": Difference(("1 kept", "1 kept", "3 kept"), "repeated after a 400 counts as new"),
    },
    probes.probe_job_log: {
        "Kafka of up": Difference(("9092", "9092", "4712"), "`jobs run` uses the Kafka of `up`"),
        "default address given": Difference(("4711", "4711", "9092"), "no longer replaces `127.0.0.1:9092`"),
    },
    probes.probe_lake_choice: {
        "query: file": Difference(("exit 1", "file", "file"), SETTINGS_COUNT),
        "drop: file": Difference(("refused", "file", "file"), SETTINGS_COUNT),
        "replace: file": Difference(("refused", "file", "file"), SETTINGS_COUNT),
        "query: folder and variable": Difference(("folder", "variable", "variable"), SETTINGS_COUNT),
        "drop: folder and variable": Difference(("folder", "variable", "refused"), TWO_LAKES),
        "replace: folder and variable": Difference(("folder", "variable", "refused"), TWO_LAKES),
        "query: folder and file": Difference(("folder", "file", "file"), SETTINGS_COUNT),
        "drop: folder and file": Difference(("folder", "file", "refused"), TWO_LAKES),
        "replace: folder and file": Difference(("folder", "file", "refused"), TWO_LAKES),
    },
    probes.probe_retention: {
        "retention: --lake is the file's": Difference(
            ("keeps", "deletes", "deletes"), "only if that file names the lake"
        ),
        "retention: --lake is the variable's": Difference(
            ("keeps", "deletes", "keeps"), "`EDGEWATER_WORKER__LAKE` is not enough"
        ),
    },
    probe_replays: {
        "unreadable time": Difference(("exit 0, [1.0]", "exit 0, [1.0]", "exit 1, []"), "whose `time` cannot be read"),
        "step of the project": Difference(
            ("exit 0, []", "exit 0, []", "exit 0, [1.0]"), "also runs the project's jobs"
        ),
        "newly failing row": Difference(
            ("exit 1, [-10.0]", "exit 1, [-10.0]", "exit 1, [10.0]"), "refuses like a rerun"
        ),
    },
    probes.probe_alarms_try: {
        "try gas: the device lacks the function": Difference(("passes", "passes", "fails"), "`alarms try` asks"),
        "try flow: the device has the function": Difference(("fails", "fails", "passes"), "`alarms try` asks"),
    },
    probes.probe_scans: {
        **in_both_places("all columns", now_sorted("10 rows of 12 columns, sum 70")),
        **in_both_places("one column", now_sorted("10 rows of 1 columns, sum 70")),
        **in_both_places("one device", now_sorted("5 rows of 12 columns, sum 60")),
        **in_both_places("a range", now_sorted("6 rows of 12 columns, sum 42")),
        **in_both_places(
            "a local date", Difference(("refused", *["10 rows of 12 columns, sum 70, sorted"] * 2), "local midnight")
        ),
        "local scan: three days of pictures": now_sorted(PICTURES),
        "remote scan: three days of pictures": Difference(
            (f"{PICTURES}, unsorted", "refused", f"{PICTURES}, sorted"), SORTED
        ),
    },
}


def read_upgrade_notes() -> str:
    """Return the lists under "When you upgrade" of the versions after 0.7, as one line."""
    changelog = (ROOT / "CHANGELOG.md").read_text("utf-8").partition("\n## 0.7.0")[0]
    lists = re.findall(r"^\*\*When you upgrade\*\*\n(.*?)(?=^\*\*|^#|\Z)", changelog, re.DOTALL | re.MULTILINE)
    return " ".join(" ".join(lists).split())


def test_each_intended_difference_has_an_upgrade_note():
    upgrade_notes = read_upgrade_notes()
    notes = {difference.note for differences in INTENDED.values() for difference in differences.values()}

    assert {note for note in notes if note not in upgrade_notes} == set()


@pytest.mark.extended
@pytest.mark.timeout(900)
@pytest.mark.parametrize("probe", INTENDED, ids=lambda probe: probe.__name__.removeprefix("probe_"))
def test_versions_differ_only_as_intended(probe, tmp_path_factory):
    versions = [*(probes.Version(released_program(commit)) for commit in COMPARED_RELEASES), probes.Version()]
    results = [probe(version, tmp_path_factory.mktemp("behaviour")) for version in versions]

    outcomes = {case: tuple(result[case] for result in results) for case in results[-1]}
    differences = {case: by_version for case, by_version in outcomes.items() if len(set(by_version)) > 1}
    assert differences == {case: difference.outcomes for case, difference in INTENDED[probe].items()}
