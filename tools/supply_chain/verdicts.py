"""The result of one audit check."""

from __future__ import annotations

from dataclasses import dataclass

__all__ = ["Verdict"]


@dataclass(frozen=True, slots=True)
class Verdict:
    """`passed`: None when the question could not be asked. `lines`: what a person reads, the first one sums up."""

    passed: bool | None
    lines: tuple[str, ...]
