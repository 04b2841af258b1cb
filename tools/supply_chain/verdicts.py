"""The result of one audit check."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Verdict:
    """The outcome of a check. `passed` is None if it could not run. The first of `lines` is a summary."""

    passed: bool | None
    lines: tuple[str, ...]
