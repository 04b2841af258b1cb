"""Compare what the latest release and the checkout do with the same requests, commands and scans.

Every difference is in INTENDED, and the changelog tells users of it. When you change what a released command does, add
a case to `behaviour_probes.py` and a row here.
"""

import re
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.compatibility.releases import behaviour_probes as probes
from tests.compatibility.releases.replay_probes import probe_replays
from tests.support.processes import ROOT
from tests.support.services.released import released_program
from tests.support.services.released_wheels import LATEST_RELEASE


class Difference(NamedTuple):
    """The outcomes in the release and today, and words of the note about them under "Upgrade steps"."""

    outcomes: tuple[str, str]
    note: str


INTENDED: dict[Callable[[probes.Version, Path], probes.Outcomes], dict[str, Difference]] = {
    probes.probe_http: {},
    probes.probe_repeats: {},
    probes.probe_job_log: {},
    probes.probe_lake_choice: {},
    probes.probe_retention: {},
    probe_replays: {},
    probes.probe_alarms_try: {},
    probes.probe_scans: {},
}
"""The differences that each probe finds, by case."""


def read_upgrade_notes() -> str:
    """Return the lists under "Upgrade steps" of the versions after the release, as one line."""
    changelog = (ROOT / "CHANGELOG.md").read_text("utf-8").partition(f"({LATEST_RELEASE})\n")[0]
    lists = re.findall(r"^### Upgrade steps\n(.*?)(?=^#{2,3} |\Z)", changelog, re.DOTALL | re.MULTILINE)
    return " ".join(" ".join(lists).split())


@pytest.mark.extended
@pytest.mark.timeout(900)
@pytest.mark.parametrize("probe", INTENDED, ids=lambda probe: probe.__name__.removeprefix("probe_"))
def test_versions_differ_only_as_the_upgrade_notes_say(probe, tmp_path_factory):
    versions = probes.Version(released_program(LATEST_RELEASE)), probes.Version()
    released, today = (probe(version, tmp_path_factory.mktemp("behaviour")) for version in versions)

    differences = {case: (released[case], outcome) for case, outcome in today.items() if released[case] != outcome}
    assert differences == {case: difference.outcomes for case, difference in INTENDED[probe].items()}
    for difference in INTENDED[probe].values():
        assert difference.note in read_upgrade_notes()
