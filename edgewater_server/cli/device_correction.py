"""The command `edgewater devices correct-readings`.

Guarantees: it shows what would change and what would not follow, and changes nothing without a confirmation or `--yes`.
"""

import argparse
import math
import re
from collections.abc import Sequence
from datetime import UTC, datetime
from fractions import Fraction
from typing import TYPE_CHECKING, Any

from edgewater.cli.confirmation import add_yes_option, confirm
from edgewater.errors import SettingsError, quote_value
from edgewater.settings.project import find_settings_file
from edgewater.text.escaping import escape_text
from edgewater.text.plurals import count_of
from edgewater_server.cli.device_periods import (
    NAMES_SHOWN,
    add_period_arguments,
    describe_selection,
    parse_bounds,
    resolve_devices,
    suggest_device,
)
from edgewater_server.cli.device_registry import add_subcommand
from edgewater_server.status.reader import open_stack_lake
from lake.cli.time_options import print_local_period

if TYPE_CHECKING:
    from lake.devices.corrections import Correction
    from lake.devices.period_correction import SelectedSeries
    from lake.devices.period_deletion import DevicePeriod
    from lake.snapshots.internal_snapshot import InternalSnapshot

_NUMBER = r"(\d{1,20}(\.\d{0,20})?|\.\d{1,20})([eE][+-]?\d{1,2})?"
_SCALE = re.compile(rf"[+-]?{_NUMBER}(/{_NUMBER})?")
_REASONS_TO_STAY = {
    "batch": "it is the table of a step without stored=True",
    "paused": "it is paused",
    "final": "they are final",
    "stored": "retention has frozen them",
    "keyed": "retention has frozen them",
}


def add_correction_command(commands: Any) -> None:
    """Add `correct-readings` to the subcommands of `edgewater devices`."""
    parser = add_subcommand(
        commands,
        "correct-readings",
        _correct_readings,
        "scale or shift the values of a period, or rename a reading",
        "  edgewater devices correct-readings pump-7 --name flow --scale 0.1 --from 2026-07-06 --to 2026-07-13\n"
        "  edgewater devices correct-readings 'boiler-*' --name temprature --rename temperature\n",
    )
    add_period_arguments(parser, "the name or pattern of the readings to correct; may be repeated")
    parser.add_argument("--scale", metavar="FACTOR", help="multiply the values by a number such as 0.1 or 5/9")
    parser.add_argument("--shift", type=float, default=0.0, metavar="N", help="add this to the values, after --scale")
    parser.add_argument("--rename", metavar="NAME", help="give the reading this name, which needs no period")
    parser.add_argument("--again", action="store_true", help="also change values that have been corrected before")
    add_yes_option(parser)


def _correct_readings(arguments: argparse.Namespace) -> int:
    from edgewater_server.cli.renamed_readings import describe_old_name_uses
    from lake.devices.period_correction import correct_period, plan_correction
    from lake.project_zone import find_timezone

    correction = _parse_correction(arguments)
    settings_file = find_settings_file(None, arguments.dir)

    with open_stack_lake(arguments.dir) as lake:
        timezone = find_timezone(lake, settings_file)
        period = _parse_selection(arguments, correction, timezone)
        subject = describe_selection(period, arguments.devices)

        snapshot = lake.snapshot(merged=False).with_timezone(timezone)
        selected = plan_correction(snapshot, period, correction, allows_repeat=arguments.again)
        print_local_period(period.start, period.end, timezone)
        if not selected:
            noun = "numbers" if correction.new_name is None else "rows"
            print(f"There are no {noun} of {subject}.{suggest_device(snapshot, period.devices[0])}")
            return 0

        print(f"Rows of {subject} will be {escape_text(correction.describe())}:")
        _print_series(selected, correction, timezone)
        _print_completions(selected)
        _print_unchanged_results(snapshot, selected)
        print("Past alarms keep the old values, and so do the messages that were sent about them.")
        if correction.new_name is not None:
            print("\n".join(describe_old_name_uses(snapshot, selected, correction.new_name, settings_file)))
        _print_counter_steps(snapshot, selected, correction)
        confirm("Correct them?", arguments.yes)

        number = correct_period(lake, period, correction, allows_repeat=arguments.again, timezone=timezone)
    print("No rows were left to correct." if number is None else f"Corrected in transaction {number}.")
    return 0


def _parse_correction(arguments: argparse.Namespace) -> Correction:
    from lake.devices.corrections import Correction
    from stream_jobs.ingest.mappings.decoding.reading_names import NAME_BYTES_MAX

    if not math.isfinite(arguments.shift):
        raise SettingsError(f"--shift {arguments.shift} is not a finite number")
    name = arguments.rename
    if name is not None and not (name.strip() and name.isprintable() and len(name.encode()) <= NAME_BYTES_MAX):
        raise SettingsError(f"--rename {quote_value(name)} is not a name; give 1 to {NAME_BYTES_MAX} bytes of text")

    scale = Fraction(1) if arguments.scale is None else _parse_scale(arguments.scale)
    correction = Correction(scale, arguments.shift, name)
    if not correction.changes_values and name is None:
        raise SettingsError("this would change nothing; give --scale, --shift or --rename")
    return correction


def _parse_scale(text: str) -> Fraction:
    if not _SCALE.fullmatch(text):
        raise SettingsError(f"--scale {quote_value(text)} is not a factor; write it like 1000, 0.1 or 5/9")

    dividend, _, divisor = text.partition("/")
    if not Fraction(dividend) or not Fraction(divisor or 1):
        raise SettingsError(f"--scale {text} would destroy the values; give a factor without a zero, or delete them")
    return Fraction(dividend) / Fraction(divisor or 1)


def _parse_selection(arguments: argparse.Namespace, correction: Correction, timezone: str) -> DevicePeriod:
    from lake.devices.period_deletion import DevicePeriod

    if not arguments.names:
        raise SettingsError("--name is missing; name the reading to correct")
    if correction.changes_values and None in (arguments.start, arguments.end):
        raise SettingsError("give both --from and --to; they can be left out only to rename a reading")

    start, end = parse_bounds(arguments, datetime.now(UTC).replace(microsecond=0), timezone)
    return DevicePeriod(resolve_devices(arguments.dir, arguments.devices), start, end, tuple(arguments.names))


def _print_series(selected: Sequence[SelectedSeries], correction: Correction, timezone: str) -> None:
    """Print the series with the most rows, with their first and last time and the range of their values."""
    from edgewater.text.tables import format_table
    from lake.query.timestamps import format_time_option

    rows = [["DEVICE", "NAME", "ROWS", "FIRST", "LAST", "VALUES"]]
    for series in sorted(selected, key=lambda series: -series.numbers - series.texts)[:NAMES_SHOWN]:
        count = series.numbers if correction.new_name is None else series.numbers + series.texts
        times = [format_time_option(ts.replace(microsecond=0), timezone) for ts in (series.first_ts, series.last_ts)]
        names = escape_text(series.device), escape_text(series.name)
        rows.append([*names, f"{count:,}", *times, _describe_values(series, correction)])

    for line in format_table(rows, [head == "ROWS" for head in rows[0]]).lines:
        print(f"  {line}")
    if len(selected) > NAMES_SHOWN:
        print(f"  and {len(selected) - NAMES_SHOWN:,} more")
    if correction.changes_values and (texts := sum(series.texts for series in selected)):
        print(f"The period also has {count_of(texts, 'text')}, which cannot be scaled or shifted.")


def _print_completions(selected: Sequence[SelectedSeries]) -> None:
    if late_rows := sum(series.completes.newer for series in selected if series.completes is not None):
        print(
            f"This completes an earlier correction with {count_of(late_rows, 'row')} that arrived after it. "
            "The rows that it has corrected stay as they are."
        )


def _describe_values(series: SelectedSeries, correction: Correction) -> str:
    if series.lowest is None or series.highest is None:
        return ""

    old_range = f"{series.lowest:.10g} to {series.highest:.10g}"
    if not correction.changes_values:
        return old_range
    lowest, highest = sorted(map(correction.apply, (series.lowest, series.highest)))
    return f"{old_range} become {lowest:.10g} to {highest:.10g}"


def _print_unchanged_results(snapshot: InternalSnapshot, selected: Sequence[SelectedSeries]) -> None:
    from lake.devices.correction_effects import list_unchanged_results
    from lake.planner.expired_rows import format_local_time

    unchanged = list_unchanged_results(snapshot, min(series.first_ts for series in selected))
    if unchanged:
        print("These results of jobs stay as they are, even if they were computed from those rows:")
    for results in unchanged:
        extent = (
            "all" if results.end is None else f"those before {format_local_time(snapshot, results.end.timestamp())}"
        )
        print(f"  {results.table}: {extent}, because {_REASONS_TO_STAY[results.kind]}")


def _print_counter_steps(
    snapshot: InternalSnapshot, selected: Sequence[SelectedSeries], correction: Correction
) -> None:
    from lake.devices.correction_effects import find_counter_steps
    from lake.planner.expired_rows import format_local_time

    steps = find_counter_steps(snapshot, selected, correction)
    for step in steps[:NAMES_SHOWN]:
        print(
            f"warning: this leaves a step in the counter {escape_text(f'{step.name} of {step.device}')}, from "
            f"{step.before:.10g} to {step.after:.10g} at {format_local_time(snapshot, step.ts.timestamp())}, "
            "which can change its totals"
        )
    if len(steps) > NAMES_SHOWN:
        print(f"warning: it leaves {count_of(len(steps) - NAMES_SHOWN, 'more step')} in counters")
