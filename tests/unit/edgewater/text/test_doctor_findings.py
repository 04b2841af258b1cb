"""Formatting the findings of the doctor commands."""

from edgewater.text.doctor_findings import Finding, format_findings

FINDINGS = [
    Finding("clock", "ok", "synchronized"),
    Finding("identity", "fail", "no key\nat \x1b[2J", "enroll again"),
]


def test_findings_are_aligned_and_escaped() -> None:
    assert format_findings(FINDINGS) == [
        "ok    clock     synchronized",
        "fail  identity  no key\\nat \\x1b[2J\n                  -> enroll again",
    ]
    assert format_findings(FINDINGS, with_checks=False)[0] == "ok    synchronized"
    assert format_findings(FINDINGS[:1]) == ["ok    clock     synchronized"]
    assert format_findings([]) == []
