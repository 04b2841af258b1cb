"""Tell an import in which forms a file may have the rows that corrections have changed."""

from collections import Counter
from collections.abc import Sequence

from edgewater.protocol.imported_rows import RowKey
from edgewater.protocol.time_units import datetime_to_us
from lake.devices.corrections import CorrectionRecord, list_corrected_keys


class RecordedCorrections:
    """Implements `DeviceCorrections`, which describes the methods."""

    def __init__(self, records: Sequence[CorrectionRecord]) -> None:
        self._records = records
        self._spans = [(datetime_to_us(record.first_ts), datetime_to_us(record.last_ts)) for record in records]
        self.names = {name for record in records for name in record.names}

    def overlaps(self, first_us: int, last_us: int) -> bool:
        return any(start_us <= last_us and first_us <= end_us for start_us, end_us in self._spans)

    def list_forms(self, key: RowKey) -> list[RowKey]:
        name, time_us, value = key
        records = [
            record
            for record, (first_us, last_us) in zip(self._records, self._spans, strict=True)
            if first_us <= time_us <= last_us
        ]

        # A logger whose name was fixed still has the old values, so names and values combine freely.
        former_names = [name]
        for record in reversed(records):
            if record.correction.new_name in former_names:
                former_names.append(record.name)
        keys: list[RowKey] = []
        for former_name in former_names:
            original = former_name, time_us, value
            keys += [original, *list_corrected_keys(records, original)]

        names = dict.fromkeys(name for name, _, _ in keys)
        values = dict.fromkeys(value for _, _, value in keys)
        return [(name, time_us, value) for name in names for value in values]

    def count_missed(self, name: str, times: Sequence[int], *, are_numbers: bool) -> Counter[str]:
        counts = Counter[str]()
        for record in reversed(self._records):
            correction = record.correction
            has_old_name = correction.new_name is not None and name == record.name
            if not has_old_name and not (are_numbers and correction.changes_values and name in record.names):
                continue

            text = f"{record.name} of {record.device} was {correction.describe()}"
            if name == record.name and record.row_count is not None:
                text += f". If they need that too, run: {record.format_command()}"
            start_us, end_us = record.period_us
            outside = [time_us for time_us in times if not start_us <= time_us < end_us]
            counts[text] += len(times) - len(outside)
            times = outside
        return +counts
