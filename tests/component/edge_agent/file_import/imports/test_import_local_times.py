"""A recording of local times gets its true times through a mapping, as a table of the same rows does."""

import itertools
import json
from collections import Counter
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import msgspec
import pytest

from edgewater.file_formats import FileOptions, FilePosition, Question
from edgewater.file_formats.plan import TimePlan
from edgewater.file_formats.reading import row_source
from stream_jobs.ingest.mappings.history.mapped_file import open_mapped_file
from stream_jobs.ingest.mappings.history.recording_times import RecordingTimes
from tests.support.cases import as_extended
from tests.support.fakes.import_harness import MemoryImportHarness

CHANGE = datetime(2025, 10, 26, 1, tzinfo=UTC)
"""The clocks of Berlin went back. The value of each row is its true time, in minutes from here."""
MAPPING = '[[mappings]]\nname = "m"\ntopic = "r/+"\ndevice = "{1}"\ntime = "at"\ntimezone = "Europe/Berlin"\n'
BY_NAME = 'reading = "{field:kind}"\nvalue = "v"\n'
HOURS = range(-180, 180, 60)
NIGHT = range(-120, 120, 20)


@pytest.fixture
def harness(tmp_path, monkeypatch):
    monkeypatch.setattr(row_source, "_BATCH_BYTES", 40)  # Batches then end within the repeated hour.
    return MemoryImportHarness(tmp_path)


def to_us(minute):
    return (int(CHANGE.timestamp()) + 60 * minute) * 10**6


def build_item(minute, name="v", **fields):
    clock = (CHANGE + timedelta(minutes=minute)).astimezone(ZoneInfo("Europe/Berlin"))
    return {"at": f"{clock:%Y-%m-%d %H:%M}", name: minute, **fields}


def write_recording(harness, messages, keys=""):
    """Write pairs of a device and a payload, and return the file and its source."""
    path = harness.directory / "recording"
    path.write_text("".join(f"r/{device} {json.dumps(payload)}\n" for device, payload in messages))
    config = harness.directory / "edgewater.toml"
    config.write_text(MAPPING + keys)
    return path, open_mapped_file(path, config, "m", "")


def import_recording(harness, messages, keys="", overlap=""):
    path, source = write_recording(harness, messages, keys)
    return harness.run_import(path, overlap, "", source)


def build_messages(minutes, device="a"):
    return [(device, build_item(minute)) for minute in minutes]


def assert_true_times(harness, count):
    rows = [*harness.rows().elements()]
    assert [ts_us for _, _, ts_us, _ in rows] == [to_us(int(minute)) for *_, minute in rows]
    assert len(rows) == len(set(rows)) == count


LAYOUTS = {
    "hourly": build_messages(HOURS),
    "hourly, newest first": build_messages(HOURS[::-1]),
    "newest first": build_messages(NIGHT[::-1]),
    "newest first, with the first occurrence only": build_messages([-20, -40, -60, -80]),
    "devices in turns": [(device, build_item(minute)) for minute in HOURS for device in "ab"],
    "devices in opposite directions": build_messages(NIGHT) + build_messages(NIGHT[::-1], "b"),
    "a rare reading": [("a", build_item(minute, "door" if minute in (-100, 20) else "v")) for minute in NIGHT],
}


@pytest.mark.parametrize("layout", LAYOUTS)
def test_recording_gets_the_true_times_as_a_table_does(harness, layout, tmp_path):
    messages = LAYOUTS[layout]
    import_recording(harness, messages)
    assert_true_times(harness, len(messages))

    lines = [f"{item['at']},{device},{item.get('v', '')},{item.get('door', '')}\n" for device, item in messages]
    table = tmp_path / "table.csv"
    table.write_text("time,device,v,door\n" + "".join(lines))
    table_harness = MemoryImportHarness(tmp_path / "table")
    table_harness.run_import(table, device="", timezone="Europe/Berlin", device_column="device")
    assert table_harness.rows() == harness.rows()


@pytest.mark.parametrize("minutes", [NIGHT, *as_extended(HOURS, NIGHT[::-1])])
def test_readings_that_share_a_topic_are_separate_series(harness, minutes):
    import_recording(harness, [("a", build_item(minute, name)) for minute in minutes for name in "vw"])
    assert_true_times(harness, 2 * len(minutes))


def test_readings_that_a_field_names_do_not_share_a_clock(harness):
    messages = [("a", build_item(minute + lag, kind=kind)) for minute in NIGHT for kind, lag in (("x", 5), ("y", 0))]
    import_recording(harness, messages, BY_NAME)
    assert_true_times(harness, len(messages))


@pytest.mark.parametrize("size", [5, *as_extended(1, 2, 12)])
def test_series_continue_from_one_message_with_several_items_to_the_next(harness, size):
    parts = [NIGHT[start : start + size] for start in range(0, len(NIGHT), size)]
    import_recording(harness, [("a", [build_item(minute, name) for name in "vw" for minute in part]) for part in parts])
    assert_true_times(harness, 2 * len(NIGHT))


def list_windows(step, size, stride):
    """Return the minutes of messages that each have `size` readings, of which `stride` are new."""
    minutes = range(-240, 240, step)
    return [minutes[max(0, end - size) : end] for end in range(stride, len(minutes) + 1, stride)]


def read_times(harness, messages, keys=""):
    """Return each reading's stored time and its true one, without importing it."""
    _, source = write_recording(harness, messages, keys)
    batches = source.read_batches(source.plan(FileOptions()), FilePosition())
    rows = [row for batch in batches for part in batch.numbers for row in zip(part.ts_us, part.values, strict=True)]
    assert rows
    assert not source.list_notes()
    return [ts_us for ts_us, _ in rows], [to_us(int(minute)) for _, minute in rows]


@pytest.mark.parametrize("item_order", [1, -1])
@pytest.mark.parametrize("step", [30, *as_extended(5, 20, 60)])
def test_messages_list_their_items_in_either_direction(harness, step, item_order):
    for size, message_order in itertools.product([2, 3, 4, 5, 7, 12, 14, 19], [1, -1]):
        windows = list_windows(step, size, size)[::message_order] or [range(-240, 240, step)]
        stored, true = read_times(harness, [("a", [*map(build_item, window[::item_order])]) for window in windows])
        assert stored == true, (size, message_order)


@pytest.mark.parametrize("item_order", [1, -1])
@pytest.mark.parametrize("step", [20, *as_extended(5, 30, 60)])
def test_messages_that_repeat_earlier_rows_give_them_the_same_times(harness, step, item_order):
    for size, stride in [(2, 1), (4, 1), (4, 3), (15, 2)]:
        windows = list_windows(step, size, stride)
        stored, true = read_times(harness, [("a", [*map(build_item, window[::item_order])]) for window in windows])
        assert stored == true, (size, stride)


@pytest.mark.parametrize("item_order", [1, -1])
def test_recording_that_begins_in_the_repeated_hour_shows_the_direction_of_its_lists(harness, item_order):
    windows = [range(start, start + 10, 5) for start in range(-45, 45, 10)]
    stored, true = read_times(harness, [("a", [*map(build_item, window[::item_order])]) for window in windows])
    assert stored == true


@pytest.mark.parametrize(
    "windows",
    [
        [[-90, -75, -60], [-45, -30, -15], [0, 15, 30, 45], [60, 75]],
        [[-15, -30, -45, -60, -75, -90], [15, 0]],
        [[10], [-10, -30, -50, -70, -90]],
        [[-10, -50]],
        [[-90, -80], [-40, -30], [-40, -30], [-20, -10], [0, 10]],
    ],
)
def test_short_recordings_and_messages_of_any_size_get_their_true_times(harness, windows):
    stored, true = read_times(harness, [("a", [*map(build_item, window)]) for window in windows])
    assert stored == true


def test_series_starts_anew_in_the_next_autumn(harness):
    minutes = [-100, -20, 20, *(minute + 364 * 24 * 60 for minute in (-40, -10, 20, 80))]
    stored, true = read_times(harness, build_messages(minutes))
    assert stored == true


def test_unsorted_lists_keep_their_times_and_get_a_note(harness):
    messages = [("a", [build_item(window[at]) for at in (1, 3, 0, 2)]) for window in list_windows(5, 4, 4)]
    path, source = write_recording(harness, messages)
    harness.run_import(path, "", "", source)
    assert_true_times(harness, 4 * len(messages))
    assert "an hour off" in source.list_notes()[0]


@pytest.mark.parametrize("is_in_list", [False, True])
def test_rare_series_follows_a_topic_whose_messages_are_in_order(harness, is_in_list):
    messages = []
    for minute in NIGHT:
        items = [build_item(minute, kind=kind) for kind in (["x", "door"] if minute == 20 else ["x"])]
        messages += [("a", items)] if is_in_list else [("a", item) for item in items]
    stored, true = read_times(harness, messages, BY_NAME)
    assert stored == true


def test_late_series_does_not_follow_its_topic(harness):
    messages = [("a", build_item(minute - lag, kind=kind)) for minute in NIGHT for kind, lag in (("x", 0), ("y", 15))]
    stored, true = read_times(harness, messages, BY_NAME)
    assert stored == true


@pytest.mark.parametrize(("minutes", "note_count"), [(NIGHT, 0), (NIGHT[::-1], 0), ([-80, -40, -60, -20, 0, 60], 1)])
def test_series_whose_order_cannot_tell_the_hours_apart_gets_a_note(harness, minutes, note_count):
    path, source = write_recording(harness, build_messages(minutes))
    harness.run_import(path, "", "", source)
    assert ["an hour off" in note for note in source.list_notes()] == [True] * note_count


def test_time_in_the_skipped_hour_of_spring_is_a_dead_letter(harness):
    messages = [("a", {"at": f"2025-03-30 0{hour}:00", "v": hour}) for hour in (1, 2, 3)]
    import_recording(harness, messages)
    midnight_us = int(datetime(2025, 3, 30, tzinfo=UTC).timestamp()) * 10**6
    assert harness.rows() == Counter([("a", "v", midnight_us, 1), ("a", "v", midnight_us + 3600 * 10**6, 3)])
    assert harness.dead_letters() == Counter(['r/a {"at": "2025-03-30 02:00", "v": 2}'])


@pytest.mark.parametrize("minutes", [HOURS, NIGHT])
def test_recording_that_grows_through_the_night_stays_one_import(harness, minutes):
    for count in range(1, len(minutes) + 1):
        import_recording(harness, build_messages(minutes[:count]))
        assert_true_times(harness, count)
    assert len(harness.list_imports()) == 1


class Release06Recording:
    """Gives the plan of release 0.6, and the times that it stored, in minutes, for the messages of one device."""

    def __init__(self, source, values, stored_minutes):
        self.definition = source.definition
        self._source = source
        self._rows = zip(values, stored_minutes, strict=True)

    def plan(self, options):
        return msgspec.structs.replace(self._source.plan(options), time=TimePlan(indexes=()))

    def read_batches(self, plan, after):
        builder = row_source.BatchBuilder()
        for line, (value, minute) in enumerate(self._rows, 1):
            builder.add("a", to_us(minute), "v", float(value))
            builder.rows += 1
            yield builder.flush(line)


def import_as_release_06(harness, values, stored_minutes):
    path, source = write_recording(harness, build_messages(values))
    harness.run_import(path, "", "", Release06Recording(source, values, stored_minutes))


@pytest.mark.parametrize("count", [5, 6])
def test_grown_recording_of_release_06_asks_before_it_moves_rows_and_doubles_none(harness, count):
    import_as_release_06(harness, HOURS[:count], [-180, -120, -60, -60, 60, 120][:count])
    stored = harness.rows()
    grown = build_messages([*HOURS, 180])

    question = import_recording(harness, grown)
    assert isinstance(question, Question)
    assert "an earlier release read local times" in question.subject
    assert harness.rows() == stored

    import_recording(harness, grown, overlap="replace")
    assert_true_times(harness, len(grown))


@pytest.mark.parametrize("count", [7, *as_extended(3, 11)])
def test_grown_recording_that_release_06_got_right_continues_without_a_question(harness, count):
    import_as_release_06(harness, NIGHT[:count], NIGHT[:count])
    import_recording(harness, build_messages(NIGHT))
    assert_true_times(harness, len(NIGHT))


def test_grown_recording_whose_lists_release_07_misread_is_corrected(harness, monkeypatch):
    messages = [("a", [*map(build_item, window[::-1])]) for window in list_windows(20, 2, 2)]
    path, source = write_recording(harness, messages[:-1])
    plan = source.plan(FileOptions())
    old_plan = msgspec.structs.replace(plan, time=msgspec.structs.replace(plan.time, has_lists=False))
    with monkeypatch.context() as patch:
        patch.setattr(source, "plan", lambda _: old_plan)
        patch.setattr(RecordingTimes, "resolve_message", lambda _, __, items: [item.time_us for item in items])
        harness.run_import(path, "", "", source)

    assert "an earlier release read local times" in import_recording(harness, messages).subject
    import_recording(harness, messages, overlap="replace")
    assert_true_times(harness, 2 * len(messages))
