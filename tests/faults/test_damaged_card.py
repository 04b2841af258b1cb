"""Damage each file on a device's card in turn, and start its agent.

The agent must measure and connect, send no row twice, and say in its health report what it has lost or uses instead.
The files are those that a real agent has left, so a new file of state is tested without a change here.

The agent has joined, has a deployment and a backlog, and starts without a controller. Each file is zeroed, and the
`extended` cases also empty, truncate and remove it. `EXCEPTIONS` lists the files that need not meet all of the above.
If a start reads a file that the card lacks, the test fails; let `tests/support/faults/used_card.py` create it.
"""

import enum
import re
import shutil
import subprocess
from contextlib import ExitStack
from fnmatch import fnmatch
from pathlib import Path

import pytest

from tests.support.cases import extended_except
from tests.support.faults.chaos_disk import full_disk, small_disk
from tests.support.faults.used_card import Outcome, used_card
from tests.support.required import requires

pytestmark = pytest.mark.timeout(900)

DAMAGES = {
    "zeroed": lambda path: path.write_bytes(bytes(path.stat().st_size)),
    "emptied": lambda path: path.write_bytes(b""),
    "truncated": lambda path: path.write_bytes(path.read_bytes()[: path.stat().st_size // 2]),
    "removed": Path.unlink,
}


class Excuse(enum.Enum):
    EXITS = "The agent may exit, with a message that names the file."
    WAITS = "The deployed function may wait for the controller, if the health report says so."


EXCEPTIONS = {
    "identity/key.pem": Excuse.EXITS,
    "identity/certificate.pem": Excuse.EXITS,
    "identity/authorities.pem": Excuse.EXITS,
    "identity/revoked.pem": Excuse.EXITS,
    "the manifest of a release": Excuse.WAITS,
}


@pytest.fixture(scope="module")
def card(tmp_path_factory):
    with used_card(tmp_path_factory.mktemp("card")) as card:
        yield card


@pytest.fixture(scope="module")
def intact(card):
    """The outcome of a start from each undamaged image."""
    outcomes = {}
    for image in ("stopped", "killed"):
        card.restore(image)
        outcomes[image] = card.start_agent()
    return outcomes


def find_excuse(card, file):
    # A release's folder is named after its manifest.
    if file.startswith("spool/deployments/blobs/") and (card.folder / file.replace("blobs", "releases")).is_dir():
        file = "the manifest of a release"
    return EXCEPTIONS.get(file)


def find_violation(file: str, outcome: Outcome, backlog: list[float], excuse: Excuse | None) -> str:
    reported = " ".join(outcome.problems)
    if outcome.has_exited:
        is_explained = outcome.exit_status == 1 and Path(file).name in outcome.log and "Traceback" not in outcome.log
        return "" if excuse is Excuse.EXITS and is_explained else f"the agent exits with {outcome.exit_status}"

    if not outcome.new_rows and not (excuse is Excuse.WAITS and "damaged deployments" in reported):
        return "nothing is measured"
    if outcome.exit_status != 0:
        return f"the agent stops with {outcome.exit_status}"

    rows = outcome.old_rows + outcome.new_rows
    if len(set(rows)) < len(rows) or not set(outcome.old_rows) <= set(backlog):
        return "rows are doubled or changed"
    lost = len(backlog) - len(outcome.old_rows)
    if lost and not re.search("damaged|lost", reported):
        return f"{lost} of {len(backlog)} rows are lost without a report"
    if file.endswith("/state.json") and "copy" not in reported:
        return "the report does not name the copy"
    return ""


def test_intact_card_delivers_its_backlog_and_has_every_file_that_a_start_reads(card, intact):
    card.restore("killed")
    files = set(card.list_files())
    for outcome in intact.values():
        assert outcome.new_rows, outcome.log
        assert outcome.problems == {""}
        assert "spool/deployments/state.json" in outcome.files_read
        assert outcome.files_read - files == set()

    assert 0 < len(intact["stopped"].old_rows) < len(intact["killed"].old_rows)
    assert {"spool/spool.sqlite-wal", "spool/function-state/meter/calls"} <= files


@pytest.mark.parametrize(
    ("image", "pattern", "damage"),
    [
        pytest.param(
            image, pattern, damage, marks=() if (image, damage) == ("killed", "zeroed") else pytest.mark.extended
        )
        for image, pattern in (("killed", "*"), ("stopped", "spool/spool.sqlite*"))
        for damage in DAMAGES
    ],
)
def test_agent_measures_connects_and_reports_whichever_file_is_damaged(card, intact, image, pattern, damage):
    card.restore(image)
    files = [file for file in card.list_files() if fnmatch(file, pattern)]
    assert files

    violations = []
    for file in files:
        card.restore(image)
        excuse = find_excuse(card, file)
        DAMAGES[damage](card.folder / file)
        outcome = card.start_agent()
        if violation := find_violation(file, outcome, intact[image].old_rows, excuse):
            violations.append(f"{file} is {damage}: {violation}\n    {outcome.problems}\n    {outcome.log[-400:]!r}")

    print(f"figure: damaged card: {len(violations)} of {len(files)} {damage} files break the rule")
    assert not violations, "\n".join(violations)


@pytest.mark.parametrize("fault", extended_except(["full", "read-only"], "full"))
def test_deployment_starts_from_the_copy_of_its_state_on_an_unwritable_card(card, intact, fault):
    requires("small-disk")
    shutil.rmtree(card.folder)
    with small_disk(card.folder, "32m"):
        card.restore("killed")
        DAMAGES["zeroed"](card.folder / "spool" / "deployments" / "state.json")
        with ExitStack() as exits:
            if fault == "full":
                exits.enter_context(full_disk(card.folder))
            else:
                subprocess.run(["mount", "-o", "remount,ro", card.folder], check=True)
            outcome = card.start_agent()

    assert outcome.new_rows, outcome.log
    assert any(fault in problem and "its copy is used" in problem for problem in outcome.problems), outcome.problems
    if fault == "full":
        assert sorted(outcome.old_rows) == sorted(intact["killed"].old_rows)
