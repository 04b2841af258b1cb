"""The SQL for the key, the time and the hash of a step's input row.

Checkpoints store keys and sums of hashes, so their values must stay the same in every release.
"""

import zlib
from collections.abc import Iterable
from functools import reduce
from itertools import batched

from lake.tables.sql_quoting import quote_identifier

KEY = "edgewater key"
TIME = "edgewater time"
HASH = "edgewater hash"


def name_key(values: Iterable[str]) -> str:
    return f"json_array({', '.join(values)})::VARCHAR"


def find_salt(column: str) -> int:
    """Return the number that makes the hash of a value depend on the name of its column."""
    return zlib.crc32(quote_identifier(column).encode())


def hash_value(value: str, salt: int | str) -> str:
    # Null values do not count, so that a new column leaves the hashes of earlier rows unchanged.
    return f"CASE WHEN {value} IS NULL THEN 0::UBIGINT ELSE hash(xor(hash({value}), {salt}::UBIGINT)) END"


def hash_columns(columns: Iterable[str]) -> str:
    """Return SQL for the XOR of the hashes of these columns."""
    hashes = [hash_value(quote_identifier(column), find_salt(column)) for column in columns]
    while len(hashes) > 1:
        hashes = [reduce("xor({}, {})".format, pair) for pair in batched(hashes, 2, strict=False)]
    return hashes[0]


def finish_hash(combined: str) -> str:
    """Return SQL for the hash of a row, given the XOR of the hashes of all its values."""
    return f"(hash({combined}) >> 2)::BIGINT"
