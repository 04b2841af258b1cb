"""The column types that the annotations of a dataclass or named tuple give."""

from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple, Optional

import pytest

from edge_agent.functions.rows.annotated_types import get_annotated_types

if TYPE_CHECKING:
    from datetime import datetime
    from decimal import Decimal

type Celsius = float
type Time = datetime | None
type Series[T] = list[T]


@dataclass
class AsDataclass:
    level: float
    started: datetime
    ended: datetime | None
    checked: Optional[datetime]  # noqa: UP045 - users write this too
    price: Decimal
    either: float | Decimal
    temperature: Celsius
    limit: Celsius | None
    seen: Time
    history: Series[float]
    count: "int | None"  # noqa: UP037 - as with `from __future__ import annotations`


class AsNamedTuple(NamedTuple):
    level: float
    started: datetime
    ended: datetime | None
    checked: Optional[datetime]  # noqa: UP045 - users write this too
    price: Decimal
    either: float | Decimal
    temperature: Celsius
    limit: Celsius | None
    seen: Time
    history: Series[float]
    count: "int | None"  # noqa: UP037 - as with `from __future__ import annotations`


@pytest.mark.parametrize("kind", [AsDataclass, AsNamedTuple])
def test_aliases_strings_and_names_that_only_a_type_checker_imports_give_column_types(kind):
    assert get_annotated_types(kind) == {
        **dict.fromkeys(["level", "temperature", "limit"], "float64"),
        **dict.fromkeys(["started", "ended", "checked", "seen"], "timestamp"),
        "count": "int64",
    }
