"""One table of a TOML file that people write: its values by their kind, and each mistake with its line."""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Iterator
from typing import Any, NoReturn

from edgewater.errors import EdgewaterError, SettingsError, quoted

from .sections import nearest
from .toml_file import TomlFile

__all__ = ["TomlTable"]


class TomlTable:
    """`values` at `place` in `document`, which may have `keys` (None: any). All that is wrong is a SettingsError."""

    def __init__(self, document: TomlFile, values: Any, keys: Collection[str] | None, *place: str | int) -> None:
        self._document = document
        self._place = place
        if not isinstance(values, dict):
            self.wrong(f"{quoted(values)} is no table")
        self.values: dict[str, Any] = values
        for key in values:
            if keys is not None and key not in keys:
                self.wrong(f"there is no key {key}; {nearest(key, keys, 'there are')}", key)

    def __contains__(self, key: str) -> bool:
        return key in self.values

    def wrong(self, text: str, *key: str) -> NoReturn:
        """Refuse the table, or its `key`."""
        raise SettingsError(f"{self._document.place(*self._place, *key)}: {text}") from None

    @contextlib.contextmanager
    def reading(self, key: str) -> Iterator[None]:
        """Errors within are those of `key`."""
        try:
            yield
        except EdgewaterError as error:
            self.wrong(f"{key}: {error}", key)

    def table(self, key: str, keys: Collection[str] | None = None) -> TomlTable:
        """Empty where it is not there."""
        return TomlTable(self._document, self.values.get(key, {}), keys, *self._place, key)

    def tables(self, key: str, keys: Collection[str]) -> list[TomlTable]:
        """Those of `[[key]]`."""
        found = self.values.get(key, [])
        if not isinstance(found, list):
            self.wrong(f"write [[{key}]], with two brackets", key)
        return [TomlTable(self._document, one, keys, *self._place, key, number) for number, one in enumerate(found)]

    def text(self, key: str, *choices: str) -> str:
        """Where it is not there, the first of `choices`, or nothing."""
        value = self.values.get(key, choices[0] if choices else "")
        if not isinstance(value, str) or (choices and value not in choices):
            advice = f"use one of {', '.join(choices)}" if choices else "write a text"
            self.wrong(f"{key} is {quoted(value)}; {advice}", key)
        return value

    def texts(self, key: str) -> tuple[str, ...]:
        """One, or a list."""
        value = self.values.get(key, [])
        texts = [value] if isinstance(value, str) else value
        if not isinstance(texts, list) or not all(isinstance(text, str) and text for text in texts):
            self.wrong(f"{key} is {quoted(value)}; write a text or a list of texts", key)
        return tuple(texts)

    def number(self, key: str) -> float | None:
        """None where it is not there."""
        value = self.values.get(key)
        if value is not None and (isinstance(value, bool) or not isinstance(value, (int, float))):
            self.wrong(f"{key} is {quoted(value)}; write a number", key)
        return None if value is None else float(value)

    def flag(self, key: str) -> bool:
        """False where it is not there."""
        value = self.values.get(key, False)
        if not isinstance(value, bool):
            self.wrong(f"{key} is {quoted(value)}; write true or false", key)
        return value
