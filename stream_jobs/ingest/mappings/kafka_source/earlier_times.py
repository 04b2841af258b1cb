"""Date rows as 0.10 did, to finish a chunk that it had in flight when it was killed. See `earlier_spellings.py`."""

from collections.abc import Hashable, Sequence
from typing import Any, override

from edgewater.protocol.own_times import AGE_MAX_US, OWN_TIME_KEYS, Allowance, read_own_time
from stream_jobs.ingest.mappings.decoding.clock_judge import ClockJudge
from stream_jobs.ingest.mappings.decoding.time_verdicts import TimeVerdicts
from stream_jobs.ingest.mappings.definition.rules import MappingRule


class EarlierClockJudge(ClockJudge):
    """It has no verdicts, and an unnamed time counts from seven days before the receipt to one minute after."""

    def __init__(self) -> None:
        super().__init__(TimeVerdicts(is_forgotten=lambda _device, _since_us: True, alert=lambda _: None), "", {})

    def date_object(
        self, rule: MappingRule, device: str, fields: dict[str, Any], received_us: int, message: Hashable
    ) -> int | None:
        columns = {key: [fields[key]] for key in OWN_TIME_KEYS if key in fields}
        return self.date_columns(rule, [device], columns, [received_us], [message], has_several_samples=False).get(0)

    @override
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
        allowance = Allowance(numbers=has_several_samples)
        times_us: dict[int, int] = {}
        for values in columns.values():
            for index, at_us in enumerate(received_us):
                time_us = read_own_time(values[index], at_us, allowance)
                if time_us is not None and time_us >= at_us - AGE_MAX_US:
                    times_us.setdefault(index, time_us)
        return times_us
