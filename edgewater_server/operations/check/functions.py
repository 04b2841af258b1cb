"""Have the agent's package check the function files of a project and the section `[agent]`."""

from collections.abc import Sequence
from pathlib import Path

import msgspec

from edgewater_server.stack.settings_check import add_location

from .findings import Findings
from .isolation import run_isolated


class _CheckedAgent(msgspec.Struct):
    """The result of `edge_agent/cli/project_check.py`."""

    functions: dict[str, str]
    streams: set[str]
    file_errors: list[tuple[str, str]]
    settings_error: str
    warnings: list[str]


def check_functions(files: Sequence[Path], settings_file: Path | None) -> Findings:
    """Check `files` in order. Without any, check the settings for the built-in functions."""
    findings = Findings()
    with findings.recording_error():
        arguments = {"files": files, "settings_file": settings_file}
        subject = files[0] if files else settings_file or Path()
        checked = run_isolated(
            "edge_agent.cli.project_check:check_agent", arguments, _CheckedAgent, subject, len(files)
        )

        findings.loaded["functions"] = list(checked.functions)
        findings.streams = checked.streams
        findings.warnings += checked.warnings
        for location, message in checked.file_errors:
            findings.add_error(location, message)
        if checked.settings_error:
            findings.errors.append(add_location(checked.settings_error, settings_file, "agent"))
    return findings
