"""Generate the page about the keys of mappings, alarms, receivers, controls, calls and results."""

from collections.abc import Mapping

from edgewater_server.alarms.definition import keys
from edgewater_server.alarms.definition.conditions import list_conditions
from edgewater_server.alarms.definition.receiver_config import list_kinds
from edgewater_server.fleet.gateway.call_rules import CALL_RULE_KEYS
from stream_jobs.ingest.mappings.definition.config import KEYS as MAPPING_KEYS
from stream_jobs.ingest.mappings.definition.presets import PRESETS

from .markdown import format_table

_INTRODUCTION = """# Keys of mappings, alarms, receivers, calls and results

These tables of the settings file describe what Edgewater does with your data. [Settings](settings.md) has the sections
of the services."""


def _format_keys(meanings: Mapping[str, str]) -> str:
    return format_table(("key", "meaning"), ((f"`{key}`", meaning) for key, meaning in meanings.items()))


def _format_section(title: str, introduction: str, *tables: str) -> str:
    return "\n".join([f"## {title}\n", f"{introduction}\n", *tables])


def _list_codes(texts: tuple[str, ...]) -> str:
    return ", ".join(f"`{text}`" for text in texts)


def _format_mappings() -> str:
    rows = [(f"`{key}`", kind, meaning.replace("*", r"\*")) for key, (kind, meaning) in MAPPING_KEYS.items()]
    presets = [
        (f"`{name}`", _list_codes(preset.topics), f"`{preset.device}`", _list_codes(preset.ends_offline), preset.help)
        for name, preset in PRESETS.items()
    ]
    return _format_section(
        "Mappings",
        "Each `[[mappings]]` table [turns messages into rows](../mappings.md), by [these rules](mappings.md).",
        format_table(("key", "type", "meaning"), rows),
        format_table(("preset", "topic", "device", "ends_offline", "reads"), presets),
    )


def _format_alarms() -> str:
    conditions = [(f"`{key}`", ", ".join(list_conditions(key)), text) for key, text in keys.CONDITION_KEYS.items()]
    return _format_section(
        "Alarms",
        "Each `[[alarms]]` table is [a rule](../alarms.md). It has one condition: `above` and `below`, `rises`, "
        "`falls`, `equals`, `not_equals`, `silent`, `sql`, `table` or `problems`.",
        _format_keys(keys.RULE_KEYS),
        format_table(("key", "in the conditions", "meaning"), conditions),
    )


def _format_receivers() -> str:
    options = [(f"`{key}`", ", ".join(list_kinds(key)) or "all", text) for key, text in keys.RECEIVER_OPTIONS.items()]
    return _format_section(
        "Receivers",
        "Each section `[to.NAME]` is [a receiver](../receivers.md), with one of the keys in the first table.",
        _format_keys(keys.RECEIVER_KINDS),
        format_table(("option", "for", "meaning"), options),
    )


def format_keys_page() -> str:
    sections = [
        _format_mappings(),
        _format_alarms(),
        _format_receivers(),
        _format_section("Mail server", "The section `[mail]` serves all mail receivers.", _format_keys(keys.MAIL_KEYS)),
        _format_section(
            "Receivers that call a function",
            "A section `[to.NAME]` with `call` [acts on an alarm](../calls.md#act-on-an-alarm).",
            _format_keys(keys.CALL_KEYS),
        ),
        _format_section(
            "Controls",
            "Each section `[controls.NAME]` is a switch, with `on` and `off`, or a number, with `send` and `range`. "
            "Without `server`, the stack's brokers [grant its topic](security.md#who-may-publish-and-read-what).",
            _format_keys(keys.CONTROL_KEYS),
        ),
        _format_section(
            "Calls",
            "The first `[[calls]]` table that matches the function, caller and device applies to [a call](../calls.md)."
            " The first three keys take a name or a list, with `*` as a wildcard.",
            _format_keys(CALL_RULE_KEYS),
        ),
        _format_section(
            "Results",
            "Each `[[results]]` table [exports rows](../receivers.md#export-rows).",
            _format_keys(keys.RESULT_KEYS),
        ),
        _format_section(
            "Home Assistant",
            "The section `[home_assistant]` [shows readings as sensors](../receivers.md#home-assistant).",
            _format_keys(keys.HOME_ASSISTANT_KEYS),
        ),
    ]
    return "\n".join([f"{_INTRODUCTION}\n", *sections])
