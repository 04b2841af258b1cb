"""Tests for how the supply chain audit interprets the output of uv, pip-audit and cyclonedx-py."""

import datetime as dt
from pathlib import Path
from typing import Any

import pytest

from tools.supply_chain.accepted import Accepted, read_accepted
from tools.supply_chain.advisories import judged
from tools.supply_chain.bill import installed, refused
from tools.supply_chain.locks import loose_versions, unhashed

NOTHING = Accepted(frozenset(), (), ())
CLEAN = {"name": "msgspec", "version": "0.22.0", "vulns": []}
BAD = {"name": "aiohttp", "version": "3.0", "vulns": [{"id": "GHSA-1", "fix_versions": ["3.1"]}]}
SKIPPED = {"name": "msgspec", "skip_reason": "Dependency not found on PyPI and could not be audited"}


@pytest.mark.parametrize(
    ("answers", "error_output", "passed", "words"),
    [
        ([CLEAN], "", True, "no vulnerability known of 1 packages"),
        ([CLEAN, BAD], "", False, "aiohttp 3.0: GHSA-1, mended in 3.1"),
        ([BAD, SKIPPED], "", False, "GHSA-1"),
        ([SKIPPED], "", None, "COULD NOT ASK whether vulnerabilities are known of 1 of 1"),
        ([CLEAN, SKIPPED], "", None, "1 of 2 packages"),
        ([], "connection refused", None, "connection refused"),
    ],
)
def test_audit_distinguishes_clean_vulnerable_and_unanswered_lookups(
    answers: list[dict[str, Any]], error_output: str, passed: bool | None, words: str
) -> None:
    verdict = judged(answers, error_output, NOTHING)
    assert verdict.passed is passed
    assert words in "\n".join(verdict.lines)


def test_accepted_vulnerability_needs_a_reason_and_expires_within_a_year(tmp_path: Path) -> None:
    file = tmp_path / "accepted.toml"
    text = '[[vulnerability]]\nid = "GHSA-1"\npackage = "aiohttp"\nreason = "no server here"\nuntil = 2027-02-01\n'
    file.write_text(text)
    assert read_accepted(file, dt.date(2027, 2, 1)).vulnerabilities == ("GHSA-1",)
    assert read_accepted(file, dt.date(2027, 2, 2)) == Accepted(frozenset(), (), ("GHSA-1",))
    with pytest.raises(ValueError, match="a year is the most"):
        read_accepted(file, dt.date(2025, 1, 1))
    file.write_text(text.replace("no server here", ""))
    with pytest.raises(ValueError, match="an entry needs exactly id, package, reason, until"):
        read_accepted(file, dt.date(2027, 2, 1))


def component(name: str, *licences: dict[str, Any]) -> dict[str, Any]:
    """As cyclonedx-py writes it."""
    return {"name": name, "version": "1.0", "licenses": list(licences)}


@pytest.mark.parametrize(
    ("licences", "refusal"),
    [
        ([{"license": {"id": "MIT"}}], None),
        ([{"expression": "EPL-2.0 OR BSD-3-Clause"}], None),
        ([{"expression": "MIT AND GPL-3.0-only"}], "MIT AND GPL-3.0-only"),
        ([{"license": {"id": "MIT"}}, {"license": {"id": "AGPL-3.0-or-later"}}], "AGPL-3.0-or-later"),
        ([], "names no licence"),
    ],
)
def test_licence_check_rejects_a_new_copyleft_dependency_by_name(
    licences: list[dict[str, Any]], refusal: str | None
) -> None:
    verdict = refused({"components": [component("New_Thing", *licences)]}, NOTHING)
    assert verdict.passed is (refusal is None)
    if refusal:
        assert f"new-thing 1.0: {refusal}" in verdict.lines


def test_licence_exception_applies_to_one_package_and_must_be_removed_with_it() -> None:
    accepted = Accepted(frozenset({("crc32c", "LGPL-2.1-or-later")}), (), ())
    lgpl = {"license": {"id": "LGPL-2.1-or-later"}}
    assert refused({"components": [component("crc32c", lgpl)]}, accepted).passed
    assert not refused({"components": [component("crc32c", lgpl), component("other", lgpl)]}, accepted).passed
    assert "nothing has it any more" in refused({"components": []}, accepted).lines[0]


def test_device_install_without_extras_has_two_dependencies() -> None:
    assert installed(()) == ["edgewater", "msgspec", "paho-mqtt"]
    assert {"deltalake", "faust-streaming", "waitress"} < set(installed(["all"]))


def test_pin_check_reports_ranges_missing_hashes_and_snapshots() -> None:
    digest = " \\\n    --hash=sha256:00\n"
    assert unhashed(f"# as made\nflask==3.1.0{digest}flask[async]==3.1.0 ; x == 'y'{digest}") == []
    assert unhashed(f"flask>=3{digest}msgspec==0.22.0\nwaitress==3.0{digest}") == ["flask>=3 \\", "msgspec==0.22.0"]
    pom = "<version>4.4.0</version><version>[1,2)</version><version>2-SNAPSHOT</version>"
    assert loose_versions(pom) == ["[1,2)", "2-SNAPSHOT"]
