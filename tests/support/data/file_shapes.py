"""Write seeded readings in the shapes that the exports of meters, inverters, weather networks and loggers have.

`SHAPES[name](Series(seed))` returns a `Sample`: the text of a file, and the readings that it plainly holds.
"""

import json
import random
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta

Points = list[tuple[datetime, float]]


@dataclass
class Sample:
    """A file and its numeric readings by name. The order of the readings is not significant."""

    text: str
    series: dict[str, Points]
    has_names: bool = True
    """True if the file gives exactly these names. Otherwise any names, or devices, may tell the series apart."""
    may_ask: bool = False
    user_options: dict[str, str] = field(default_factory=dict)
    """The values that the user can supply if an answer has a placeholder, by field of `FileOptions`."""
    also: tuple[str, ...] = ()
    """Names of further readings that do no harm."""


class Series:
    """Random values `a` and `b` at regular `times`, which begin at a midnight, with random habits of writing them."""

    def __init__(self, seed: int) -> None:
        self.draw = draw = random.Random(seed)
        self.start = datetime(draw.randint(2019, 2025), draw.randint(1, 12), draw.randint(13, 25), tzinfo=UTC)
        self.delimiter = draw.choice(",;\t")
        self.decimal = draw.choice(".,") if self.delimiter == ";" else "."
        self.newline = draw.choice(("\n", "\r\n"))
        self.resample(timedelta(minutes=draw.choice((15, 30, 60))), draw.choice((8, 30, 60)))

    def resample(self, step: timedelta, count: int) -> None:
        """Draw `count` new rows, `step` apart."""
        self.step = step
        self.times = [self.start + step * index for index in range(count)]
        self.a, self.b = self.values(count), self.values(count)

    def values(self, count: int) -> list[float]:
        """Draw values with at most two decimals."""
        return [self.draw.randint(100, 9000) / 100 for _ in range(count)]

    def points(self, *names: str, shift: timedelta = timedelta()) -> dict[str, Points]:
        """Return `a` and `b` under these names."""
        times = [time + shift for time in self.times]
        return {
            name: list(zip(times, values, strict=True)) for name, values in zip(names, (self.a, self.b), strict=False)
        }

    def rows(self, time: str | Callable[[datetime], Sequence[object]] = "%Y-%m-%d %H:%M") -> list[list[object]]:
        """Return the rows. `time` gives the cells of a time, or is a format in which | separates them."""
        return [
            [*(when.strftime(time).split("|") if isinstance(time, str) else time(when)), a, b]
            for when, a, b in zip(self.times, self.a, self.b, strict=True)
        ]

    def csv(self, *rows: str | Sequence[object], pad: bool = False) -> str:
        """Join rows, each a list of cells or a text in which | separates them. `pad` makes them equally wide."""
        table = [row.split("|") if isinstance(row, str) else list(map(self._cell, row)) for row in rows]
        width = max(map(len, table)) if pad else 0
        quoted = ([f'"{cell}"' if self.delimiter in cell else cell for cell in row] for row in table)
        return "".join(self.delimiter.join(row + [""] * (width - len(row))) + self.newline for row in quoted)

    def _cell(self, cell: object) -> str:
        return str(cell).replace(".", self.decimal) if isinstance(cell, float) else str(cell)

    def json(self, value: object) -> str:
        """Return one JSON document, on one line or indented."""
        return json.dumps(value, indent=self.draw.choice((None, 1)))


SHAPES: dict[str, Callable[[Series], Sample]] = {}


def _shape(write: Callable[[Series], Sample]) -> Callable[[Series], Sample]:
    SHAPES[write.__name__.strip("_")] = write
    return write


def _lines(records: Iterable[object]) -> str:
    return "".join(json.dumps(record) + "\n" for record in records)


_ISO = "%Y-%m-%dT%H:%M:%SZ"

# Headers, and the text around a table

_HEADERS = {
    "wide_title": (["Customer|Bakery", "Account|A-1001", "Tariff|Night", "", "Start|Usage|Demand"], "Usage|Demand"),
    "title_without_gap": (["Site|Mill|North", "Serial|1234|Rev 2", "Messung|Flow|Level"], "Flow|Level"),
    "title_with_dates": (["From|To|Meter", "2019-01-01|2026-01-01|M7", "Horodate|Flow|Level"], "Flow|Level"),
    "title_with_time_keys": (["Start date|2019-01-01", "Interval|15", "Time|kWh|kW"], "kWh|kW"),
    "coordinates_above": (["latitude|longitude|elevation|x", "52.5|13.4|38|0", "", "time|temp|rain"], "temp|rain"),
    "units_below": (["Logger 7", "time|temp|rain", "UTC|degree_C|mm"], "temp|rain"),
    "time_named_in_units": (["|Temperature|Humidity", "Time|°C|%"], "Temperature|Humidity"),
    "stations_above": (["|Oslo|Bergen", "Date|temp|temp"], "Oslo temp|Bergen temp"),
    "stations_and_index": (["station|Oslo|Bergen", "variable|temp|temp", "time||"], "Oslo temp|Bergen temp"),
    "names_below_devices": (["timestamp|Cell|Cell", "local|Voltage|Current", "|V|A"], "Cell Voltage|Cell Current"),
    "keys_below_names": (["Date|Flow|Level", "Serial|123|456", "Type|PT100|PT100"], "Flow|Level"),
    "units_repeat_time_name": (["TIME|CO2|H2O", "time|micromol|millimol"], "CO2|H2O"),
    "subtitle": (["Date|Flow|Level", "Provisional values"], "Flow|Level"),
    "rule_below": (["Date|Flow|Level", "----|----|-----"], "Flow|Level"),
    "column_types_below": ([*["# remark"] * 450, "datetime|Flow|Level", "20d|14n|14n"], "Flow|Level"),
    "commented_header": (["# place|height|owner", "# see the manual", "# time|Flow|Level"], "Flow|Level"),
    "commented_header_below_title": (["SOURCE: the institute", "a: flow|in litres", "# time|Flow|Level"], "Flow|Level"),
}  # fmt: skip


def _with_header(lines: list[str], names: str) -> Callable[[Series], Sample]:
    def write(series: Series) -> Sample:
        pad = series.draw.random() < 0.6 and not any(line.startswith("#") for line in lines)
        return Sample(series.csv(*lines, *series.rows(), pad=pad), series.points(*names.split("|")))

    return write


SHAPES |= {name: _with_header(*header) for name, header in _HEADERS.items()}


@_shape
def _footer(series: Series) -> Sample:
    text = series.csv("time|a|b", *series.rows(), "", "a: flow in litres", "Printed by hand", pad=series.a[0] > 40)
    return Sample(text, series.points("a", "b"))


@_shape
def _no_header_below_title(series: Series) -> Sample:
    return Sample(series.csv("Station|North", *series.rows()), series.points("a", "b"), has_names=False, may_ask=True)


@_shape
def _spaces_with_remarks(series: Series) -> Sample:
    series.resample(timedelta(days=1), 30)
    rows = [f"  {time:%Y %m %d} {a:6} {b:6}" for time, a, b in zip(series.times, series.a, series.b, strict=True)]
    lines = ["Hill station", "Height 25 metres", "  yyyy mm dd tmax tmin", "     degC degC", *rows, "Site closed"]
    return Sample("\n".join(lines) + "\n", series.points("tmax", "tmin"))


def _with_second_table(is_first_wanted: bool) -> Callable[[Series], Sample]:
    def write(series: Series) -> Sample:
        series.resample(series.step, series.draw.choice((8, 500)))
        width = series.draw.choice((1, 2, 4))
        days = [series.start + timedelta(days=index) for index in range(series.draw.choice((3, 20)))]
        other = {f"max{index}": list(zip(days, series.values(len(days)), strict=True)) for index in range(width)}
        rows = [[f"{day:%Y-%m-%d}", *(points[at][1] for points in other.values())] for at, day in enumerate(days)]
        text = series.csv("time|a|b", *series.rows(), "", "|".join(["time", *other]), *rows, pad=series.a[0] > 60)
        return Sample(text, series.points("a", "b") if is_first_wanted else other, may_ask=True)

    return write


SHAPES |= {"first_of_two_tables": _with_second_table(True), "second_of_two_tables": _with_second_table(False)}


@_shape
def _table_for_each_device(series: Series) -> Sample:
    first, second = ([[row[0], row[column]] for row in series.rows()] for column in (1, 2))
    text = series.csv("Sensor north", "time|temp", *first, "", "Sensor south", "time|temp", *second)
    return Sample(text, {"temp": series.points("a", "b")["b"]}, may_ask=True)


@_shape
def _column_for_each_time(series: Series) -> Sample:
    series.resample(timedelta(minutes=30), 3 * 48)
    is_end = series.draw.random() < 0.5
    labels = [f"{time + series.step * is_end:%H:%M}" for time in series.times[:48]]
    days = [series.a[at : at + 48] for at in range(0, 3 * 48, 48)]
    rows = [[f"{series.times[48 * at]:%d/%m/%Y}", *day, round(sum(day), 2)] for at, day in enumerate(days)]
    return Sample(series.csv(["Date", *labels, "Total"], *rows), series.points("value", shift=series.step * is_end))


@_shape
def _column_for_each_hour(series: Series) -> Sample:
    series.resample(timedelta(hours=1), 3 * 24)
    rows = [[f"{series.times[at]:%Y-%m-%d}", *series.a[at : at + 24]] for at in range(0, 3 * 24, 24)]
    text = series.csv(["Date", *(f"H{hour:02}" for hour in range(1, 25))], *rows)
    return Sample(text, series.points("value"), may_ask=True)


@_shape
def _column_for_each_month(series: Series) -> Sample:
    series.resample(series.step, 36)
    series.times = [datetime(2015 + at // 12, at % 12 + 1, 1, tzinfo=UTC) for at in range(36)]
    rows = [[series.times[at].year, *series.a[at : at + 12], 1.5] for at in range(0, 36, 12)]
    names = [f"{time:%b}" for time in series.times[:12]]
    return Sample(series.csv(["Year", *names, "Winter"], *rows), series.points("value"))


@_shape
def _column_for_each_day(series: Series) -> Sample:
    series.start = series.start.replace(month=7, day=1)
    series.resample(timedelta(days=1), 62)
    rows = [[series.start.year, 7 + at, *series.a[31 * at : 31 * at + 31]] for at in range(2)]
    return Sample(series.csv(["Year", "Month", *(f"D{day}" for day in range(1, 32))], *rows), series.points("value"))


@_shape
def _periods_above_table(series: Series) -> Sample:
    series.resample(series.step, 60)
    more = series.draw.choice(("", "|5"))
    periods = [
        f"From|To|Height{more and '|Slope'}",
        f"2001-01-01|2008-01-01|392{more}",
        f"2008-01-01|2025-01-01|388{more}",
    ]
    return Sample(series.csv(*periods, "", "time|a|b", *series.rows()), series.points("a", "b"), may_ask=not more)


@_shape
def _tables_side_by_side(series: Series) -> Sample:
    rows = [[f"{time}:00", a, f"{time}:07", b] for time, a, b in series.rows()]
    points = {"b": series.points("a", "b", shift=timedelta(seconds=7))["b"]}
    return Sample(series.csv("a time|a|b time|b", *rows), points, may_ask=True)


# Times

_TIMES = {
    "zone_name_and_offset": ("date", "%Y-%m-%d %H:%M:%S CEST+0200", 2),
    "offset_and_zone_name": ("date", "%Y-%m-%d %H:%M:%S -0500 EST", -5),
    "zone_in_brackets": ("date", "%d.%m.%Y %H:%M (CET)", 1),
    "javascript_date": ("date", "%a %b %d %Y %H:%M:%S GMT+0100 (Central European Standard Time)", 1),
    "summer_time_mark": ("date", "%Y-%m-%d %H:%M:%S DST", 0),
    "kibana_date": ("date", "%b %d, %Y @ %H:%M:%S.000", 0),
    "sas_date": ("date", "%d%b%Y:%H:%M:%S", 0),
    "dashed_clock": ("date", "%Y-%m-%d_%H-%M-%S", 0),
    "clock_before_date": ("date", "%H:%M:%S %m/%d/%Y", 0),
    "weekday_before_date": ("date", "%a %m/%d/%Y %I:%M %p", 0),
    "dotted_clock_column": ("Date|Time", "%d/%m/%Y|%H.%M.%S", 0),
    "hhmm_column": ("Date|Time", "%Y-%m-%d|%H%M", 0),
    "hour_and_minute_columns": ("Date|Hour|Minute", "%Y-%m-%d|%H|%M", 0),
    "half_day_column": ("Date|Time|AM/PM", "%m/%d/%Y|%I:%M|%p", 0),
    "calendar_and_clock_columns": ("Year|m|d|Time", "%Y|%m|%d|%H:%M", 0),
    "two_digit_year_column": ("YY|MM|DD|hh|mm", "%y|%m|%d|%H|%M", 0),
    "month_name_column": ("Year|Month|Day|Hour|Minute", "%Y|%b|%d|%H|%M", 0),
}


def _with_times(names: str, form: str, offset_hours: int) -> Callable[[Series], Sample]:
    def write(series: Series) -> Sample:
        text = series.csv(f"{names}|a|b", *series.rows(form))
        return Sample(text, series.points("a", "b", shift=timedelta(hours=-offset_hours)))

    return write


SHAPES |= {name: _with_times(*times) for name, times in _TIMES.items()}


@_shape
def _intervals(series: Series) -> Sample:
    start, end = series.draw.choice(
        [
            ("%d.%m.%Y %H:%M - ", "%d.%m.%Y %H:%M"),
            ("%Y-%m-%d %H:%M:%S to ", "%Y-%m-%d %H:%M:%S"),
            ("%Y-%m-%dT%H:%MZ/", "%Y-%m-%dT%H:%MZ"),
            ("%m/%d/%Y %I:%M %p - ", "%I:%M %p"),
            ("%Y-%m-%d %H:%M:%S - ", "%H:%M:%S"),
        ]
    )
    rows = series.rows(lambda time: [time.strftime(start) + (time + series.step).strftime(end)])
    return Sample(series.csv("Period|a|b", *rows), series.points("a", "b"))


@_shape
def _day_of_year(series: Series) -> Sample:
    name, clock = series.draw.choice(
        [("HHMM", lambda time: time.hour * 100 + time.minute), ("Hour", lambda time: time.hour + time.minute / 60)]
    )
    rows = series.rows(lambda time: [time.year, time.timetuple().tm_yday, clock(time)])
    return Sample(series.csv(f"Year|DOY|{name}|a|b", *rows), series.points("a", "b"))


@_shape
def _year_and_month(series: Series) -> Sample:
    series.times = [datetime(2015 + at // 12, at % 12 + 1, 1, tzinfo=UTC) for at in range(len(series.a))]
    return Sample(series.csv("year|month|a|b", *series.rows("%Y|%m")), series.points("a", "b"))


@_shape
def _days_with_other_times(series: Series) -> Sample:
    series.resample(timedelta(days=1), 9)
    rows = [[*row, f"{at}:30", at + 0.5] for at, row in enumerate(series.rows("%Y|%m|%d"))]
    return Sample(series.csv("Year|Month|Day|a|b|Time of gust|hours", *rows), series.points("a", "b"), also=("hours",))


@_shape
def _spreadsheet_days(series: Series) -> Sample:
    rows = series.rows(lambda time: [round(time.timestamp() / 86_400 + 25_569, 10)])
    return Sample(series.csv("Start|a|b", *rows), series.points("a", "b"))


@_shape
def _calendar_below_site_data(series: Series) -> Sample:
    above = ["Source|Site|Latitude|Longitude|Height|Area|Version", "model|149190|39.73|-105.18|1820|4|3"]
    text = series.csv(*above, "Year|Month|Day|Hour|Minute|a|b", *series.rows("%Y|%m|%d|%H|%M"))
    return Sample(text, series.points("a", "b"))


@_shape
def _calendar_without_header(series: Series) -> Sample:
    text = series.csv(*series.rows("%Y|%m|%d|%H|%M"))
    return Sample(text, series.points("a", "b"), has_names=False, may_ask=True)


@_shape
def _hour_ending(series: Series) -> Sample:
    series.resample(timedelta(hours=1), 72)
    rows = series.rows(lambda time: [f"{time:%Y-%m-%d}", time.hour + 1])
    name = series.draw.choice(("Hour Ending", "HH"))
    return Sample(series.csv(f"Date|{name}|a|b", *rows), series.points("a", "b", shift=series.step), may_ask=True)


@_shape
def _hour_ranges(series: Series) -> Sample:
    series.resample(timedelta(hours=1), 30)
    rows = series.rows(lambda time: [f"{time:%d-%m-%Y}", f"{time:%H}\xa0-\xa0{time + series.step:%H}"])
    return Sample(series.csv("|Hours|a|b", *rows), series.points("a", "b"))


@_shape
def _milliseconds_column(series: Series) -> Sample:
    text = series.csv("Date|Time|Millitm|a|b", *series.rows("%Y-%m-%d|%H:%M:%S|25"))
    return Sample(text, series.points("a", "b", shift=timedelta(milliseconds=25)))


@_shape
def _times_of_day_only(series: Series) -> Sample:
    text = series.csv("Time|a|b", *series.rows("%H:%M"))
    return Sample(text, series.points("a", "b"), may_ask=True, user_options={"start": f"{series.start:%Y-%m-%d}"})


@_shape
def _unknown_zone(series: Series) -> Sample:
    text = series.csv("Time|a|b", *series.rows("%Y-%m-%d %H:%M GST"))
    shift = timedelta(hours=-4)
    return Sample(text, series.points("a", "b", shift=shift), may_ask=True, user_options={"timezone": "+04:00"})


@_shape
def _same_either_way(series: Series) -> Sample:
    series.start = series.start.replace(day=series.start.month)
    series.resample(series.step, 8)
    return Sample(series.csv("time|a|b", *series.rows("%d/%m/%Y %H:%M")), series.points("a", "b"))


@_shape
def _date_order_in_header(series: Series) -> Sample:
    series.start = series.start.replace(month=3, day=4)
    series.resample(series.step, 8)
    name, form = series.draw.choice(
        [("MM/DD/YYYY", "%m/%d/%Y"), ("jj/mm/aaaa", "%d/%m/%Y"), ("TT-MM-JJJJ", "%d-%m-%Y")]
    )
    return Sample(series.csv(f"Date ({name})|Time|a|b", *series.rows(form + "|%H:%M")), series.points("a", "b"))


# Values


@_shape
def _series_in_column(series: Series) -> Sample:
    rows = [[time, name, value] for time, a, b in series.rows() for name, value in (("Import", a), ("Export", b))]
    return Sample(series.csv("time|Register|kWh", *rows), series.points("a", "b"), has_names=False, may_ask=True)


@_shape
def _word_for_missing(series: Series) -> Sample:
    word = series.draw.choice(("MM", "No Data"))
    rows = [[time, a, word if at % 4 else b] for at, (time, a, b) in enumerate(series.rows())]
    points = series.points("a", "b")
    return Sample(series.csv("time|a|b", *rows), {**points, "b": points["b"][::4]}, may_ask=True)


@_shape
def _number_for_missing(series: Series) -> Sample:
    rows = [[time, a, b if at else -9999] for at, (time, a, b) in enumerate(series.rows())]
    points = series.points("a", "b")
    return Sample(series.csv("time|a|b", *rows), {**points, "b": points["b"][1:]})


@_shape
def _signs_apart(series: Series) -> Sample:
    rows = [[time, f"+ {a}", f"+  {b}"] for time, a, b in series.rows()]
    return Sample(series.csv("time|a|b", *rows), series.points("a", "b"))


@_shape
def _total_row(series: Series) -> Sample:
    label = series.draw.choice(("Total", f"{series.times[-1] + series.step:%Y-%m-%d %H:%M}"))
    total = [label, round(sum(series.a), 2), round(sum(series.b), 2)]
    return Sample(series.csv("time|a|b", *series.rows(), total), series.points("a", "b"), may_ask=True)


@_shape
def _last_line_without_newline(series: Series) -> Sample:
    return Sample(series.csv("time|a|b", *series.rows()).rstrip(), series.points("a", "b"))


@_shape
def _own_export(series: Series) -> Sample:
    rows = series.rows("%Y-%m-%d %H:%M:%S.%fZ")
    lines = [f'"{time}","t",{value},"{name}"\n' for time, a, b in rows for name, value in (("01", a), ("1", b))]
    return Sample("".join(['"ts","name","value","device"\n', *lines]), series.points("a", "b"), has_names=False)


# JSON


@_shape
def _json_inner_list(series: Series) -> Sample:
    records = (
        {"time": t, "grid": {"volts": a}, "pv": {"strings": [{"w": b}, {"w": 1}]}} for t, a, b in series.rows(_ISO)
    )
    return Sample(_lines(records), series.points("grid.volts", "pv.strings.0.w"), also=("pv.strings.1.w",))


@_shape
def _json_lists_of_numbers(series: Series) -> Sample:
    records = ({"time": time, "volts": [a, b], "amps": [1, 2]} for time, a, b in series.rows(_ISO))
    return Sample(_lines(records), series.points("volts.0", "volts.1"), also=("amps.0", "amps.1"))


@_shape
def _json_named_items(series: Series) -> Sample:
    rows = series.rows(_ISO)
    records = ({"time": t, "items": [{"name": "a", "value": a}, {"name": "b", "value": b}]} for t, a, b in rows)
    return Sample(_lines(records), series.points("a", "b"))


@_shape
def _json_records_with_lists(series: Series) -> Sample:
    rows = series.rows(lambda time: [int(time.timestamp())])
    records = [
        {"dt": time, "main": {"temp": a}, "sky": [{"text": "rain"}], "wind": {"speed": b}} for time, a, b in rows
    ]
    return Sample(series.json({"city": {"name": "Oslo"}, "list": records}), series.points("main.temp", "wind.speed"))


@_shape
def _json_parallel_lists(series: Series) -> Sample:
    times = [f"{time:%Y-%m-%dT%H:%M}" for time in series.times]
    days = {"time": [times[0][:10]], "most": [1.5]}
    text = series.json({"units": {"a": "mm"}, "hourly": {"time": times, "a": series.a, "b": series.b}, "daily": days})
    return Sample(text, series.points("hourly.a", "hourly.b") | {"daily.most": [(series.start, 1.5)]})


@_shape
def _json_series_beside_times(series: Series) -> Sample:
    types = [{"name": "Solar", "data": series.a}, {"name": "Wind", "data": series.b}]
    text = series.json({"unix_seconds": [int(time.timestamp()) for time in series.times], "types": types})
    return Sample(text, series.points("types.Solar", "types.Wind"))


@_shape
def _json_keyed_by_time(series: Series) -> Sample:
    return Sample(series.json({time: {"a": a, "b": b} for time, a, b in series.rows(_ISO)}), series.points("a", "b"))


@_shape
def _json_series_keyed_by_time(series: Series) -> Sample:
    keys = [f"{time:%Y%m%d%H%M}" for time in series.times]
    columns = {"a": dict(zip(keys, series.a, strict=True)), "b": dict(zip(keys, series.b, strict=True))}
    return Sample(series.json({"properties": {"parameter": columns}}), series.points("a", "b"))


@_shape
def _json_pairs(series: Series) -> Sample:
    pairs = {
        name: [[int(t.timestamp() * 1000), v] for t, v in points] for name, points in series.points("a", "b").items()
    }
    return Sample(series.json(pairs), series.points("a", "b"))


@_shape
def _json_list_for_each_name(series: Series) -> Sample:
    points = series.points("a", "b")
    lists = {name: [{"ts": int(t.timestamp() * 1000), "value": str(v)} for t, v in points[name]] for name in points}
    return Sample(series.json(lists), points)


@_shape
def _json_labelled_pairs(series: Series) -> Sample:
    points = series.points("north", "south")
    result = [
        {"metric": {"room": name}, "values": [[t.timestamp(), str(v)] for t, v in points[name]]} for name in points
    ]
    return Sample(series.json({"status": "success", "data": {"result": result}}), points, has_names=False, may_ask=True)


@_shape
def _json_index_and_columns(series: Series) -> Sample:
    rows = series.rows(_ISO)
    table = {"columns": ["a", "b"], "index": [row[0] for row in rows], "data": [row[1:] for row in rows]}
    return Sample(series.json(table), series.points("a", "b"))


@_shape
def _json_array_on_each_line(series: Series) -> Sample:
    return Sample(_lines([{"time": t, "a": a, "b": b}] for t, a, b in series.rows(_ISO)), series.points("a", "b"))


# Values whose columns are named like attributes


@_shape
def _column_for_each_type(series: Series) -> Sample:
    rows = [row for time, a, b in series.rows() for row in ([time, "a", a, ""], [time, "b", "", b])]
    return Sample(series.csv("time|key|value|long_v", *rows), series.points("a.value", "b.long_v"), may_ask=True)


@_shape
def _second_value_named_like_a_state(series: Series) -> Sample:
    name = series.draw.choice(("state_of_charge", "uv_index", "altitude"))
    rows = [[time, "a", a, b] for time, a, b in series.rows()]
    return Sample(series.csv(f"time|key|value|{name}", *rows), series.points("a.value", f"a.{name}"), may_ask=True)
