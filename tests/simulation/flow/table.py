"""Generate the table in sabotages.md, trying up to SEEDS_MAX seeds per sabotage. A test checks that it is current."""

import re
from collections.abc import Iterable, Sequence
from pathlib import Path

from tests.simulation.lake_transaction.sabotages import SABOTAGES as LAKE_SABOTAGES

from .plan import patched, run_seed
from .sabotages import SABOTAGES, Sabotage, sabotaged

PAGE = Path(__file__).with_name("sabotages.md")
SEEDS_MAX = 250
_NUMBERS = re.compile(r"\d{4,}")
_HEAD = """\
# What the simulation notices

Each rule is taken out of the product's code in turn. Seeds are counted from 0, with the faults that matter to the rule
made more frequent. Written by `python -m tests.simulation.flow --sabotages`.

"""


def found_by(sabotage: Sabotage, seeds_max: int = SEEDS_MAX) -> tuple[int, str] | None:
    """How many seeds it takes to notice that the rule is missing, and what is seen; None: more than `seeds_max`."""
    with patched(), sabotaged(sabotage):
        for seed in range(seeds_max):
            result = run_seed(seed, sabotage.focus)
            if result.violated:
                return seed + 1, result.found
    return None


def rows_of(found: Iterable[tuple[Sabotage, tuple[int, str] | None]]) -> list[tuple[str, str, str]]:
    """Rule, seeds, what was seen."""
    return [
        (sabotage.rule, "-", "not found") if seen is None else (sabotage.rule, str(seen[0]), _short(seen[1]))
        for sabotage, seen in found
    ]


def _short(text: str) -> str:
    text = _NUMBERS.sub("...", text).replace("|", "/")
    return text if len(text) <= 90 else f"{text[:87]}..."


def table_of(rows: Sequence[tuple[str, str, str]]) -> str:
    """In Markdown."""
    lines = ["| rule taken away | seeds | what is seen |", "|---|---|---|"]
    lines += [f"| {rule} | {seeds} | {seen} |" for rule, seeds, seen in rows]
    noticed = sum(seeds != "-" for _, seeds, _ in rows)
    count = (
        f"{noticed} of {len(rows)} are noticed. The {len(LAKE_SABOTAGES)} of the lake's transaction have a model and "
        "tests of their own."
    )
    return "\n".join([*lines, "", count, ""])


def page_with(table: str) -> str:
    """The whole page."""
    return _HEAD + table


def rules_in_page() -> list[str]:
    """The rules that the page's table has, in order."""
    rows = [line for line in PAGE.read_text(encoding="utf-8").splitlines() if line.startswith("|")]
    return [row.split("|")[1].strip() for row in rows[2:]]


assert len({sabotage.rule for sabotage in SABOTAGES}) == len(SABOTAGES)
