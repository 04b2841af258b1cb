"""Make Arrow arrays of Python's values, none of which may be None.

`pa.array()` and `pa.scalar()` import pandas where it is installed, which takes longer than most exports.
"""

from array import array
from collections.abc import Iterable
from itertools import accumulate

import pyarrow as pa
import pyarrow.compute as pc


def make_integers(numbers: Iterable[int]) -> pa.Int64Array:
    """Return an array of 64-bit integers."""
    content = array("q", numbers)
    return pa.Array.from_buffers(pa.int64(), len(content), [None, pa.py_buffer(content)])


def make_floats(numbers: Iterable[float]) -> pa.DoubleArray:
    """Return an array of 64-bit floats."""
    content = array("d", numbers)
    return pa.Array.from_buffers(pa.float64(), len(content), [None, pa.py_buffer(content)])


def make_texts(texts: Iterable[str]) -> pa.LargeStringArray:
    """Return an array of strings, which may have more than 2 GB together."""
    encoded = [text.encode() for text in texts]
    offsets = array("q", accumulate(map(len, encoded), initial=0))
    buffers = [None, pa.py_buffer(offsets), pa.py_buffer(b"".join(encoded))]
    return pa.Array.from_buffers(pa.large_string(), len(encoded), buffers)


def make_text(text: str) -> pa.LargeStringScalar:
    """Return a constant for Arrow's functions."""
    return make_texts([text])[0]


_NO_SEPARATOR = make_text("")


def concatenate(*texts: pa.Array | pa.ChunkedArray | pa.Scalar) -> pa.Array | pa.ChunkedArray:
    """Join each row of arrays and constants of the type `large_string`. A null among them makes the row null."""
    return pc.binary_join_element_wise(*texts, _NO_SEPARATOR)
