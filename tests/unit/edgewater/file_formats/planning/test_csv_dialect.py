"""One table written in randomly chosen CSV dialects and read back."""

import csv
import gzip
import io
import random
from datetime import datetime, timedelta

import pytest

from edgewater.file_formats import FileOptions, Plan, plan_file, read_batches

START = datetime(2024, 2, 27, 22, 15)  # noqa: DTZ001 - the files say no zone, which is UTC
DATES = (
    "%Y-%m-%d %H:%M:%S", "%Y-%m-%dT%H:%M", "%d.%m.%Y %H:%M", "%m/%d/%Y %I:%M:%S %p", "%d-%b-%Y %H:%M", "%Y%m%d%H%M%S",
    "%Y/%m/%d %H:%M", "%a %b %d %H:%M:%S %Y",
)  # fmt: skip
TITLES = ("", "Station 12\n\n", "# station 12\n# units: see below\n", "Exported\nby hand\n")


def written(seed):
    """Return the bytes of a file and the readings in it."""
    draw = random.Random(seed)
    delimiter, form = draw.choice(",;\t|"), draw.choice(DATES)
    sign = draw.choice(".,") if delimiter != "," else "."
    missing, unit = draw.choice(("", "-", "n/a", "NaN")), draw.choice(("", "", " °C"))
    text = io.StringIO()
    text.write(draw.choice(TITLES))
    quoting = draw.choice((csv.QUOTE_MINIMAL, csv.QUOTE_ALL))
    writer = csv.writer(text, delimiter=delimiter, quoting=quoting, lineterminator=draw.choice(("\n", "\r\n")))
    writer.writerow(["time", "Wärme", "count"])
    if draw.random() < 0.3:
        writer.writerow(["", "°C", ""])
    readings = []
    for at in range(200):
        when = START + timedelta(minutes=15 * at)
        value = None if draw.random() < 0.1 else round(draw.uniform(-20, 40), 2)
        cell = missing if value is None else f"{value}{unit}".replace(".", sign)
        writer.writerow([when.strftime(form), cell, at])
        readings += [] if value is None else [(when, "Wärme", value)]
        readings.append((when, "count", float(at)))
    encoding = draw.choice(("utf-8", "utf-8-sig", "utf-16", "cp1252"))
    data = text.getvalue().encode(encoding)
    return (gzip.compress(data) if draw.random() < 0.2 else data), encoding, readings


@pytest.mark.parametrize("seed", range(40))
def test_table_reads_back_unchanged_in_every_dialect(tmp_path, seed):
    data, encoding, readings = written(seed)
    path = tmp_path / "file"
    path.write_bytes(data)
    plan = plan_file(path, FileOptions(encoding="" if encoding.startswith("utf-8") else encoding))
    assert isinstance(plan, Plan), plan.text()
    found = []
    for batch in read_batches(plan, path):
        assert not batch.rejected
        assert not batch.texts
        for part in batch.numbers:
            for ts, code, value in zip(part.ts_us, part.codes, part.values, strict=True):
                found.append((datetime(1970, 1, 1) + timedelta(microseconds=ts), part.names[code], value))  # noqa: DTZ001
    assert sorted(found) == sorted(readings)


@pytest.mark.parametrize("delimiter", ";\t|")
def test_decimal_comma_after_a_date_is_not_the_delimiter_of_a_file_without_a_header(tmp_path, delimiter):
    path = tmp_path / "rain.csv"
    path.write_text("".join(f"2022-01-{day:02}{delimiter}{day % 9},25\n" for day in range(1, 28)))
    batches = read_batches(plan_file(path), path)
    values = [value for batch in batches for part in batch.numbers for value in part.values]
    assert values == [day % 9 + 0.25 for day in range(1, 28)]
