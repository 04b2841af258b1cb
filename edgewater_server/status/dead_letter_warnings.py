"""Warn of the dead letters in the lake, and name the commands that replay and discard them.

These are never alerts: the rows are kept, and a warning lasts for days.
"""

import re
import shlex

from edgewater.status.conditions import Condition, Level, make_warning
from edgewater.status.dead_letters import RECENT_DAYS, DeadLetterGroup
from edgewater.status.ingest import BridgeStatus, MappingEntry, MappingStatus
from edgewater.status.jobs import WorkerStatus
from edgewater.status.notices import NOTICES_MAX
from edgewater.text.plurals import count_of

from .command_options import CommandOptions, find_command_options
from .observation import StackObservation

ACCEPTED_PER_LETTER_MIN = 100
"""With this many accepted messages for each recent dead letter, the letters are taken for a sender's junk."""
_REASON_PREFIX = ". The latest: "
_COMMAND = re.compile(r"`(edgewater dead-letters [^`]*)`")


def list_dead_letter_warnings(observation: StackObservation) -> list[Condition]:
    """Return a warning or a note for each job and mapping that has dead letters, and one for all other letters."""
    workers = observation.select_alive(WorkerStatus).values()
    reported = [worker.stored_dead_letters for worker in workers if worker.stored_dead_letters is not None]
    latest = max(reported, key=lambda counts: counts["transaction"], default=None)
    if latest is None or not latest["groups"]:
        return []

    options = find_command_options(observation)
    return [_make_condition(group, observation, options) for group in latest["groups"][:NOTICES_MAX]]


def list_suggested_commands(text: str) -> list[str]:
    """Return the commands for dead letters that a warning suggests, without any in the reason that it quotes."""
    return _COMMAND.findall(text.partition(_REASON_PREFIX)[0])


def _make_condition(group: DeadLetterGroup, observation: StackObservation, options: CommandOptions) -> Condition:
    is_harmless = _count_accepted(group, observation) >= ACCEPTED_PER_LETTER_MIN * group["recent"]
    level: Level = "note" if is_harmless else "warning"

    name = group["job"] or group["mapping"]
    if name:
        kind = "job" if group["job"] else "mapping"
        text = f"{kind} {name} has {_describe_count(group)}; {_advise(group, [f'--{kind}', name], options)}"
    else:
        kind = "messages"
        text = f"{_describe_count(group)} came from no job or mapping; {_advise(group, ['--other'], options)}"
    if group["reason"]:
        text += _REASON_PREFIX + group["reason"]

    # Every default worker counts the same letters, so the condition belongs to none of them.
    return make_warning("", kind, name or "other", text, level, cause="dead-letters", job=group["job"])


def _count_accepted(group: DeadLetterGroup, observation: StackObservation) -> int:
    """Return how many messages the group's source has accepted since its start, or 0 if no letter may be junk."""
    if group["mapping"]:
        entries = [entry for status in observation.select_alive(MappingStatus).values() for entry in status.mappings]
        return sum(_count_accepted_messages(entry) for entry in entries if entry["mapping"] == group["mapping"])
    if group["job"] or group["has_batches"] or group["has_devices"]:
        return 0
    return sum(bridge.durable_batches for bridge in observation.select_alive(BridgeStatus).values())


def _count_accepted_messages(entry: MappingEntry) -> int:
    rejected = entry.get("dead_letters", 0) + entry.get("dead_letters_dropped", 0)
    # The retries of a rejected request are among the messages, but make no further dead letter.
    skipped = entry.get("ignored", 0) + entry.get("redelivered", 0)
    return max(0, entry.get("messages", 0) - rejected - skipped)


def _describe_count(group: DeadLetterGroup) -> str:
    if not group["recent"]:
        return f"{count_of(group['older'], 'dead letter')} older than {RECENT_DAYS} days"

    text = f"{count_of(group['recent'], 'dead letter')} of the last {RECENT_DAYS} days"
    return f"{text} (and {group['older']:,} older)" if group["older"] else text


def _advise(group: DeadLetterGroup, selection: list[str], options: CommandOptions) -> str:
    def format_command(verb: str, *files: str) -> str:
        return f"`edgewater dead-letters {verb} {shlex.join([*selection, *options.directory, *files])}`"

    place = "on the first host, " if options.is_for_first_host else ""
    letters = "it" if group["recent"] + group["older"] == 1 else "them"
    dismissal = f"dismiss {letters} with {format_command('discard')}"
    if group["job"] or group["mapping"] or group["has_batches"]:
        return f"{place}fix the cause and run {format_command('replay', *options.files)}, or {dismissal}"

    # No replay can read what a device or a bridge has rejected.
    return f"{place}see {format_command('list')}, send or import the corrected data, and {dismissal}"
