"""Write small files with a reading `level`, import them into an `ImportHarness`, and read the levels back."""

from pathlib import Path
from typing import Any

from edge_agent.file_import.imports.import_run import ImportCounts
from edgewater.file_formats import Question
from tests.support.fakes.import_harness import ImportHarness

START_US = 1_773_475_200_000_000
"""2026-03-14 08:00 UTC."""
MINUTE_US = 60_000_000


def write(harness: ImportHarness, name: str, levels: dict[int, object], end: str = "\n") -> Path:
    """Write a file with a level for some minutes after START_US."""
    path = harness.directory / name
    path.write_text("time,level\n" + "\n".join(f"2026-03-14 08:{at:02},{level}" for at, level in levels.items()) + end)
    return path


def levels(harness: ImportHarness) -> list[tuple[int, Any]]:
    rows = harness.rows().elements()
    return sorted(((ts_us - START_US) // MINUTE_US, value) for _, name, ts_us, value in rows if name == "level")


def run(harness: ImportHarness, path: Path, *arguments: Any, **options: Any) -> ImportCounts:
    counts = harness.run_import(path, *arguments, **options)
    assert isinstance(counts, ImportCounts), counts
    return counts


def ask(harness: ImportHarness, path: Path, **options: Any) -> tuple[str, list[str]]:
    question = harness.run_import(path, **options)
    assert isinstance(question, Question), question
    return question.subject, [answer.option for answer in question.answers]
