"""Find the types of a statement's parameters, and convert their values to the Python objects that DuckDB takes.

DuckDB does not say which type it expects for a parameter. One that has neither a declared type nor a cast is reported
as text, and DuckDB then converts its value as it would a quoted constant. In PostgreSQL's dialect,
`dialect/parameter_types.py` then looks at its place in the query.
"""

import re
import struct
from collections.abc import Sequence
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from uuid import UUID

from edgewater.errors import quote_value
from edgewater.system.zone_rules import load_zone

from .binary_format import NUMERIC_NEGATIVE
from .errors import PostgresError
from .messages import MessageReader
from .times import DAY_US, INFINITE_DAYS, INFINITE_US
from .tokens import tokenize
from .types import TYPES

PARAMETERS_MAX = 65_535
"""The protocol counts parameters in two bytes."""

_UNKNOWN_OIDS = (0, 705)
_NAMES = {kind.oid: kind.name for kind in TYPES.values()}
_ELEMENTS = {kind.array_oid: kind.oid for kind in TYPES.values()}
TYPE_ALIASES = {
    "bigint": "int8", "blob": "bytea", "boolean": "bool", "datetime": "timestamp", "decimal": "numeric",
    "double": "float8", "float": "float8", "int": "int4", "integer": "int4", "real": "float4", "smallint": "int2",
}  # fmt: skip
_PARAMETER = re.compile(
    r"""(?: \b (?: (?P<count> LIMIT|OFFSET|FETCH \s++ (?:FIRST|NEXT)) | (?P<cast> CAST) \s*+ \(
        | (?P<list> IN | (?:ANY|SOME|ALL|unnest) \s*+ \( ) ) \s*+ )?
    (?<![\w$]) \$ (?P<number> [0-9]++)
    (?: \s*+ (?(cast) (?:AS\b|::) | ::) \s*+ (?P<type> \w++) (?: \s++ PRECISION\b)? (?: \s*+ \( [\d\s,]*+ \))?
        (?: \s*+ (?: (?P<zoned> WITH) | WITHOUT) \s++ TIME \s++ ZONE\b)? (?P<array> \s*+ \[)? )?""",
    re.IGNORECASE | re.VERBOSE,
)
_ARRAY_ITEM = re.compile(r'\s*+(?:"((?:[^"\\]|\\.)*+)"\s*+|([^",{}\\]++))(?:,(?!\Z)|\Z)', re.DOTALL)
_BOOLEANS = dict.fromkeys(("t", "true", "y", "yes", "on", "1"), True)
_BOOLEANS |= dict.fromkeys(("f", "false", "n", "no", "off", "0"), False)
_NUMBER_FORMATS = {"bool": "!?", "int2": "!h", "int4": "!i", "int8": "!q", "oid": "!I", "float4": "!f", "float8": "!d"}
_SPECIAL_NUMERICS = {0xC000: "NaN", 0xD000: "Infinity", 0xF000: "-Infinity"}
_DECIMAL_DIGITS_MAX = 38
_EPOCH = datetime(2000, 1, 1, tzinfo=UTC)

# DuckDB gives an integer the smaller of INTEGER and BIGINT that holds it, so the placeholder of int8 is large.
_PLACEHOLDERS: dict[str, object] = {
    "bool": False,
    "bytea": b"",
    "int2": 1,
    "int4": 1,
    "int8": 2**31,
    "oid": 1,
    "float4": 1.0,
    "float8": 1.0,
    "numeric": Decimal("1.0"),
    "date": _EPOCH.date(),
    "time": time(),
    "timestamp": _EPOCH.replace(tzinfo=None),
    "timestamptz": _EPOCH,
    "interval": timedelta(1),
    "uuid": UUID(int=0),
}


def infer_parameter_types(sql: str, declared: Sequence[int]) -> list[int]:
    """Return the OID of each of `$1` to the highest `$n`. `declared` has the client's OIDs, with 0 for unknown ones."""
    inferred: dict[int, int] = {}
    count = len(declared)
    for match in _PARAMETER.finditer(_simplify(sql)):
        if len(match["number"]) > 5 or not 1 <= int(match["number"]) <= PARAMETERS_MAX:
            raise PostgresError("42P02", f"there is no parameter ${match['number'][:20]}")
        number = int(match["number"])
        count = max(count, number)
        if oid := _infer_type(match):
            inferred.setdefault(number, oid)
    inferred |= {number: oid for number, oid in enumerate(declared, 1) if oid not in _UNKNOWN_OIDS}
    return [inferred.get(number, TYPES["text"].oid) for number in range(1, count + 1)]


def list_open_parameters(oids: Sequence[int], declared: Sequence[int]) -> set[int]:
    """Return the numbers of the parameters that `infer_parameter_types()` made text without the client saying so."""
    texts = {number for number, oid in enumerate(oids, 1) if oid in (TYPES["text"].oid, TYPES["text"].array_oid)}
    return texts - {number for number, oid in enumerate(declared, 1) if oid not in _UNKNOWN_OIDS}


def _simplify(sql: str) -> str:
    """Return `sql` without comments and quoted text, and without the IN of `position(a IN b)`, which takes no list."""
    words = [""]
    open_calls = [""]
    for token in tokenize(sql):
        word = "''" if token.kind in ("string", "name", "dollars") else token.text.lower()
        if word == "(":
            open_calls.append(words[-1])
        elif word == ")" and len(open_calls) > 1:
            open_calls.pop()
        words.append("," if (open_calls[-1], word) == ("position", "in") else word)
    return " ".join(words).replace(": :", "::")


def _infer_type(match: re.Match[str]) -> int | None:
    if match["type"]:
        name = match["type"].lower()
        name = TYPE_ALIASES.get(name, name) + ("tz" if match["zoned"] else "")
        kind = TYPES.get(name, TYPES["text"])
        return kind.array_oid if match["array"] else kind.oid
    if match["count"]:
        return TYPES["int8"].oid
    # If the list in `device IN $1` stayed text, DuckDB would search it for a substring.
    return TYPES["text"].array_oid if match["list"] else None


def make_placeholder(oid: int) -> object:
    """Return a value of the type `oid`, with which a statement's columns are found before its parameters are known.

    For text it is None, because no single string is a valid number, time and name of a unit.
    """
    if oid in _ELEMENTS:
        element = make_placeholder(_ELEMENTS[oid])
        return ["" if element is None else element]
    return _PLACEHOLDERS.get(_NAMES.get(oid, "text"))


def decode_parameter(data: bytes | None, oid: int, binary: bool, timezone: str) -> object:
    """Return the value of a parameter of the type `oid`. Raise PostgresError if `data` is not such a value."""
    if data is None:
        return None
    if binary and oid not in _NAMES and oid not in _ELEMENTS:
        raise PostgresError("0A000", f"a binary parameter of the type with OID {oid} is not supported; send text")
    name = "array" if oid in _ELEMENTS else _NAMES.get(oid, "text")
    try:
        if oid in _ELEMENTS:
            items = _split_binary_array(data, _ELEMENTS[oid]) if binary else split_text_array(data.decode())
            return [decode_parameter(item, _ELEMENTS[oid], binary, timezone) for item in items]
        return _unpack_value(data, name) if binary else _parse_value(data.decode(), name, timezone)
    except UnicodeDecodeError:
        raise PostgresError("22021", 'invalid byte sequence for encoding "UTF8"') from None
    except OverflowError:
        raise PostgresError("22003", f"a parameter of type {name} is out of range") from None
    except ValueError, ArithmeticError, struct.error:
        if binary:
            raise PostgresError("22P03", f"incorrect binary data format in a parameter of type {name}") from None
        shown = quote_value(data.decode(errors="replace"))
        raise PostgresError("22P02", f"invalid input syntax for type {name}: {shown}") from None


def _parse_value(text: str, name: str, timezone: str) -> object:
    match name:
        case "bool":
            if (value := _BOOLEANS.get(text.strip().lower())) is None:
                raise ValueError(text)
            return value
        case "int2" | "int4" | "int8" | "oid":
            number = int(text)
            number.to_bytes(TYPES[name].size, signed=name != "oid")  # This raises OverflowError if it does not fit.
            return number
        case "float4" | "float8":
            return float(text)
        case "numeric":
            return _fit_numeric(Decimal(text))
        case "bytea":
            if not text.startswith("\\x"):
                raise ValueError(text)
            return bytes.fromhex(text[2:])
        case "uuid":
            return UUID(text)
        case "date" | "time" | "timestamp" | "timestamptz":
            return _parse_time(text, name, timezone)
        case _:
            return text


def _parse_time(text: str, name: str, timezone: str) -> object:
    try:
        if name == "time":
            return time.fromisoformat(text).replace(tzinfo=None)
        value = datetime.fromisoformat(text)
    except ValueError:
        return text  # DuckDB knows more forms, such as `infinity`, and refuses the rest.
    if name == "timestamptz":
        # When the clocks change, a local time can mean two instants. PostgreSQL and DuckDB take the later one.
        zone = value.tzinfo or load_zone(timezone)
        return max(value.replace(tzinfo=zone, fold=fold).astimezone(UTC) for fold in (0, 1))
    return value.date() if name == "date" else value.replace(tzinfo=None)


def _unpack_value(data: bytes, name: str) -> object:
    if name in _NUMBER_FORMATS:
        return struct.unpack(_NUMBER_FORMATS[name], data)[0]

    match name:
        case "bytea":
            return data
        case "uuid":
            return UUID(bytes=data)
        case "numeric":
            return _fit_numeric(_unpack_numeric(data))
        case "interval":
            time_us, days, months = struct.unpack("!qii", data)
            return _make_interval(months, days, time_us)
        case "date":
            (days,) = struct.unpack("!i", data)
            return _name_infinity(days, INFINITE_DAYS) or date(2000, 1, 1) + timedelta(days)
        case "time":
            (time_us,) = struct.unpack("!q", data)
            if not 0 <= time_us < DAY_US:
                raise OverflowError(time_us)
            return (_EPOCH + timedelta(microseconds=time_us)).time()
        case "timestamp" | "timestamptz":
            (time_us,) = struct.unpack("!q", data)
            epoch = _EPOCH if name == "timestamptz" else _EPOCH.replace(tzinfo=None)
            return _name_infinity(time_us, INFINITE_US) or epoch + timedelta(microseconds=time_us)
        case _:
            return data.decode()


def _name_infinity(number: int, infinity: int) -> str | None:
    if abs(number) < infinity:
        return None
    return "infinity" if number > 0 else "-infinity"


def _make_interval(months: int, days: int, time_us: int) -> object:
    """A timedelta has no months, and turns 24 hours into a day, which is not the same when the clocks change."""
    if months == 0 and 0 <= time_us < DAY_US:
        return timedelta(days, microseconds=time_us)
    return f"{months} months {days} days {time_us} microseconds"


def _unpack_numeric(data: bytes) -> Decimal:
    count, weight, sign, scale = struct.unpack("!HhHH", data[:8])
    digits = struct.unpack(f"!{count}H", data[8:])
    if sign in _SPECIAL_NUMERICS:
        return Decimal(_SPECIAL_NUMERICS[sign])
    if sign not in (0, NUMERIC_NEGATIVE) or max(digits, default=0) > 9999:
        raise ValueError(data)
    text = "".join(f"{digit:04}" for digit in digits)
    number = Decimal(f"{'-' if sign else ''}0{text}E{4 * (weight + 1 - count)}")
    # Padding is limited, because a few bytes can describe 200,000 digits. Such a number becomes a float anyway.
    return Decimal(f"{number:.{min(scale, _DECIMAL_DIGITS_MAX)}f}") if abs(weight) < 10 else number


def _fit_numeric(number: Decimal) -> Decimal | float:
    """Return a float for what no DECIMAL of DuckDB holds: NaN, infinity and more than 38 digits."""
    if number.is_finite():
        _, digits, exponent = number.as_tuple()
        if max(len(digits), len(digits) + int(exponent), -int(exponent)) <= _DECIMAL_DIGITS_MAX:
            return number
    return float(number)


def split_text_array(text: str) -> list[bytes | None]:
    text = text.strip()
    if not (text.startswith("{") and text.endswith("}")):
        raise ValueError(text)
    content = text[1:-1].strip()
    items: list[bytes | None] = []
    position = 0
    while position < len(content):
        if (match := _ARRAY_ITEM.match(content, position)) is None:
            raise ValueError(text)
        quoted, plain = match.groups()
        if quoted is not None:
            items.append(re.sub(r"(?s)\\(.)", r"\1", quoted).encode())
        else:
            items.append(None if plain.strip().upper() == "NULL" else plain.strip().encode())
        position = match.end()
    return items


def _split_binary_array(data: bytes, element_oid: int) -> list[bytes | None]:
    reader = MessageReader(data)
    dimensions = reader.read_int32()
    _has_null = reader.read_int32()
    oid = reader.read_uint32()
    if dimensions > 1:
        raise PostgresError("0A000", "an array parameter with more than one dimension is not supported")
    if dimensions < 0 or oid != element_oid:
        raise ValueError(data)
    count, _lower_bound = (reader.read_uint32(), reader.read_int32()) if dimensions else (0, 1)
    items = [reader.read_value() for _ in range(count)]
    reader.expect_end()
    return items
