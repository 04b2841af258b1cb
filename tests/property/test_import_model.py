"""Compare random overlapping imports, corrections, growing files, live readings, undos and kills with a naive model.

The model keeps the readings of each import that has not been undone. The lake must hold their union, and the live
readings. A second scenario appends rows that overturn the guesses about a file.
"""

import functools
import operator
import random
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest

from edge_agent.file_import.imports import (
    file_staging,
    import_backlog,
    import_history,
    import_run,
    lake_deletions,
    row_store,
)
from edge_agent.file_import.imports.live_overlap import LiveComparison, LiveOverlap
from edgewater.file_formats import Question, read_batches
from tests.support.fakes.import_harness import ImportHarness, MemoryImportHarness, Row
from tests.support.fakes.replay_harness import SimulatedKill

START_US = 1_773_446_400_000_000
"""2026-03-14 00:00 UTC."""
ZONES = {"UTC": 0, "Europe/Berlin": -3600}


@dataclass(frozen=True)
class File:
    """A file's lines and how it is imported. A line has a device, a half hour, a state and a level."""

    path: Path
    lines: tuple[tuple[str, int, str, str], ...]
    zone: str = "UTC"
    is_cut: bool = False
    """Whether the last digit and the newline are still missing."""

    def write(self) -> None:
        text = "".join(f"2026-03-14 {at // 2:02}:{at % 2 * 30:02},{d},{s},{v}\n" for d, at, s, v in self.lines)
        self.path.write_text("time,unit,state,level\n" + (text[:-2] if self.is_cut else text))

    def rows(self) -> Counter[Row]:
        rows: Counter[Row] = Counter()
        for number, (device, at, state, level) in enumerate(self.lines, 1):
            ts_us = START_US + (at * 1800 + ZONES[self.zone]) * 1_000_000
            rows[device, "state", ts_us, state] += 1
            rows[device, "level", ts_us, float(level[:-1] if self.is_cut and number == len(self.lines) else level)] += 1
        return rows


@dataclass
class Model:
    contents: dict[Path, Counter[Row]] = field(default_factory=dict)
    live: Counter[Row] = field(default_factory=Counter)
    skipped: dict[Path, Counter[Row]] = field(default_factory=dict)
    """The rows of each file that matched live readings, and are not in `contents`."""

    def lake(self) -> Counter[Row]:
        return self.imported() + self.live

    def imported(self) -> Counter[Row]:
        return functools.reduce(operator.or_, self.contents.values(), Counter())

    def add(self, path: Path, rows: Counter[Row], *, is_appended: bool = False) -> bool:
        """Add the rows of a file, replace those that they contradict, and say if there were any."""
        own = self.contents[path].copy() if is_appended else Counter()
        skipped_before = self.skipped[path] if is_appended else Counter()
        others = self.imported() - own
        skipped = (rows - others) & (self.live - skipped_before)
        self.skipped[path] = skipped_before + skipped
        fresh = {row[:3] for row in rows - others}
        stale = [row for row in others if row[:3] in fresh and row not in rows]
        for content in self.contents.values():
            for row in stale:
                content[row] = min(content[row], own[row])
        self.contents[path] = own + rows - skipped
        return bool(stale)


class Scenario:
    def __init__(self, harness: ImportHarness, generator: random.Random, monkeypatch: pytest.MonkeyPatch) -> None:
        self.harness, self.random, self.model = harness, generator, Model()
        self.files: dict[Path, File] = {}
        self.done: Counter[str] = Counter()
        self._passes = 0
        for module in (import_backlog, import_run, lake_deletions):
            monkeypatch.setattr(module, "crash_point", self._pass_crash_point)
        monkeypatch.setattr(file_staging, "read_batches", functools.partial(read_batches, size=4))
        monkeypatch.setattr(row_store, "WINDOW_ROWS", 6)
        monkeypatch.setattr(import_run, "HANDOVER_ROWS", 12)
        monkeypatch.setattr(lake_deletions, "TRANSACTION_ROWS", 30)

    def _pass_crash_point(self, _name: str) -> None:
        self._passes -= 1
        if not self._passes:
            raise SimulatedKill

    def _survive[T](self, command: Callable[[], T]) -> T:
        """Run a command again until it is not killed."""
        while True:
            self._passes = self.random.choice([0, 0, *range(1, 8)])
            self.harness.die_at, self.harness.die_after = (
                self.random.choice([0, 0, 0, 1, 2]),
                self.random.random() < 0.5,
            )
            try:
                return command()
            except SimulatedKill:
                self.done["kill"] += 1

    def _draw_lines(self, start: int, count: int, repeats: bool) -> tuple[tuple[str, int, str, str], ...]:
        draw = self.random.random
        return tuple(
            (device, at, "idle" if draw() < 0.97 else "busy", f"{at + 100 * (draw() < 0.05)}.25")
            for at in range(start, start + count)
            for device in ("a", "b")
            for _ in range(2 if repeats and draw() < 0.1 else 1)
        )

    def _find_import(self, path: Path) -> tuple[int, bool]:
        (entry,) = (e for e in self.harness.list_imports() if e.path == str(path) and e.state == "imported")
        return entry.id, entry.has_gaps

    def _import(self, file: File, must_ask: bool) -> None:
        def run(overlap: str) -> object:
            options = {"device_column": "unit", "timezone": file.zone, "accept": ("same-time",)}
            return self._survive(lambda: self.harness.run_import(file.path, overlap, "", **options))

        self.files[file.path] = file
        file.write()
        before = self.harness.rows() if must_ask and self.random.random() < 0.3 else None
        assert isinstance(run(""), Question) == must_ask
        if must_ask:
            assert before is None or self.harness.rows() == before
            assert not isinstance(run("replace"), Question)
            self.done["replace"] += 1

    def import_export(self) -> None:
        lines = [*self._draw_lines(self.random.randrange(2, 12), self.random.randrange(2, 8), True)]
        self.random.choice([self.random.shuffle, list.reverse, len])(lines)
        # The last line is unique, so that no file is the beginning of another.
        last = ("c", len(self.files), "idle", "1.25")
        file = File(self.harness.directory / f"{len(self.files)}.csv", (*lines, last))
        self._import(file, self.model.add(file.path, file.rows()))

    def import_undone(self) -> None:
        if undone := sorted(self.files.keys() - self.model.contents.keys()):
            file = self.files[self.random.choice(undone)]
            self._import(file, self.model.add(file.path, file.rows()))

    def correct_zone(self) -> None:
        if exports := sorted(path for path in self.model.contents if path.stem != "log"):
            file = self.files[self.random.choice(exports)]
            file = replace(file, zone=next(zone for zone in ZONES if zone != file.zone))
            if self.model.contents[file.path] + self.model.skipped[file.path] - file.rows():
                self.model.add(file.path, file.rows())
                self._import(file, True)

    def grow_log(self) -> None:
        path = self.harness.directory / "log.csv"
        old = self.files.get(path, File(path, ()))
        if len(old.lines) > 80:
            return
        lines = self._draw_lines(2 + len(old.lines) // 2, self.random.randrange(0 if old.is_cut else 2, 4), False)
        file = File(path, old.lines + lines, is_cut=bool(lines) and self.random.random() < 0.6)
        contents = self.model.contents
        if path in contents and not self._find_import(path)[1]:
            contents[path] -= old.rows() - file.rows()
            self._import(file, self.model.add(path, file.rows() - old.rows(), is_appended=True))
        elif path not in contents:
            self._import(file, self.model.add(path, file.rows()))

    def send_live(self) -> None:
        rows = File(Path(), self._draw_lines(self.random.randrange(2, 10), self.random.randrange(2, 8), True)).rows()
        self.harness.send_live(*rows.elements())
        self.model.live += rows

    def delete_live_and_import_again(self) -> None:
        device = self.random.choice("ab")
        self.harness.delete_live(device)
        self.model.live = Counter(row for row in self.model.live.elements() if row[0] != device)
        for path in sorted(self.model.contents):
            if self.model.skipped[path] - self.model.live:
                self._import(self.files[path], self.model.add(path, self.files[path].rows()))

    def undo(self) -> None:
        if self.model.contents:
            path = self.random.choice(sorted(self.model.contents))
            import_id, _ = self._find_import(path)
            del self.model.contents[path]
            for _ in range(self.random.choice([1, 1, 2])):
                self._survive(lambda: self.harness.undo(import_id))
            self.done["undo"] += 1

    def run(self, steps: int) -> None:
        actions = [self.import_export, self.import_undone, self.correct_zone, self.grow_log, self.undo]
        actions += [self.send_live, self.delete_live_and_import_again]
        self.send_live()
        for _ in range(steps):
            self.random.choices(actions, [4, 1, 1, 4, 3, 1, 1])[0]()
            if self.random.random() < 0.5:
                assert self.harness.rows() == +self.model.lake()
        assert self.harness.rows() == +self.model.lake()
        while self.model.contents:
            self.undo()
        assert self.harness.rows() == self.model.live


@pytest.mark.parametrize(
    ("harness", "steps"),
    [
        (MemoryImportHarness, 8),
        pytest.param(MemoryImportHarness, 82, marks=pytest.mark.extended),
        pytest.param(ImportHarness, 12, marks=pytest.mark.extended),
    ],
)
def test_lake_holds_the_union_of_the_imports_that_were_not_undone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int, harness: type[ImportHarness], steps: int
) -> None:
    scenario = Scenario(harness(tmp_path), random.Random(seed), monkeypatch)
    scenario.run(steps)
    assert steps < 50 or min(scenario.done[kind] for kind in ("kill", "replace", "undo")) > 3


# For each guess: the cells of a column and their true values, before and after the file shows what it means.
COLUMNS = {
    "decimal comma": ([("0", 0), ("7", 7)], [("12,75", 12.75), ("0,5", 0.5)]),
    "thousands": ([("1.250", 1.25), ("2", 2)], [("1.5", 1.5)]),
    "empty": ([("", None)], [("4", 4)]),
    "encoding": ([("kalt", "kalt")], [("Tür geöffnet", "Tür geöffnet")]),
    "unit": ([("2 kW", 2000)], [("500 W", 500)]),
    "missing mark": ([("5", 5), ("6", 6)], [("-9999", None), ("7", 7)]),
    "type": ([("warming", "warming")], [("21", 21), ("22", 22)]),
}


def grow_file_beyond_its_guesses(harness: ImportHarness, generator: random.Random, guesses: list[str]) -> None:
    """Import a file as it grows and gets a second table, always giving the first answer about earlier imports."""
    path = harness.directory / "log.csv"
    names = [f"x{index}" for index in range(len(guesses))]
    lines = [";".join(["time", "level", *names])]
    expected: Counter[Row] = Counter()

    def run_import(**options: str) -> None:
        path.write_text("\n".join(lines) + generator.choice(["\n", ""]), "cp1252")
        question = harness.run_import(path, **options)
        if isinstance(question, Question) and question.answers[0].field == "encoding":
            options["encoding"] = "cp1252"
            question = harness.run_import(path, **options)
        if isinstance(question, Question):
            assert question.answers[0].value == "replace", question.text()
            harness.run_import(path, "replace", **options)

    for stage, count in ((0, generator.randint(2, 4)), (1, generator.randint(5, 7)), (1, generator.randint(1, 3))):
        for _ in range(count):
            minute = len(lines)
            choices = [COLUMNS[guess][stage] for guess in guesses]
            cells = [("1", 1), *(options[minute % len(options)] for options in choices)]
            lines.append(";".join([f"14.03.2026 00:{minute:02}", *(text for text, _ in cells)]))
            for name, (_, value) in zip(["level", *names], cells, strict=True):
                expected["pump", name, START_US + minute * 60_000_000, value] += value is not None
        run_import()
    assert harness.rows() == +expected, guesses
    lines += ["time;volts", "14.03.2026 00:01;230", "14.03.2026 00:02;230"]
    expected.update(("pump", "volts", START_US + minute * 60_000_000, 230) for minute in (1, 2))
    for header_line in generator.sample([1, len(lines) - 2], 2):
        run_import(header_line=str(header_line))
        assert {name for _, name, *_ in expected - harness.rows()} <= {"volts"}, "the first table stays"
    assert (harness.rows(), harness.dead_letters()) == (+expected, {}), guesses


@pytest.mark.parametrize("guess", COLUMNS)
def test_grown_file_ends_with_its_true_values_whatever_was_guessed_at_first(
    tmp_path: Path, seed: int, guess: str
) -> None:
    generator = random.Random(f"{seed} {guess}")
    others = generator.sample([*COLUMNS], generator.randrange(3))
    grow_file_beyond_its_guesses(MemoryImportHarness(tmp_path), generator, [guess, *others])


@pytest.mark.parametrize(
    ("owner", "name", "replacement"),
    [
        pytest.param(
            import_history._FileHistory,
            "_continue_grown",
            import_history._FileHistory._continue_unchanged,
            id="old plan",
        ),
        pytest.param(import_history, "give_same_readings", lambda *_: True, id="misread rows stay"),
        pytest.param(import_history, "_is_other_table", lambda *_: False, id="second table corrects the first"),
    ],
)
def test_grown_file_scenario_notices_sabotage(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, owner: object, name: str, replacement: object
) -> None:
    monkeypatch.setattr(owner, name, replacement)
    with pytest.raises(AssertionError):
        grow_file_beyond_its_guesses(MemoryImportHarness(tmp_path), random.Random(0), ["decimal comma", "unit"])


@pytest.mark.parametrize(("name", "result"), [("skip_live_rows", LiveOverlap()), ("has_lost_rows", False)])
def test_model_notices_sabotage_of_the_comparison_with_live_readings(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, result: object
) -> None:
    monkeypatch.setattr(LiveComparison, name, lambda *_: result)
    with pytest.raises(AssertionError):
        Scenario(MemoryImportHarness(tmp_path), random.Random(0), monkeypatch).run(30)
