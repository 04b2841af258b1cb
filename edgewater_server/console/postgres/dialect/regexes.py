"""Rules for regular expressions. DuckDB's engine is RE2, so a pattern that it would read differently is refused."""

import re
from itertools import pairwise

from edgewater.errors import quote_value
from edgewater_server.console.postgres.errors import PostgresError
from edgewater_server.console.postgres.nodes import (
    build,
    format_failure,
    get_arguments,
    get_function_name,
    make_string,
    replace_node,
)
from lake.query.syntax.syntax_tree import Node

from .context import Context

_PART = re.compile(r"\\.?|\[\^?\]?(?:\[:\w+:\]|\\.|[^\]])*+\]?|\(\?:?|(?:[*+?]|\{\d+,\d*\})\??|.", re.DOTALL)
_QUANTIFIER = re.compile(r"(?:[*+?]|\{\d+,\d*\})(\??)")
_WORD_BOUNDARIES = {r"\y": r"\b", r"\Y": r"\B"}
_EMPTY_MATCH = format_failure("'a pattern that matches an empty text is not supported here; use + instead of *'")
_NONEMPTY_PATTERN = f"CASE WHEN regexp_full_match('', p) THEN CAST({_EMPTY_MATCH} AS VARCHAR) ELSE p END"


def _build_pattern_error(pattern: str, reason: str) -> PostgresError:
    return PostgresError("0A000", f"the pattern {quote_value(pattern)} cannot be used: {reason}")


def _translate(pattern: str) -> str:
    """Return a pattern for RE2. In PostgreSQL, a dot also matches a line break."""
    parts = _PART.findall(pattern)
    if r"\b" in parts or r"\B" in parts:
        raise _build_pattern_error(pattern, r"\b and \B are characters in PostgreSQL; use \y for the edge of a word")
    return "(?s)" + "".join(_WORD_BOUNDARIES.get(part, part) for part in parts)


def _translate_for_extraction(pattern: str) -> str:
    """Return a pattern whose matched text counts. PostgreSQL takes the longest match, and RE2 the first."""
    parts = _PART.findall(pattern)
    if len({match[1] for part in parts if (match := _QUANTIFIER.fullmatch(part))}) > 1:
        raise _build_pattern_error(pattern, "it has greedy and non-greedy quantifiers; use one kind")

    # The parts of the alternatives of each open group. An inner group appears in them as "(".
    groups: list[list[list[str]]] = [[[]]]
    for part in parts:
        if part == "|":
            groups[-1].append([])
        elif part == ")" and len(groups) > 1:
            _check_alternatives(groups.pop(), pattern)
        elif part.startswith("("):
            groups[-1][-1].append("(")
            groups.append([[]])
        else:
            groups[-1][-1].append(part)
    _check_alternatives(groups[0], pattern)
    return _translate(pattern)


def _check_alternatives(alternatives: list[list[str]], pattern: str) -> None:
    """Accept alternatives of which only one can match at any place."""
    if len(alternatives) == 1:
        return
    words = sorted("".join(parts).lower() for parts in alternatives)
    are_plain = not any(re.search(r"[\\.*+?^$({\[]", word) for word in words)
    if not are_plain or any(longer.startswith(word) for word, longer in pairwise(words)):
        raise _build_pattern_error(
            pattern, "| must separate plain words, none of which begins with another; use one call for each alternative"
        )


def _rewrite_match(node: Node, context: Context) -> None:
    """The parser turns `~` into DuckDB's `regexp_matches()`. PostgreSQL's function of that name returns rows."""
    if "regexp_matches" in context.read_spelling(node).partition("(")[0]:
        raise PostgresError(
            "0A000", "regexp_matches() is not supported; use x ~ pattern, substring(x FROM pattern) or regexp_extract()"
        )
    pattern = get_arguments(node)[1]
    text = context.find_text(pattern)
    replace_node(pattern, build("'(?s)' || x", x=dict(pattern)) if text is None else make_string(_translate(text)))


def extract_match(text: Node, pattern_node: Node, context: Context) -> Node:
    """Return `substring(text FROM pattern)`: the first group or the whole match, and NULL if there is none."""
    pattern = context.require_text(pattern_node, "the pattern of substring()")
    if pattern is None:
        return build("CAST(NULL AS VARCHAR)")
    group = 1 if "(" in _PART.findall(pattern) else 0
    return build(f"regexp_extract_all(x, p, {group})[1]", x=text, p=_translate_for_extraction(pattern))


def _rewrite_replace(node: Node, context: Context) -> Node | None:
    if len(get_arguments(node)) not in (3, 4):
        return None
    text, *others = get_arguments(node)
    what = "each argument of regexp_replace() after the first"
    constants = [context.require_text(argument, what) for argument in others]
    if None in constants:
        return build("CAST(NULL AS VARCHAR)")

    pattern, replacement, flags = [constant or "" for constant in (*constants, "")][:3]
    if not set(flags) <= {"g", "i"}:
        raise PostgresError("0A000", "regexp_replace() supports only the flags g and i")
    replacement = re.sub(r"(?s)\\(.?)", _translate_reference, replacement)
    # RE2 skips an empty match that follows another match.
    checked = _NONEMPTY_PATTERN if "g" in flags and replacement else "p"
    template = f"regexp_replace(x, {checked}, r, flags)"
    return build(template, x=text, p=_translate_for_extraction(pattern), r=replacement, flags=flags)


def _translate_reference(escape: re.Match[str]) -> str:
    """The whole match is `\\&`, and a backslash that starts no reference stands for itself."""
    if escape[1] == "&":
        return r"\0"
    return escape[0] if re.fullmatch(r"[1-9\\]", escape[1]) else "\\" + escape[0]


def _rewrite_split(node: Node, context: Context) -> Node:
    name = get_function_name(node)
    if len(get_arguments(node)) != 2:
        raise PostgresError("0A000", f"{name}() supports only a text and a pattern; use string_split_regex()")
    text, pattern_node = get_arguments(node)
    pattern = context.require_text(pattern_node, f"the pattern of {name}()")
    if pattern is None:
        return build(f"{name}(CAST(NULL AS VARCHAR), '')")
    checked = _NONEMPTY_PATTERN if pattern else "p"
    return build(f"{name}(x, {checked})", x=text, p=_translate_for_extraction(pattern))


REGEX_RULES = {
    "regexp_matches": _rewrite_match,
    "regexp_replace": _rewrite_replace,
    **dict.fromkeys(("regexp_split_to_array", "regexp_split_to_table"), _rewrite_split),
}
