"""Every shape of export is read rightly, or leads to a question with an answer that reads it rightly."""

from collections import defaultdict
from datetime import UTC, datetime, timedelta

import pytest

from edgewater.file_formats import FileOptions, Question, plan_file, read_batches
from edgewater.file_formats.planning.ambiguity import apply_answer
from tests.support.data.file_shapes import SHAPES, Series

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
QUESTIONS_MAX = 2


def outcomes(path, sample, options, questions=0):
    """Yield the series that the file gives, for each way to answer its questions."""
    plan = plan_file(path, options)
    if isinstance(plan, Question):
        assert sample.may_ask, plan.text()
        for answer in plan.answers if questions < QUESTIONS_MAX else ():
            if value := answer.value or sample.user_options.get(answer.field):
                yield from outcomes(path, sample, apply_answer(options, answer.field, value), questions + 1)
        return
    series = defaultdict(list)
    for batch in read_batches(plan, path):
        for part in batch.numbers:
            for us, code, value in zip(part.ts_us, part.codes, part.values, strict=True):
                series[part.device, part.names[code]].append((EPOCH + timedelta(microseconds=us), value))
    yield sorted(
        (name * sample.has_names, sorted(rows)) for (_, name), rows in series.items() if name not in sample.also
    )


def check(path, shape, seed):
    sample = SHAPES[shape](Series(seed))
    path.write_bytes(sample.text.encode())
    expected = sorted((name * sample.has_names, rows) for name, rows in sample.series.items())
    assert expected in outcomes(path, sample, FileOptions()), f"seed {seed}:\n{sample.text[:600]}"


@pytest.mark.parametrize("shape", SHAPES)
def test_file_is_read_rightly_or_a_question_leads_to_that(tmp_path, shape, seed):
    check(tmp_path / "file", shape, seed)


@pytest.mark.extended
@pytest.mark.parametrize("shape", SHAPES)
def test_file_is_read_rightly_with_other_values_and_dialects(tmp_path, shape, seed):
    for offset in range(1, 5):
        check(tmp_path / "file", shape, seed + offset)
