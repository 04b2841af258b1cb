"""Date objects by the first of their fields that has a time, with a judge for each (`field_judge.py`). No I/O."""

from collections.abc import Hashable, Sequence
from typing import Any

from edgewater.protocol.own_times import OWN_TIME_KEYS
from stream_jobs.ingest.mappings.definition.rules import MappingRule

from .field_judge import FieldJudge
from .live_times import TimeFault, TimeProblem
from .time_verdicts import TimeVerdicts


class ClockJudge:
    """The judges of one decoder's fields. They add what they find to `problems`."""

    def __init__(self, verdicts: TimeVerdicts, mapping: str, problems: dict[TimeFault, TimeProblem]) -> None:
        self._verdicts = verdicts
        self._mapping = mapping
        self._problems = problems
        self._judges: dict[str, FieldJudge] = {}

    def get_judge(self, field: str) -> FieldJudge:
        if (judge := self._judges.get(field)) is None:
            judge = self._judges[field] = FieldJudge(self._verdicts, self._mapping, field, self._problems)
        return judge

    def get_named_judge(self, rule: MappingRule) -> FieldJudge:
        """Naming a field sets aside the verdicts from before, so it has a judge of its own."""
        return self.get_judge(f"time = {rule.time}")

    def date_object(
        self, rule: MappingRule, device: str, fields: dict[str, Any], received_us: int, message: Hashable
    ) -> int | None:
        """Return the time that the first of OWN_TIME_KEYS with one gives to a message's only object."""
        for key in OWN_TIME_KEYS:
            if key in fields:
                judge = self._judges.get(key) or self.get_judge(key)
                if (time_us := judge.date_sample(rule, device, fields[key], received_us, message)) is not None:
                    return time_us
        return None

    def date_columns(
        self,
        rule: MappingRule,
        devices: Sequence[str],
        columns: dict[str, list[Any]],
        received_us: Sequence[int],
        messages: Sequence[Hashable],
        *,
        has_several_samples: bool,
    ) -> dict[int, int]:
        """Return the time that the first column with one gives to each object, by index. The device "" skips one."""
        times_us: dict[int, int] = {}
        for field, values in columns.items():
            if times_us:
                devices = ["" if index in times_us else device for index, device in enumerate(devices)]
            judge = self.get_judge(field)
            if has_several_samples:
                times_us |= judge.date_samples(rule, devices, values, received_us[0], messages[0])
            else:
                times_us |= judge.date_messages(rule, devices, values, received_us, messages)
        return times_us

    def forget_evidence(self, device: str) -> None:
        for judge in self._judges.values():
            judge.evidence.pop(device, None)
