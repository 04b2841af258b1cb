"""Typed access to one table of a user's TOML file. Errors give the file and line."""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Iterator
from typing import Any, NoReturn

from edgewater.errors import EdgewaterError, SettingsError, quote_value

from .error_collection import skip_on_error
from .sections import TABLES, suggest_name
from .toml_file import TomlFile


class TomlTable:
    """The table `values` at key path `place` in `document`.

    `keys` are the allowed keys; None allows any. Every invalid key or value raises SettingsError.
    """

    def __init__(self, document: TomlFile, values: Any, keys: Collection[str] | None, *place: str | int) -> None:
        self._document = document
        self._place = place
        if not isinstance(values, dict):
            self.fail(_explain_non_table(values, place))
        self.values: dict[str, Any] = values
        if keys is not None:
            self._check_keys(keys)

    def _check_keys(self, keys: Collection[str]) -> None:
        unknown = [key for key in self.values if key not in keys]
        for key in unknown:
            # The last error always ends the table, because a misspelled key would also be reported as missing.
            with contextlib.nullcontext() if key == unknown[-1] else skip_on_error():
                self.fail(f"there is no key {key}; {suggest_name(key, keys, 'there are')}", key)

    def __contains__(self, key: str) -> bool:
        return key in self.values

    def location(self, *key: str) -> str:
        """Return `file:line` of `key`, or of the table if no key is given or the table does not have it."""
        if key and key[0] not in self.values:
            key = ()
        return self._document.location(*self._place, *key)

    def fail(self, text: str, *key: str) -> NoReturn:
        """Raise SettingsError with the location of the table, or of its `key`."""
        raise SettingsError(f"{self.location(*key)}: {text}") from None

    @contextlib.contextmanager
    def errors_at(self, key: str) -> Iterator[None]:
        """Re-raise any EdgewaterError from the block as a SettingsError at the location of `key`."""
        try:
            yield
        except EdgewaterError as error:
            self.fail(f"{key}: {error}", key)

    def table(self, key: str, keys: Collection[str] | None = None) -> TomlTable:
        """Return the nested table `key`, which is empty if the key is absent."""
        return TomlTable(self._document, self.values.get(key, {}), keys, *self._place, key)

    def tables(self, key: str, keys: Collection[str]) -> list[TomlTable]:
        """Return the tables of the array `[[key]]`."""
        entries = self.values.get(key, [])
        tables = []
        with skip_on_error():
            if not isinstance(entries, list):
                self.fail(f"write [[{key}]], with two brackets", key)
            for number, entry in enumerate(entries):
                with skip_on_error():
                    tables.append(TomlTable(self._document, entry, keys, *self._place, key, number))
        return tables

    def text(self, key: str, *choices: str) -> str:
        """Return a string value. If the key is absent, return the first of `choices`, or "" if there are none."""
        value = self.values.get(key, choices[0] if choices else "")
        if not isinstance(value, str) or (choices and value not in choices):
            advice = f"use one of {', '.join(choices)}" if choices else "write a text"
            self.fail(f"{key} is {quote_value(value)}; {advice}", key)
        return value

    def texts(self, key: str) -> tuple[str, ...]:
        """Return a value that may be one string or a list of strings."""
        value = self.values.get(key, [])
        texts = [value] if isinstance(value, str) else value
        if not isinstance(texts, list) or not all(isinstance(text, str) and text for text in texts):
            self.fail(f"{key} is {quote_value(value)}; write a text or a list of texts", key)
        return tuple(texts)

    def number(self, key: str) -> float | None:
        """Return a number, or None if the key is absent."""
        value = self.values.get(key)
        if value is not None and (isinstance(value, bool) or not isinstance(value, (int, float))):
            self.fail(f"{key} is {quote_value(value)}; write a number", key)
        return None if value is None else float(value)

    def flag(self, key: str) -> bool:
        """Return a boolean, or False if the key is absent."""
        value = self.values.get(key, False)
        if not isinstance(value, bool):
            self.fail(f"{key} is {quote_value(value)}; write true or false", key)
        return value


def _explain_non_table(value: object, place: tuple[str | int, ...]) -> str:
    """Say how to write the table at `place`. The value is left out, because it may contain a password."""
    name = ".".join(key for key in place if isinstance(key, str))
    if place and isinstance(place[-1], int):
        return f"entry {place[-1] + 1} of {name} is not a table; write [[{name}]] above the keys of each entry"
    if not (isinstance(value, list) and value and all(isinstance(entry, dict) for entry in value)):
        if any(isinstance(key, int) for key in place):
            return f"{place[-1]} is not a table; write {place[-1]} = {{ key = value }}"
        return f"{name} is not a table; write [{name}] above its keys"
    if f"{name}s" in TABLES:
        return f"there is no [[{name}]]; did you mean [[{name}s]]?"
    return f"there is no [[{name}]]; the table [{name}] has single brackets"
