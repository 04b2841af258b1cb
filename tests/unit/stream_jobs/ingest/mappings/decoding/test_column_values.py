"""Test how a mapping with `columns` reads values, and how its batches carry the odd ones."""

import json
from pathlib import Path
from typing import Any

import pytest

from edgewater.errors import DecodeError
from edgewater.protocol.batch_to_rows import decode_rows
from edgewater.protocol.streams import DEVICE
from stream_jobs.ingest.mappings.decoding.decode import MessageDecoder
from stream_jobs.ingest.mappings.definition.config import parse_mappings
from stream_jobs.ingest.mappings.writing.batch_rows import BatchColumns

BIG = (1 << 53) + 1


def map_to_batches(types: dict[str, str], *messages: dict[str, Any]) -> list[list[dict[str, Any]]]:
    """Return the values in the batches of a mapping with these columns, without nulls."""
    columns = "".join(f'{name} = "{kind}"\n' for name, kind in types.items())
    keys = 'name = "m"\ntopic = "a"\ndevice = "d"\nstream = "s"\nvalues = { open = 1 }'
    (mapping,) = parse_mappings(Path("m.toml"), f"[[mappings]]\n{keys}\n[mappings.columns]\n{columns}")
    decoder = MessageDecoder(mapping, 65536)

    batches = [BatchColumns(mapping, "s", shared=True)]
    for message in messages:
        for item in decoder.decode("a", json.dumps(message).encode(), 1_790_000_000_000_000):
            if batches[-1].add(item, 1000):
                batches.append(BatchColumns(mapping, "s", shared=True))
    decoded = [decode_rows(batch.encode_body(), len(batch)) for batch in batches if len(batch)]
    return [[_select_values(row) for row in rows] for rows in decoded]


def _select_values(row: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in row.items() if value is not None and name not in ("ts", DEVICE)}


@pytest.mark.parametrize(
    ("kind", "value", "expected"),
    [
        ("int64", 4711.0, {"x": 4711}),
        ("int64", " 4711 ", {"x": 4711}),
        ("int64", str(BIG), {"x": BIG}),
        ("int64", "open", {"x": 1}),
        ("int64", 1.5, {"x__number": 1.5}),
        ("int64", 1 << 63, {"x__number": 2.0**63}),
        ("int64", (1 << 63) + 1, {"x__text": "9223372036854775809"}),
        ("float64", "41.5", {"x": 41.5}),
        ("float64", True, {"x": 1.0}),
        ("float64", "", {}),
        ("float64", "unavailable", {"x__text": "unavailable"}),
        ("float64", [1, 2], {"x__text": "[1,2]"}),
        ("float64", BIG, {"x__integer": BIG}),
        ("bool", "ON", {"x": True}),
        ("bool", 0.0, {"x": False}),
        ("bool", 2, {"x__number": 2.0}),
        ("timestamp", "soon", {"x__text": "soon"}),
    ],
)
def test_value_is_read_like_a_reading_or_kept_in_a_sibling(kind: str, value: Any, expected: dict[str, Any]) -> None:
    ((before, row, after),) = map_to_batches({"n": "int64", "x": kind}, {"n": 1}, {"n": 2, "x": value}, {"n": 3})
    assert repr(row) == repr({"n": 2, **expected})
    assert (before, after) == ({"n": 1}, {"n": 3})


def test_sibling_avoids_a_declared_column_of_its_name() -> None:
    batches = map_to_batches({"x": "float64", "x__text": "string"}, {"x": "odd", "x__text": "mine"})
    assert batches == [[{"x__text": "mine", "x__text_2": "odd"}]]


def test_siblings_never_give_a_batch_more_columns_than_the_wire_carries() -> None:
    types = {f"c{n}": "int64" for n in range(100)}
    batches = map_to_batches(types, dict.fromkeys(types, "odd"), dict.fromkeys(types, 0.5))
    assert batches == [[{f"{name}__text": "odd" for name in types}], [{f"{name}__number": 0.5 for name in types}]]

    types = {f"c{n}": "int64" for n in range(200)}
    with pytest.raises(DecodeError, match="200 columns and 200 siblings"):
        map_to_batches(types, dict.fromkeys(types, "odd"))
