"""Encode the state of a key as MessagePack, for stateful steps without a codec.

JSON values, bytes and times with a zone are plain MessagePack. Sets, deques, the dicts of `collections` and numpy's
values are extensions, each of which holds MessagePack again. Nothing in a stored state can make its reader run code.

A state with extensions starts with EXTENDED_PREFIX. Earlier releases take that for the state of a codec, so
they stop the step instead of misreading it.
"""

import importlib
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Mapping
from dataclasses import is_dataclass
from datetime import date, datetime, timedelta
from enum import IntEnum
from itertools import repeat
from typing import Any

import msgspec

from edgewater.errors import RejectError
from edgewater.install_advice import advise_install_package

EXTENDED_PREFIX = b"\xc1edgewater state 2\x00"

PRIMITIVE_TYPES = frozenset({type(None), bool, int, float, str, bytes})
"""The immutable types whose values are the same after they have been stored."""

_FACTORIES = {kind.__name__: kind for kind in (int, float, bool, str, list, dict, set, Counter, deque)}
_NUMPY_KINDS = "biufcmMSU"
_REMEDIES = {
    timedelta: "store its .total_seconds()",
    date: "store its .isoformat(), or a datetime with a zone",
    datetime: "add one with .replace(tzinfo=UTC)",
}


class _Code(IntEnum):
    """The codes of the extensions. They are stored, so they never change."""

    SET = 1
    FROZENSET = 2
    DEQUE = 3
    COUNTER = 4
    ORDERED_DICT = 5
    DEFAULT_DICT = 6
    NUMPY_ARRAY = 7
    NUMPY_SCALAR = 8


class _UnstorableError(Exception):
    def __init__(self, kind: str, remedy: str) -> None:
        super().__init__(f"{kind}, which cannot be stored; {remedy}")


class _Extension:
    """Stands for a `msgspec.msgpack.Ext`, which cannot be the key of a dict."""

    def __init__(self, code: _Code, content: Any) -> None:
        self.encoded = msgspec.msgpack.Ext(int(code), _encode(content))


def _decode_extension(code: int, data: memoryview) -> Any:
    content = _decode(data)
    match code:
        case _Code.SET:
            return set(content)
        case _Code.FROZENSET:
            return frozenset(content)
        case _Code.DEQUE:
            return deque(*content)
        case _Code.COUNTER:
            return Counter(content)
        case _Code.ORDERED_DICT:
            return OrderedDict(content)
        case _Code.DEFAULT_DICT:
            return defaultdict(_FACTORIES[content[0]], content[1])
        case _Code.NUMPY_ARRAY:
            return _decode_array(*content)
        case _Code.NUMPY_SCALAR:
            return _decode_array(*content)[()]
    raise RejectError(f"a stored state has a value of the unknown type {code}; upgrade Edgewater")


def _decode_array(dtype: str, shape: list[int], data: bytes) -> Any:
    try:
        numpy = importlib.import_module("numpy")
    except ImportError:
        command = advise_install_package("numpy")
        raise RejectError(f"a stored state has values of numpy; install it with `{command}`") from None
    if numpy.dtype(dtype).kind not in _NUMPY_KINDS:
        raise RejectError(f"a stored state has an array of the unknown type {dtype}; upgrade Edgewater")
    return numpy.ndarray(shape, dtype, bytearray(data))


_encode = msgspec.msgpack.Encoder(enc_hook=lambda extension: extension.encoded).encode
_decode = msgspec.msgpack.Decoder(ext_hook=_decode_extension).decode


def encode_fields(state: Mapping[str, Any], *, is_extended: bool = False) -> bytes:
    """Encode a state. Raise RejectError, with the field and a remedy, if a value cannot be stored.

    With `is_extended`, the result has the prefix even if it has no extension.
    """
    fields = {}
    extensions: list[_Extension] = []
    for name, value in state.items():
        try:
            fields[name] = msgspec.Raw(_encode(_pack(value, extensions)))
        except _UnstorableError as error:
            raise RejectError(f"state[{name!r}] has {error}") from None
        except (OverflowError, UnicodeError, RecursionError) as error:
            raise _describe_bad_value(name, error) from None
    return EXTENDED_PREFIX + _encode(fields) if is_extended or extensions else _encode(fields)


def decode_fields(encoded: bytes) -> dict[str, Any]:
    """Raise RejectError if the state has a value that this installation cannot read."""
    fields: dict[str, Any] = _decode(encoded.removeprefix(EXTENDED_PREFIX))
    return fields


def loses_tuple(value: Any) -> bool:
    """Return True if a tuple in the storable `value` is decoded as a list. Keys and members of sets stay tuples."""
    if isinstance(value, dict):
        value = value.values()
    elif not isinstance(value, (list, deque)):
        return isinstance(value, tuple)
    return not PRIMITIVE_TYPES.issuperset(map(type, value)) and any(map(loses_tuple, value))


def _describe_bad_value(name: str, error: Exception) -> RejectError:
    if isinstance(error, OverflowError):
        return RejectError(f"state[{name!r}] has an integer of over 64 bits; store it as a float or a string")
    if isinstance(error, UnicodeError):
        return RejectError(f"state[{name!r}] has a string that is not valid Unicode; store it as bytes")
    return RejectError(f"state[{name!r}] contains itself or is nested too deeply; store a flat copy")


def _pack(value: Any, extensions: list[_Extension]) -> Any:
    """Return what msgspec stores faithfully, and note the `extensions` in it. By itself, it stores a set as a list."""
    kind = type(value)
    if kind is list and PRIMITIVE_TYPES.issuperset(map(type, value)):
        return value
    if kind in PRIMITIVE_TYPES or (kind is datetime and value.utcoffset() is not None):
        return value
    if isinstance(value, (list, tuple)):
        return tuple(map(_pack, value, repeat(extensions)))  # A tuple can be a key.
    if isinstance(value, dict):
        items = dict(zip(_pack([*value], extensions), _pack([*value.values()], extensions), strict=True))
        extension = _extend_dict(value, items)
        if extension is None:
            return items
    elif kind is deque:
        extension = _Extension(_Code.DEQUE, (_pack([*value], extensions), value.maxlen))
    elif kind in (set, frozenset):
        # As keys, tuples stay tuples. Sorting gives equal sets equal bytes, whatever their history.
        members = dict.fromkeys(sorted(_pack([*value], extensions), key=_encode))
        extension = _Extension(_Code.SET if kind is set else _Code.FROZENSET, members)
    else:
        extension = _extend_numpy(value)
    extensions.append(extension)
    return extension


def _extend_dict(value: dict[Any, Any], items: dict[Any, Any]) -> _Extension | None:
    """Return None for a dict that is stored as a plain one."""
    if type(value) is Counter:
        return _Extension(_Code.COUNTER, items)
    if type(value) is OrderedDict:
        return _Extension(_Code.ORDERED_DICT, items)
    if isinstance(value, defaultdict):
        for name, factory in _FACTORIES.items():
            if value.default_factory is factory:
                return _Extension(_Code.DEFAULT_DICT, (name, items))
    return None


def _extend_numpy(value: Any) -> _Extension:
    numpy = sys.modules.get("numpy")
    if numpy is None or not (type(value) is numpy.ndarray or isinstance(value, numpy.generic)):
        raise _describe_unstorable(value)
    if value.dtype.kind not in _NUMPY_KINDS:
        raise _UnstorableError(f"a numpy value of type {value.dtype}", "use numbers, booleans, times or strings")
    code = _Code.NUMPY_ARRAY if type(value) is numpy.ndarray else _Code.NUMPY_SCALAR
    array = numpy.asarray(value)
    return _Extension(code, (array.dtype.str, array.shape, array.tobytes()))


def _describe_unstorable(value: Any) -> _UnstorableError:
    kind = type(value)
    if kind in _REMEDIES:
        remedy = _REMEDIES[kind]
    elif isinstance(value, datetime):
        remedy = "store its .to_pydatetime()" if hasattr(value, "to_pydatetime") else "store a plain datetime"
    elif is_dataclass(kind):
        remedy = "store dataclasses.asdict() of it, or give the step a codec="
    else:
        remedy = (
            "use numbers, strings, times with a zone, lists, dicts, sets, Counters, deques and numpy values, "
            "or give the step a codec="
        )
    return _UnstorableError("a time without a zone" if kind is datetime else f"a {kind.__name__}", remedy)
