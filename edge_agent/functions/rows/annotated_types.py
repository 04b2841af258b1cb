"""Read the column types that the annotations of a row's class specify.

Annotations are compared as text, because they may be strings, or name what only a type checker imports.
"""

from __future__ import annotations

import dataclasses
import sys
import typing
from types import UnionType
from typing import Any

_TYPES_BY_ANNOTATION = {
    "float": "float64",
    "int": "int64",
    "bool": "bool",
    "str": "string",
    "datetime": "timestamp",
    "bytes": "bytes",
}


def get_annotated_types(kind: type) -> dict[str, str]:
    """Return the column types that the annotations of a dataclass or named tuple specify. They may be optional."""
    column_types = {}
    for name, annotation in _read_annotations(kind).items():
        text = _format_annotation(annotation)
        parts = text.replace("Optional[", "").replace("typing.", "").replace("datetime.", "").replace("]", "")
        names = {part.strip() for part in parts.split("|")} - {"None", "NoneType"}
        if len(names) == 1 and (column_type := _TYPES_BY_ANNOTATION.get(names.pop())) is not None:
            column_types[name] = column_type
    return column_types


def _read_annotations(kind: type) -> dict[str, Any]:
    if dataclasses.is_dataclass(kind):
        return {field.name: field.type for field in dataclasses.fields(kind)}
    if not hasattr(kind, "_fields"):
        return {}
    if sys.version_info >= (3, 14):
        from annotationlib import Format, get_annotations

        return get_annotations(kind, format=Format.FORWARDREF)
    else:
        return getattr(kind, "__annotations__", {})


def _format_annotation(annotation: object) -> str:
    if isinstance(annotation, type):
        return annotation.__name__
    if isinstance(annotation, typing.ForwardRef):
        return annotation.__forward_arg__
    if sys.version_info >= (3, 12) and isinstance(annotation, typing.TypeAliasType):
        return _format_annotation(_resolve_alias(annotation))
    if typing.get_origin(annotation) in (typing.Union, UnionType):
        return " | ".join(map(_format_annotation, typing.get_args(annotation)))
    return str(annotation)


def _resolve_alias(alias: Any) -> object:
    """Return the value of a `type` statement, or None if this Python cannot read it."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format, call_evaluate_function

        return call_evaluate_function(alias.evaluate_value, Format.FORWARDREF)
    else:
        try:
            return alias.__value__
        except NameError:
            return None
