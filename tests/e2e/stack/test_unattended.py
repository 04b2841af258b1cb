"""A real `edgewater up --unattended` starts with whatever a running one tolerates."""

import json
import os
import shutil
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

import lake
from edgewater_server.stack.kept_versions import KEPT_FILE
from lake.stores.paths import IDENTITY
from tests.support.forked import run
from tests.support.processes import edgewater
from tests.support.services.running_stack import RunningStack
from tests.support.wait import until

FUNCTION = """\
from pathlib import Path
from edgewater import every

VALUE = float(Path(__file__).with_name("{name}-adapter").read_text())

@every(0.5)
def {name}():
    return {{"temperature": VALUE}}
"""
JOB = """\
from edgewater import Job
job = Job("heat")
job.sql("means", "SELECT device, avg(value) AS mean FROM readings GROUP BY ALL")
"""
PROJECT = '[project]\nfiles = ["boiler.py", "meter.py", "heat.py"]\n'
RULES = """\
[[mappings]]
name = "house"
preset = "number"

[[alarms]]
name = "too hot"
reading = "temperature"
above = 80
to = []
"""


class Site:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        options = ("--config", str(folder / "site.toml"), "--mqtt-port", "0", "--http-port", "0", "--device", "pi")
        self.up = RunningStack(folder / "data", "--unattended", *options)
        self.save({name + ".py": FUNCTION.format(name=name) for name in ("boiler", "meter")})
        self.save({"heat.py": JOB, "site.toml": PROJECT + RULES, "boiler-adapter": "1", "meter-adapter": "2"})

    def save(self, files: dict[str, str]) -> None:
        for name, text in files.items():
            (self.folder / name).write_text(text)

    def run_once(self) -> None:
        assert self.up.start().interrupt() == 0

    def fail_to_start(self) -> str:
        earlier = self.up.all_output
        self.up.product.start()
        assert self.up.product.wait() == 1
        return self.up.all_output.removeprefix(earlier)

    def count(self, value: int, table: str = "readings") -> int:
        with lake.open(self.up.directory / "lake") as tables:
            if table not in tables.snapshot().tables:
                return 0
            return len(tables.query(f"SELECT 1 FROM {table} WHERE value = {value}").dicts())

    def read_status(self, service: str) -> dict:
        return json.loads((self.up.directory / "run" / f"{service}.json").read_text())

    def wait_for_problems(self, *texts: str) -> None:
        def are_reported() -> bool:
            code, document = self.up.status()
            return code == 1 and all(text in "\n".join(document["problems"]) for text in texts)

        until(are_reported, what=f"the problems {texts}")

    def wait_for_line(self, words: str) -> None:
        until(lambda: words in self.up.output, what=words)

    def is_kept(self, text: str) -> bool:
        return text.encode() in (self.up.directory / KEPT_FILE).read_bytes()


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    site = Site(tmp_path)
    yield site
    site.up.product.kill()


def test_site_boots_with_empty_settings_broken_files_and_a_missing_adapter(site: Site) -> None:
    site.up.start().product.kill()
    site.save({"site.toml": "", "heat.py": JOB + "job.sql(", "boiler.py": "def (", "boiler-adapter": "90"})
    (site.folder / "meter-adapter").unlink()

    site.up.start()
    until(lambda: site.count(90), what="a row of the last good function")
    until(lambda: site.read_status("alarms").get("alarms_open"), what="the alarm of the last good rule")
    site.wait_for_problems("site.toml has no settings", "heat.py:4", "boiler.py:1", "deletes nothing", "meter-adapter")
    assert site.read_status("worker-heat")["job"] == "heat"
    assert site.read_status("mapping")["ready"]
    assert "runs less" not in site.up.output

    site.save({"site.toml": PROJECT + RULES, "meter-adapter": "3"})
    site.wait_for_line("retention resumes")
    until(lambda: site.count(3), what="a row of the retried function")


@pytest.mark.extended
def test_files_without_a_copy_are_retried_while_the_others_run(site: Site) -> None:
    site.run_once()
    shutil.rmtree(site.up.directory / KEPT_FILE.parent)  # Releases before 0.7 kept none.
    site.save({"boiler.py": "def (", "meter-adapter": "3", "boiler-adapter": "4"})
    (site.folder / "heat.py").unlink()

    site.up.start()
    until(lambda: site.count(3), what="a row of the other function")
    site.wait_for_problems("SyntaxError", "worker-heat keeps failing")
    assert "runs less" not in site.up.output
    assert not site.is_kept("def (")

    site.save({"boiler.py": FUNCTION.format(name="boiler"), "heat.py": JOB})
    until(lambda: site.count(4) and site.is_kept(JOB) and site.is_kept("def boiler"), what="the corrected files")
    until(lambda: site.up.status()[0] == 0, what="the problems to clear")


@pytest.mark.extended
def test_edits_while_stopped_apply_at_once_and_removed_files_are_forgotten(site: Site) -> None:
    site.run_once()
    edited = FUNCTION.format(name="boiler").replace(": VALUE", ": VALUE + 10")
    site.save({"boiler.py": edited, "boiler-adapter": "5", "site.toml": PROJECT.replace('"meter.py", ', "")})

    site.up.start()
    until(lambda: site.count(15) and site.is_kept(edited), what="the edited function")
    assert not site.count(5)
    assert not site.is_kept("def meter")
    assert site.read_status("up")["saved_files"] == []


@pytest.mark.extended
def test_setting_that_waited_for_a_restart_and_cannot_start_gives_way(site: Site) -> None:
    site.save({"site.toml": "[project]\n"})
    site.up.start()
    with socket.create_server(("127.0.0.1", 0)) as taken:
        site.save({"site.toml": f"[project]\n[log]\nport = {taken.getsockname()[1]}\n{RULES}"})
        site.wait_for_line("restart `edgewater up`")
        until(lambda: site.is_kept("too hot"), what="the rule that has been applied")
        site.up.interrupt()

        site.up.start()
        site.wait_for_problems("started with an old version", "site.toml", "log exited")
        until(lambda: site.read_status("alarms").get("alarms_watched") == 1, what="the kept rule")


@pytest.mark.extended
def test_old_retention_deletes_nothing_until_the_saved_settings_work(site: Site) -> None:
    settings = '[project]\nfiles = ["meter.py"]\n[worker]\nretention = "readings=1d"\n'
    site.save({"site.toml": settings})
    site.run_once()
    # A merged file is rewritten only if most of its rows have expired.
    old_rows = "".join(f"2020-01-01T00:00:00.{number:04}Z,77\n" for number in range(2000))
    site.save({"old.csv": f"ts,temperature\n{old_rows}", "site.toml": settings.replace('1d"', "99y")})
    site.up.start()
    run(edgewater("import", site.folder / "old.csv", "--device", "old", "--dir", site.up.directory))
    until(lambda: site.count(77), what="the old rows")
    site.up.interrupt()

    site.save({"meter-adapter": "3"})
    site.up.start()  # Retention looks at every table right after a start.
    until(lambda: site.count(3) > 20, what="many later rows")
    assert site.count(77)

    site.save({"site.toml": settings})
    until(lambda: not site.count(77), what="the old rows to expire")


@pytest.mark.extended
def test_first_start_and_missing_lake_still_fail(site: Site) -> None:
    site.save({"site.toml": '[project]\nfiles = ["meter.py"]\n', "meter-adapter": "unplugged"})
    for _ in range(2):
        assert "unplugged" in site.fail_to_start()

    site.save({"meter-adapter": "2"})
    site.run_once()
    shutil.rmtree(site.up.directory / "lake")
    site.save({"site.toml": "["})
    assert "is gone" in site.fail_to_start()


@pytest.mark.extended
def test_rows_arrive_while_the_alarms_are_still_starting(site: Site) -> None:
    os.mkfifo(site.folder / "gate")
    receiver = f"open({str(site.folder / 'gate')!r}).read()\ndef send(event): pass\n"
    site.save({"slow.py": receiver, "site.toml": PROJECT + RULES + '[to.slow]\npython = "slow.py:send"\n'})

    site.up.product.start()
    until((site.up.directory / "lake" / IDENTITY).exists, what="the lake")
    until(lambda: site.count(1), what="a row")
    assert site.read_status("up")["state"] == "starting"

    # A service that is still blocked would outlive the killed stack.
    (site.folder / "gate").write_text("")
    site.wait_for_line("Edgewater is running")
