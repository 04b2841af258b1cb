"""Rules for `to_char`, `to_timestamp` and `to_date`, whose formats become those of `strftime` and `strptime`.

A pattern that is not supported is refused. Unlike PostgreSQL, `to_timestamp` also refuses text that differs from its
format.
"""

import re
from collections.abc import Iterator
from itertools import groupby

from edgewater.errors import quote_value
from edgewater_server.console.postgres.errors import PostgresError
from edgewater_server.console.postgres.nodes import build, format_failure, get_arguments, get_function_name
from lake.query.syntax.syntax_tree import Node

from .context import TIMESTAMPTZ, Context
from .numbers import FLOATS, format_digits, get_scale, is_inexact

FORMAT_CHARACTERS_MAX = 200

_DIGITS = {
    "YYYY": "%Y", "YY": "%y", "IYYY": "%G", "MM": "%m", "IW": "%V", "DDD": "%j", "DD": "%d", "ID": "%u",
    "HH24": "%H", "HH12": "%I", "HH": "%I", "MI": "%M", "SS": "%S", "MS": "%g", "US": "%f", "FF3": "%g", "FF6": "%f",
}  # fmt: skip
_WORDS = {"MONTH": "%B", "MON": "%b", "DAY": "%A", "DY": "%a", "AM": "%p", "PM": "%p"}
_COMPUTED = {
    "Q": "CAST(quarter(t) AS VARCHAR)",
    "D": "CAST(dayofweek(t) + 1 AS VARCHAR)",
    "W": "CAST((day(t) + 6) // 7 AS VARCHAR)",
    "WW": "printf('%02d', (dayofyear(t) + 6) // 7)",
}
_OFFSETS = {
    "OF": "strftime(t, '%z')",
    "TZH": "left(strftime(t, '%z'), 3)",
    "TZM": "substring(strftime(t, '%z') || ':00', 5, 2)",
}
_UNSUPPORTED = (
    "A.D. A.M. AD B.C. BC CC FF1 FF2 FF4 FF5 FX I IDDD IY IYY J P.M. RM SP SSSS SSSSS TH TM TZ Y Y,YYY YYY".split()  # noqa: SIM905
)
_PATTERNS = sorted([*_DIGITS, *_WORDS, *_COMPUTED, *_OFFSETS, *_UNSUPPORTED], key=len, reverse=True)
_SPELLINGS = [spelling for pattern in _PATTERNS for spelling in (pattern, pattern.lower())]
_TIME_PART = re.compile(
    rf"""(?P<trim>FM|fm)?(?P<pattern>Month|Mon|Day|Dy|{"|".join(map(re.escape, _SPELLINGS))})
    |"(?P<quoted>[^"\\]*)"|(?P<other>.)""",
    re.VERBOSE | re.DOTALL,
)
_TOO_LARGE = format_failure("'the number ' || n || ' does not fit the format of to_char()'")
_NUMBER_FORMAT = re.compile(r"(?P<trim>FM)?(?P<whole>[09]+|[09]{1,3}(?:[,G][09]{3})+)(?:[.D](?P<fraction>[09]+))?")


def _split_time_format(text: str) -> Iterator[re.Match[str]]:
    for part in _TIME_PART.finditer(text):
        if (part["pattern"] or "").upper() in _UNSUPPORTED or part["other"] in ('"', "\\"):
            raise _build_format_error(text, f"{part[0]} is not supported")
        yield part


def _get_literal(part: re.Match[str]) -> str:
    return (part["quoted"] or part["other"] or "").replace("%", "%%")


def _read_format(node: Node, context: Context) -> str | None:
    text = context.require_text(get_arguments(node)[1], f"the format of {get_function_name(node)}()")
    if text is not None and len(text) > FORMAT_CHARACTERS_MAX:
        raise _build_format_error(text, f"it has more than {FORMAT_CHARACTERS_MAX} characters")
    return text


def _build_format_error(text: str, reason: str) -> PostgresError:
    return PostgresError("0A000", f"the format {quote_value(text)} cannot be used: {reason}")


def _rewrite_to_char(node: Node, context: Context) -> Node:
    if len(get_arguments(node)) != 2:
        raise PostgresError("42883", "to_char() takes a value and a format")
    value = get_arguments(node)[0]
    text = _read_format(node, context)
    if text is None:
        return build("CAST(NULL AS VARCHAR)")
    sql_type = context.find_type(value)
    if sql_type in FLOATS or get_scale(sql_type) is not None:
        return _format_number(value, sql_type, text)
    if sql_type == "DATE":
        return _format_time(build("CAST(x AS TIMESTAMPTZ)", x=value), TIMESTAMPTZ, text)
    if not sql_type.startswith("TIMESTAMP"):
        raise PostgresError("0A000", "to_char() supports only timestamps, dates and numbers")
    return _format_time(value, sql_type, text)


def _format_time(time: Node, sql_type: str, text: str) -> Node:
    templates = []
    formats: dict[str, Node | str] = {}
    for is_plain, group in groupby(_split_time_format(text), _is_plain):
        if is_plain:
            name = f"format{len(formats)}"
            formats[name] = "".join(_find_code(part) or _get_literal(part) for part in group)
            templates.append(f"strftime(t, {name})")
        else:
            templates += [_translate_pattern(part, sql_type) for part in group]
    return build(" || ".join(templates) or "NULL::VARCHAR", t=time, **formats)


def _find_code(part: re.Match[str]) -> str | None:
    return (_DIGITS | _WORDS).get((part["pattern"] or "").upper())


def _is_plain(part: re.Match[str]) -> bool:
    """Return True if `strftime` writes this part of a format as PostgreSQL does."""
    pattern = part["pattern"]
    if pattern is None or pattern in ("Mon", "Dy", "AM", "PM"):
        return True
    return pattern.upper() in _DIGITS and not part["trim"]


def _translate_pattern(part: re.Match[str], sql_type: str) -> str:
    """Return the template that writes one pattern of the time `t`."""
    pattern = part["pattern"]
    name = pattern.upper()
    if name in _OFFSETS:
        if sql_type != TIMESTAMPTZ or part["trim"]:
            raise _build_format_error(part.string, f"{name} needs a timestamp with time zone, and cannot follow FM")
        return _OFFSETS[name]
    template = _COMPUTED.get(name) or f"strftime(t, '{_find_code(part)}')"
    if name not in _WORDS:
        is_trimmed = part["trim"] and name not in ("MS", "US", "FF3", "FF6")
        return f"CAST(CAST({template} AS INTEGER) AS VARCHAR)" if is_trimmed else template
    if name in ("MONTH", "DAY") and not part["trim"]:
        template = f"rpad({template}, 9, ' ')"
    if pattern.isupper():
        return f"upper({template})"
    return f"lower({template})" if pattern.islower() else template


def _format_number(number: Node, sql_type: str, text: str) -> Node:
    match = _NUMBER_FORMAT.fullmatch(text.upper())
    if match is None or sql_type == "FLOAT":
        raise _build_format_error(text, "a number's format is like FM999,990.00, and a real needs a cast to numeric")
    whole = re.sub("[,G]", "", match["whole"])
    fraction = match["fraction"] or ""
    if sql_type == "DOUBLE" and len(whole + fraction) > 15:
        raise _build_format_error(text, "a float has 15 digits at most")
    if sql_type == "DOUBLE":
        digits = build("printf(format, x)", format=f"%.{len(fraction)}f", x=number)
    else:
        exact = format_digits(number, sql_type) if is_inexact(sql_type) else number
        digits = build(f"CAST(CAST(x AS DECIMAL(38, {len(fraction)})) AS VARCHAR)", x=exact)

    # The templates below read the rounded number as the text `n`.
    zeros = max(len(whole.lstrip("9")), 0 if fraction else 1)
    significant = "ltrim(split_part(n, '.', 1), '-0')"
    template = f"repeat('0', {zeros} - length({significant})) || {significant}"
    if whole != match["whole"]:
        template = rf"ltrim(reverse(regexp_replace(reverse({template}), '(\d\d\d)', '\1,', 'g')), ',')"
    template = f"CASE WHEN n[1] = '-' THEN '-' ELSE '' END || {template}"
    if fraction:
        template += " || '.' || split_part(n, '.', 2)"
    if not match["trim"]:
        template = f"lpad({template}, {len(text) + 1}, ' ')"
    elif fraction:
        optional = len(fraction) - len(fraction.rstrip("9"))
        template = rf"regexp_replace(regexp_replace({template}, '0{{0,{optional}}}$', ''), '^(-?)\.$', '\10.')"
    template = f"""CASE WHEN length({significant}) > {len(whole)} OR contains(n, 'n')
        THEN CAST({_TOO_LARGE} AS VARCHAR) ELSE {template} END"""
    return build(f"CAST(invoke(lambda n: {template}, x) AS VARCHAR)", x=digits)


def _rewrite_parsing(node: Node, context: Context) -> Node | None:
    """Rewrite `to_timestamp` and `to_date`. DuckDB has `to_timestamp` with one argument itself."""
    if len(get_arguments(node)) != 2:
        return None
    sql_type = "DATE" if get_function_name(node) == "to_date" else "TIMESTAMPTZ"
    text = _read_format(node, context)
    if text is None:
        return build(f"CAST(NULL AS {sql_type})")

    codes = ""
    for part in _split_time_format(text):
        pattern = (part["pattern"] or "").upper()
        if pattern in ("TZH", "TZM") and sql_type != "DATE":
            codes += f"%{pattern}"
        elif pattern in ("IYYY", "IW", "ID") or (pattern and not _find_code(part)):
            raise _build_format_error(text, f"{part[0]} is supported only by to_char()")
        else:
            codes += _find_code(part) or _get_literal(part)
    codes = re.sub("%TZH(:?%TZM)?", "%z", codes)
    if "%y" not in codes.lower():
        raise _build_format_error(text, "it has no year")

    value = build("CAST(x AS VARCHAR)", x=get_arguments(node)[0])
    if "%I" in codes and "%p" not in codes:  # PostgreSQL then takes 12 for midnight.
        value = build("x || ' AM'", x=value)
        codes += " %p"
    time = build("strptime(x, format)", x=value, format=codes)
    if "%y" in codes:  # The year 69 is 2069 for PostgreSQL, but 1969 for strptime.
        time = build("CASE WHEN year(t) = 1969 THEN t + INTERVAL '100 years' ELSE t END", t=time)
    return build(f"CAST(t AS {sql_type})", t=time)


FORMAT_RULES = {"to_char": _rewrite_to_char, "to_timestamp": _rewrite_parsing, "to_date": _rewrite_parsing}
