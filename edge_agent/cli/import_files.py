"""`edgewater import`: files of readings into the tables of a running stack, each row once."""

from __future__ import annotations

import argparse
import logging
import os
import shlex
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from edge_agent.cli.file_options import FILE_OPTIONS, SEVERAL, add_file_options, file_options
from edge_agent.settings import AgentSettings, checked
from edgewater.errors import RejectError, SettingsError, StopError
from edgewater.protocol.mqtt_url import parse_mqtt_endpoints
from edgewater.protocol.names import check_device, device_name
from edgewater.settings.loading import load
from edgewater.system.clock import SystemClock
from edgewater.system.status_file import read_status
from edgewater.text.escaping import escaped, escaped_lines

if TYPE_CHECKING:
    from edge_agent.file_import.import_run import Importing, Tally
    from edge_agent.file_import.import_store import Imported
    from edgewater.file_formats import Options, Plan, Question

__all__ = ["add_import_command", "expired_lines"]

DIRECTORY_DEFAULT = Path("edgewater-data")
_INTERRUPTED = 130
_FRESH_S = 15.0
"""A stack that runs says so every second; a loaded machine may take longer."""
_SHOWN_ROWS = 5
_SUFFIXES = {".gz", ".bz2", ".xz", ".zip"}
_EXAMPLES = """examples:
  edgewater import kitchen.csv
  edgewater import logs/ --timezone Europe/Berlin
  edgewater import plant.xlsx --device-column Machine --preview
"""


def add_import_command(parser: argparse.ArgumentParser) -> None:
    """Add the options of `edgewater import`."""
    parser.description = (
        "Brings files of readings into the tables: CSV in any dialect, spreadsheets, JSON, Parquet, compressed or not. "
        "How a file is written is found out from all of it; where two ways fit, it asks. Interrupted or killed, the "
        "same command goes on. A file that is there is not taken twice; of one that has grown, the new rows are."
    )
    parser.epilog = _EXAMPLES + "\nexit status: 0 all is in the log, 1 a file could not be read or it failed\n"
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    add = parser.add_argument
    add("files", nargs="+", type=Path, metavar="FILE|FOLDER", help="files, and folders with nothing but such files")
    add("--preview", action="store_true", help="show what the tables would get, and write nothing")
    add("--device", default="", metavar="NAME", help="whose readings these are (default: the file's name)")
    add("--device-column", default="", metavar="COLUMN", help="the column that names each row's device")
    add("--timezone", default="", metavar="NAME", help="of times that do not say theirs, as Europe/Berlin (else UTC)")
    add(
        "--dir",
        type=Path,
        default=DIRECTORY_DEFAULT,
        metavar="DIR",
        help="the directory of `edgewater up` (default: %(default)s)",
    )
    add("--mqtt", default="", metavar="URL", help="a broker elsewhere; what was sent is still remembered in --dir")
    add("--again", action="store_true", help="take a file once more that is there")
    add("--timeout-s", type=float, default=30.0, metavar="S", help="give up after so long without progress (30)")
    add("--config", type=Path, default=None, metavar="FILE.toml", help="settings file, section [agent]")
    group = parser.add_argument_group("where a file leaves it open")
    add_file_options(group, FILE_OPTIONS)
    parser.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    if not arguments.timeout_s > 0:
        raise SettingsError(f"--timeout-s is {arguments.timeout_s:g}; give seconds above 0")
    if arguments.device:
        try:
            check_device(arguments.device)
        except RejectError as error:
            raise SettingsError(f"--device: {error}") from None
    files = list(_files(arguments.files, arguments.dir))
    run = _Previewing(arguments) if arguments.preview else _Bringing(arguments, len(files))
    return run.all(files)


def _files(named: Sequence[Path], directory: Path) -> Iterator[Path]:
    """The files, and those in the folders, without hidden ones and what Edgewater itself keeps."""
    for path in named:
        if not path.is_dir():
            yield path
            continue
        found = False
        for folder, below, names in os.walk(path):
            here = Path(folder)
            below[:] = sorted(
                name
                for name in below
                if not name.startswith(".") and not (here / name / "up.lock").exists() and here / name != directory
            )
            for name in sorted(names):
                if not name.startswith("."):
                    found = True
                    yield here / name
        if not found:
            raise StopError(f"there is no file in the folder {path}")


def default_name(path: Path) -> str:
    """What a device is called whose file does not say it: kitchen for kitchen.csv.gz."""
    return (Path(path.stem) if path.suffix.lower() in _SUFFIXES else path).stem


# -- what only the user knows --------------------------------------------------------------------------------------


class _Answers:
    """The options of the command line, and what was answered since."""

    def __init__(self, arguments: argparse.Namespace) -> None:
        self._given = file_options(arguments)
        self._answered: dict[tuple[str, ...], tuple[str, str]] = {}

    def options(self) -> Options:
        """What the command line says."""
        return self._given

    def answered(self, path: Path, question: Question, options: Options) -> Options:
        """`options` with the answer; the same question about another file is not asked again. StopError: nobody is
        there to answer."""
        about = tuple(answer.option for answer in question.answers)
        if about not in self._answered:
            if not (sys.stdin.isatty() and sys.stderr.isatty()):
                raise StopError(f"{question.text()}\nnothing of it was written; say which with the option")
            self._answered[about] = _asked(question)
        else:
            field, value = self._answered[about]
            print(escaped(f"{path}: --{field.replace('_', '-')} {value}, as before"), file=sys.stderr)
        return _with(options, *self._answered[about])


def _with(options: Options, field: str, value: str) -> Options:
    import msgspec

    return msgspec.structs.replace(options, **{field: tuple(value.split("\n")) if field in SEVERAL else value})


def _asked(question: Question) -> tuple[str, str]:
    """(field, value) of the answer that somebody at the terminal gives."""
    print(escaped_lines(question.text()), file=sys.stderr)
    count = len(question.answers)
    while True:
        print(f"Which one? 1 to {count}, in this order; Ctrl-C ends: ", end="", file=sys.stderr, flush=True)
        line = sys.stdin.readline()
        if not line:
            raise StopError("no answer; nothing of this file was written")
        if line.strip().isdecimal() and 1 <= int(line) <= count:
            break
    answer = question.answers[int(line) - 1]
    value = answer.value
    while not value:
        print(f"{answer.option}: ", end="", file=sys.stderr, flush=True)
        line = sys.stdin.readline()
        if not line:
            raise StopError("no answer; nothing of this file was written")
        value = line.strip()
    return answer.field, value


# -- one after the other -------------------------------------------------------------------------------------------


class _Each:
    """Does something with each file; one that cannot be read does not stop the others."""

    def __init__(self, arguments: argparse.Namespace) -> None:
        self.arguments = arguments
        self.answers = _Answers(arguments)

    def all(self, files: Sequence[Path]) -> int:
        """The exit status."""
        failed = 0
        for at, path in enumerate(files):
            try:
                self.one(path, at)
            except StopError as error:
                if self.is_end(error):
                    raise
                failed += 1
                text = str(error) if str(path) in str(error) else f"{path}: {error}"
                print(f"edgewater: {escaped_lines(text)}", file=sys.stderr, flush=True)
        return 1 if failed else 0

    def is_end(self, _error: StopError) -> bool:
        """Whether the others would end alike."""
        return False

    def one(self, path: Path, at: int) -> None:
        """One file; StopError when it cannot be read."""
        raise NotImplementedError


class _Previewing(_Each):
    """`--preview`."""

    def one(self, path: Path, at: int) -> None:
        from edgewater.file_formats import Question, describe_plan, plan_of, plan_to_arguments

        options = self.answers.options()
        while isinstance(plan := plan_of(path, options), Question):
            options = self.answers.answered(path, plan, options)
        print(("\n" if at else "") + escaped(str(path)))
        print(escaped_lines(describe_plan(plan)))
        device = self.arguments.device or device_name(default_name(path))
        for line in _rows_shown(plan, path, device):
            print(escaped(line))
        words = ["edgewater", "import", str(path), *plan_to_arguments(plan)]
        if plan.device_index is None:
            words += ["--device", device]
        if self.arguments.dir != DIRECTORY_DEFAULT:
            words += ["--dir", str(self.arguments.dir)]
        print(f"the same, said explicitly:\n  {escaped(shlex.join(words))}", flush=True)


def _rows_shown(plan: Plan, path: Path, device: str) -> list[str]:
    """The first rows, as `wide` shows them."""
    from edgewater.file_formats import read_batches
    from edgewater.file_formats.plan_description import time_text
    from edgewater.text.tables import aligned

    rows: list[tuple[str, int, dict[str, str]]] = []
    for batch in read_batches(plan, path):
        for part in (*batch.numbers, *batch.texts):
            whose = device if part.device is None else device_name(part.device)
            for ts_us, code, value in zip(part.ts_us, part.codes, part.values, strict=True):
                name = part.names[code]
                row = next((row for at, us, row in rows if (at, us) == (whose, ts_us) and name not in row), None)
                if row is None and len(rows) < _SHOWN_ROWS:
                    row = {}
                    rows.append((whose, ts_us, row))
                if row is not None:
                    row[name] = value if isinstance(value, str) else f"{value:.15g}"
        if rows:
            break
    names = list(dict.fromkeys(name for _, _, row in rows for name in row))
    table = [["device", "ts", *names]]
    table += [[whose, time_text(ts_us), *(row.get(name, "") for name in names)] for whose, ts_us, row in rows]
    lines = [f"  {line}" for line in aligned(table)]
    texts = [column.name for column in plan.columns if column.texts]
    if len({(whose, ts_us) for whose, ts_us, _ in rows}) < len(rows) and texts and plan.device_index is None:
        lines.append(
            f"note      several rows have one time; if {texts[0]} names their devices: --device-column {texts[0]}"
        )
    return lines


class _Place(NamedTuple):
    """Where rows go, and what remembers them."""

    mqtt: str
    state: Path
    retention_s: Mapping[str, int]
    """How long tables keep rows; one that is not there: for ever, or nobody says."""


def _place(arguments: argparse.Namespace) -> _Place:
    """The stack that runs in --dir, or the broker of --mqtt. StopError: nothing runs there."""
    directory: Path = arguments.dir
    if not (directory / "run").is_dir() and (directory.parent / "run").is_dir():
        directory = directory.parent  # the lake in it was named
    stack = read_status(directory / "run", "up") or {}
    at = stack.get("at")
    fresh = isinstance(at, float) and at > time.time() - _FRESH_S
    url = str(stack.get("mqtt_url") or "") if fresh and stack.get("state") == "running" else ""
    if arguments.mqtt and arguments.mqtt != url:
        # Another lake's rows are remembered apart.
        (endpoint, *_) = parse_mqtt_endpoints(arguments.mqtt, "--mqtt")
        return _Place(arguments.mqtt, directory / "import" / device_name(endpoint.url.rpartition("@")[2]), {})
    if not url:
        option = "" if directory == DIRECTORY_DEFAULT else f" --dir {shlex.quote(str(directory))}"
        starting = "is just starting; try again" if fresh and stack.get("state") == "starting" else "does not run"
        raise StopError(
            f"the stack in {directory} {starting}; start it in another terminal: edgewater up{option}, or name a "
            "broker elsewhere with --mqtt"
        )
    kept = (read_status(directory / "run", "worker") or {}).get("retention_s")
    return _Place(url, directory / "import", kept if isinstance(kept, dict) else {})


class _Bringing(_Each):
    """Without `--preview`."""

    def __init__(self, arguments: argparse.Namespace, count: int) -> None:
        super().__init__(arguments)
        from edge_agent.file_import.import_run import Importing

        self._count = count
        place = _place(arguments)
        settings = load(AgentSettings, "agent", file=arguments.config, flags={"mqtt": place.mqtt})
        checked(settings)
        # The progress bar says what there is to say.
        if not logging.getLogger().isEnabledFor(logging.DEBUG):
            logging.getLogger("edgewater.agent").setLevel(logging.ERROR)
        self._retention_s = place.retention_s
        self._clock = SystemClock()
        self._importing: Importing = Importing(place.state, settings, arguments.timeout_s, self._clock)
        self._again = self.arguments.again and not self._importing.waited
        if self.arguments.again and not self._again:
            print("--again: the last import had not come to its end; it goes on first", file=sys.stderr)
        self._rows = self._readings = 0

    def is_end(self, _error: StopError) -> bool:
        """Whether it was the way to the log, not the file."""
        return self._importing.failed

    def all(self, files: Sequence[Path]) -> int:
        began_s = time.monotonic()
        try:
            status = super().all(files)
            self._importing.finish()
        except KeyboardInterrupt:
            self._importing.clear()
            print("edgewater: interrupted; the same command goes on from there", file=sys.stderr, flush=True)
            sys.stdout.flush()
            # What was accepted is synced; threads that wait for a network need not be waited for.
            os._exit(_INTERRUPTED)
        except BaseException:
            self._importing.clear()
            self._importing.close()
            raise
        self._importing.close()
        if self._rows or self._importing.waited:
            print(
                f"{self._rows:,} rows, {self._readings:,} readings: durable in the log after "
                f"{time.monotonic() - began_s:.1f} s",
                flush=True,
            )
        return status

    def one(self, path: Path, at: int) -> None:
        from edge_agent.file_import.import_history import Wanted, found_or_planned
        from edgewater.file_formats import Question

        options, device = self.answers.options(), self.arguments.device
        while True:
            wanted = Wanted(
                path=path,
                device=device or default_name(path),
                named=bool(device),
                options=options,
                again=self._again,
            )
            found = found_or_planned(self._importing.store, wanted)
            if not isinstance(found, Question):
                break
            options = self.answers.answered(path, found, options)
        number, file = found
        if file.finished:
            print(escaped(f"{path}: all {file.rows:,} rows are there{_whose(file, None)}"), flush=True)
            return
        name = path.name if self._count == 1 else f"{path.name} ({at + 1} of {self._count})"
        now_us = self._clock.time_us()
        expires_us = {table: now_us - age_s * 1_000_000 for table, age_s in self._retention_s.items()}
        tally = self._importing.read(number, file, path, name, expires_us)
        self._importing.clear()
        self._rows += tally.rows
        self._readings += tally.readings
        print(escaped(f"{path}: {_told(file, tally)}"), flush=True)
        for line in expired_lines(tally.expired, self._retention_s):
            print(line, flush=True)


def expired_lines(expired: Mapping[str, int], retention_s: Mapping[str, int]) -> list[str]:
    """For whoever brought readings that their tables will not keep."""
    return [
        f"  {count:,} of them are older than {retention_s[table] / 86_400:g} days and will be taken out of the table "
        f"{table}: the setting retention in [worker]"
        for table, count in expired.items()
    ]


def _whose(file: Imported, tally: Tally | None) -> str:
    if file.plan.device_index is None:
        return f", device {file.device}"
    return "" if tally is None else f", {len(tally.devices):,} devices"


def _told(file: Imported, tally: Tally) -> str:
    text = f"{tally.rows:,} rows, {tally.readings:,} readings{_whose(file, tally)}"
    if file.rows:
        text += f"; the {file.rows:,} rows before them are there"
    if tally.rejected:
        text += f"; {tally.rejected:,} could not be read: edgewater dead-letters list"
    return text
