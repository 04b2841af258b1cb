"""Add the folder of a release: samples written by its own code, and the names that it documents.

    .venv/bin/python -m tests.compatibility.releases.add_release COMMIT

It takes about ten minutes and needs a C compiler. The release runs with its clock set to January 2025. The samples
are therefore old from the start, and a test that only passes on fresh data fails at once instead of years later.
"""

import argparse
import io
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
import time
from datetime import UTC, datetime
from pathlib import Path

from tests.support.compilers import build_c_library
from tests.support.services.released import released_environment
from tests.support.services.released_wheels import RELEASES_FOLDER, missing_history, unpacked_release

FIRST_DAY = datetime(2025, 1, 15, 12, tzinfo=UTC)
SECOND_DAY = datetime(2025, 1, 16, 12, tzinfo=UTC)
DAY_AFTER_JUMP = datetime(2025, 3, 1, 12, tzinfo=UTC)


def run_script(commit: str, script: str, *arguments: str, cwd: Path, environment: dict[str, str]) -> None:
    """Run a script of this folder with the release's code."""
    print(f"running {' '.join((script, *arguments))}", flush=True)
    cwd.mkdir(exist_ok=True)
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("EDGEWATER_")}
    inherited["EDGEWATER_IGNORED_DISKS"] = str(cwd.absolute())  # A sample must not contain the reserve file.
    release = released_environment(unpacked_release(commit))
    command = [sys.executable, "-P", RELEASES_FOLDER / script, *arguments]
    subprocess.run(command, cwd=cwd, env=inherited | release | environment, check=True)


def build_shifted_clock(now: datetime, folder: Path) -> dict[str, str]:
    """Compile the clock library into `folder`, and return the variables that set a process's clock to `now`."""
    library = build_c_library(RELEASES_FOLDER / "shifted_clock.c", folder)
    return {"LD_PRELOAD": str(library), "CLOCK_SHIFT_S": str(round(now.timestamp() - time.time()))}


def write_samples(commit: str, work: Path) -> Path:
    """Let the release write its samples below `work`, and return the folder that holds them."""
    samples = work / "samples"
    samples.mkdir()
    for day, cwd, *script in (
        (FIRST_DAY, work, "write_basic_samples.py"),
        (FIRST_DAY, samples / "plant", "write_plant_sample.py", "1"),
        (SECOND_DAY, samples / "plant", "write_plant_sample.py", "2"),
        (FIRST_DAY, samples / "alarms", "write_alarm_sample.py"),
        (FIRST_DAY, samples / "derived", "write_derived_sample.py"),
        (FIRST_DAY, samples / "imports", "write_import_sample.py"),
        (FIRST_DAY, samples / "summaries", "write_summary_sample.py"),
        (FIRST_DAY, samples / "deployments", "write_deployment_sample.py"),
        (FIRST_DAY, samples / "rollouts", "write_rollout_sample.py"),
        (FIRST_DAY, samples / "gateway", "write_gateway_sample.py"),
        (FIRST_DAY, samples / "status", "write_status_sample.py"),
        (FIRST_DAY, samples / "customers", "write_customers_sample.py"),
        (FIRST_DAY, samples / "meters", "write_meters_sample.py"),
        (FIRST_DAY, samples / "unattended", "write_unattended_sample.py"),
        (FIRST_DAY, samples / "controls", "write_controls_sample.py"),
        (FIRST_DAY, samples / "hosts", "write_hosts_sample.py"),
        (FIRST_DAY, samples / "refusals", "write_refusals_sample.py"),
        (FIRST_DAY, samples / "recent", "write_recent_sample.py"),
        (FIRST_DAY, samples / "mutes", "write_mutes_sample.py"),
        (FIRST_DAY, samples / "minutes", "write_minutes_sample.py"),
        (FIRST_DAY, samples / "project", "write_project_sample.py", "1"),
        (DAY_AFTER_JUMP, samples / "project", "write_project_sample.py", "2"),
    ):
        environment = build_shifted_clock(day, work) | {"LOGNAME": "anna"}
        run_script(commit, *script, cwd=cwd, environment=environment)
    return samples


def pack(folder: Path, target: Path, work: Path) -> None:
    """Write `folder` as an archive that names neither a user nor a path of this machine.

    Delta logs, import records and the CA's database mention their location. It is replaced by a neutral path of the
    same length, which keeps binary files valid.
    """
    location = os.fsencode(work)
    neutral = b"/srv/sample".ljust(len(location), b"_")
    local_paths = [os.fsencode(path) for path in (RELEASES_FOLDER.parents[2], sys.prefix, f"{Path.home()}/")]
    with tarfile.open(target, "w:xz") as archive:
        for path in (folder, *sorted(folder.rglob("*"))):
            member = archive.gettarinfo(path, str(path.relative_to(folder.parent)))
            member.uid, member.gid, member.uname, member.gname = 0, 0, "", ""
            member.mtime = int(SECOND_DAY.timestamp())
            content = path.read_bytes().replace(location, neutral) if member.isfile() else b""
            if member.issym() or any(local in content for local in local_paths):
                raise SystemExit(f"{member.name} refers to a path of this machine; leave it out of the sample")
            archive.addfile(member, io.BytesIO(content))


def main() -> None:
    """Write the release's folder. Nothing is written there unless every script succeeded."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("commit", help="the abbreviated commit of the release, which names its folder")
    commit = parser.parse_args().commit
    target = RELEASES_FOLDER / commit
    if (target / "expected.json").exists():
        parser.error(f"{target} has samples already; they stay as the release wrote them")
    if problem := missing_history(commits=(commit,)):
        parser.error(problem)
    with tempfile.TemporaryDirectory(prefix="edgewater-") as name:
        work = Path(name).resolve()
        result = work / "result"
        result.mkdir()
        run_script(commit, "write_documented_names.py", commit, cwd=result, environment={})
        run_script(commit, "write_preset_rows.py", cwd=result, environment={})
        samples = write_samples(commit, work)
        (samples / "expected.json").rename(result / "expected.json")
        for folder in samples.iterdir():
            pack(folder, result / f"{folder.name}.tar.xz", work)
        shutil.copytree(result, target, dirs_exist_ok=True)
    for path in sorted(target.iterdir()):
        print(f"{path.stat().st_size:8} {path.name}")


if __name__ == "__main__":
    main()
