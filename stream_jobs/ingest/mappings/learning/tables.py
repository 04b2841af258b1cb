"""Write the keys of a proposed mapping as TOML, and parse them as the service will."""

from pathlib import Path

from stream_jobs.ingest.mappings.definition.config import parse_mappings
from stream_jobs.ingest.mappings.definition.rules import Mapping

from .samples import Keys


def format_toml_string(text: str) -> str:
    """Quote `text` as a TOML string, escaping control characters so that it is safe to print to a terminal."""
    characters = []
    for character in text:
        needs_escape = character in '"\\' or not character.isprintable()
        characters.append(_escape(character) if needs_escape else character)
    return '"' + "".join(characters) + '"'


def _escape(character: str) -> str:
    return f"\\{character}" if character.isprintable() else f"\\U{ord(character):08x}"


def format_comment(text: str) -> str:
    """Return a TOML comment without control characters."""
    return "# " + "".join(character if character.isprintable() else _escape(character) for character in text)


def format_key(key: str, value: object) -> str:
    if isinstance(value, dict):
        return f"{key} = {{ " + ", ".join(f"{word} = {number}" for word, number in value.items()) + " }"
    if isinstance(value, bool):
        return f"{key} = {str(value).lower()}"
    if isinstance(value, list):
        return f"{key} = [{', '.join(map(format_toml_string, value))}]"
    return f"{key} = {format_toml_string(str(value))}"


def is_written(key: str, keys: Keys) -> bool:
    """Return False for an empty key, except for `time = ""`, which switches the messages' times off."""
    return bool(keys[key]) or key == "time"


def format_table(name: str, keys: Keys) -> str:
    """Return the [[mappings]] table, without the keys that are empty."""
    entries = {"name": name, **keys}
    lines = [format_key(key, value) for key, value in entries.items() if is_written(key, entries)]
    return "\n".join(["[[mappings]]", *lines])


def parse_table(keys: Keys) -> Mapping:
    """Raise SettingsError if the keys are not valid."""
    return parse_mappings(Path("proposal"), format_table("proposal", keys))[0]
