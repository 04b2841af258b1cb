"""Compare a value with the states of a rule. An id such as `007` is stored both as a number and as a text."""

from collections.abc import Container
from typing import Self


class IdNumber(float):
    """The number of an id, with its text. Thresholds see a number, and a state matches either form."""

    __slots__ = ("text",)
    text: str

    @classmethod
    def with_text(cls, number: float, text: str) -> Self:
        value = cls(number)
        value.text = text
        return value


def is_among(value: float | str, states: Container[float | str]) -> bool:
    """Return True if `value` is one of `states`, in any form in which it is stored."""
    return value in states or (isinstance(value, IdNumber) and value.text in states)
