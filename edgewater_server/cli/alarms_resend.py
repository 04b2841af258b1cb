"""The command `edgewater alarms resend`."""

import argparse
import sys
from collections.abc import Sequence
from pathlib import Path

from edgewater.errors import RejectError, SettingsError, quote_value
from edgewater.settings.sections import suggest_name
from edgewater.text.escaping import escape_text
from edgewater.text.plurals import count_of
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.config_types import ResultExport
from edgewater_server.alarms.exports.refusals import answer_holds, clear_refusals, count_exportable, has_outcomes
from edgewater_server.status.reader import open_stack_lake
from lake.snapshots.internal_snapshot import InternalSnapshot


def resend_rows(arguments: argparse.Namespace) -> int:
    """Have the rows that a receiver has refused sent again, or give them up."""
    receiver = arguments.receiver
    all_exports = _read_exports(arguments.config)
    exports = [export for export in all_exports if export.receiver == receiver]

    with open_stack_lake(arguments.dir) as lake:
        row_ids = clear_refusals(lake, receiver, discard=arguments.discard)
        held_tables = answer_holds(lake, receiver, discard=arguments.discard)
        for table in held_tables:
            if arguments.discard:
                print(f"[to.{receiver}] keeps the rows that have left {table}")
            else:
                print(f"the alarm service sends the deletions of {table} to [to.{receiver}], now or when it starts")
        if held_tables and not row_ids:
            return 0

        if not row_ids:
            if not (exports or has_outcomes(lake.snapshot(), receiver)):
                raise SettingsError(_describe_unknown_receiver(receiver, all_exports))
            print(f"[to.{receiver}] has no refused rows; rows that failed for another reason are retried anyway")
        elif arguments.discard:
            print(f"gave up {count_of(len(row_ids), 'row')} that [to.{receiver}] has refused")
        else:
            _report_resend(lake.snapshot(), receiver, exports, row_ids)
    return 0


def _read_exports(file: Path) -> list[ResultExport]:
    """Only the report needs them, so the command also works where the settings file is not."""
    try:
        return AlarmConfig(file).results if file.exists() else []
    except SettingsError as error:
        print(f"warning: it is unknown which rows are still exported: {escape_text(str(error))}", file=sys.stderr)
        return []


def _describe_unknown_receiver(receiver: str, exports: Sequence[ResultExport]) -> str:
    text = f"no rows have been exported to {quote_value(receiver)}"
    if names := sorted({export.receiver for export in exports}):
        text += f"; {suggest_name(receiver, names, 'exports go to')}"
    return text


def _report_resend(
    snapshot: InternalSnapshot, receiver: str, exports: Sequence[ResultExport], row_ids: Sequence[str]
) -> None:
    exportable = len(row_ids)
    try:
        if exports:
            exportable = count_exportable(snapshot, exports, row_ids)
    except RejectError as error:
        print(f"warning: the rows wait until the export works: {escape_text(str(error))}", file=sys.stderr)

    print(f"the alarm service sends {count_of(exportable, 'row')} to [to.{receiver}] again, now or when it starts")
    if missing := len(row_ids) - exportable:
        print(
            f"warning: {count_of(missing, 'refused row')} cannot be sent again, because of retention, a deletion, "
            "a changed value or an edit of the export",
            file=sys.stderr,
        )
