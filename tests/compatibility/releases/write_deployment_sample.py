"""Write the sample `deployments`: a controller and two devices that were stopped in the middle of a rollout.

`add_release.py` runs this with the release's code. The deployment `boiler` has these revisions:

    1  the code "old", to all       3  the secret `key`, for pump-1
    2  limit=85, for all            4  the code "new", which one device has on trial

The function writes its code and configuration to a file, so that nothing else has to run.
"""

import contextlib
import json
import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import lake
from tests.compatibility.releases.release_commands import edgewater, keep_only, running, until

DEVICES = ("pump-1", "pump-2")
FUNCTION = """\
# /// script
# [tool.edgewater]
# config = { limit = 90 }
# ///
import json
import os
from pathlib import Path

from edgewater import config, every


@every(0.5)
def boiler():
    file = Path(os.environ["SAMPLE_OUTPUT"])
    file.with_suffix(".tmp").write_text(json.dumps(["old", config["limit"], config.get("key")]))
    file.with_suffix(".tmp").replace(file)
    return {"limit": config["limit"]}
"""


@contextlib.contextmanager
def running_service(name: str, *options: str) -> Iterator[dict[str, Any]]:
    """Run the broker or the controller in the current folder, and yield its status."""
    status = Path(f"data/run/{name}.json")
    common = ("--identity", f"data/identities/{name}", "--port", "0", "--run-dir", "data/run")
    with running(name, "run", *common, *options, ready=""):
        until(lambda: status.exists() and {"port", "url"} & json.loads(status.read_bytes()).keys(), f"{name} listens")
        yield json.loads(status.read_bytes())


def running_controller(broker_port: int) -> contextlib.AbstractContextManager[object]:
    options = ("--dir", "data/controller", "--lake", "data/lake", "--mqtt", f"mqtts://127.0.0.1:{broker_port}")
    return running_service("controller", *options)


@contextlib.contextmanager
def running_devices(broker_port: int) -> Iterator[None]:
    with contextlib.ExitStack() as stack:
        for device in DEVICES:
            command = (
                "agent", "run", "--accept-deployments", "--device", device, "--dir", device, "--drain-timeout-s", "0",
                "--identity", f"data/identities/{device}", "--mqtt", f"mqtts://127.0.0.1:{broker_port}",
            )  # fmt: skip
            stack.enter_context(running(*command, ready="", SAMPLE_OUTPUT=os.path.abspath(f"{device}.json")))
        yield


def read_outputs() -> list[list[object]]:
    """Return the code, limit and secret with which the function last ran on each device."""
    return [json.loads(file.read_bytes()) for file in sorted(Path().glob("pump-*.json"))]


def create_server() -> None:
    """Create the lake, the CA, the identities and the function's file."""
    lake.open("data/lake", create=True).close()
    edgewater("ca", "init", "--dir", "data/ca")
    for name in ("service:mqtt", "service:controller", "user:local", *DEVICES):
        host = ("--host", "127.0.0.1") if name.startswith("service:") else ()
        edgewater("ca", "issue", name, "--dir", "data/ca", "--out", f"data/identities/{name.split(':')[-1]}", *host)
    Path("boiler.py").write_text(FUNCTION)


def remove_machine_files() -> None:
    keep_only(*DEVICES, "ca", "identities", "controller", "lake")
    for folder in list(Path().rglob("__pycache__")):
        shutil.rmtree(folder)


def main() -> None:
    create_server()
    with running_service("mqtt") as broker, running_devices(broker["port"]), running_controller(broker["port"]):
        until(lambda: "2 devices" in edgewater("deployments", "list", "--dir", "data"), "the devices report")
        edgewater("deploy", "boiler.py", "--to", "all", "--now", "--dir", "data")
        edgewater("config", "set", "boiler", "limit=85", "--to", "all", "--now", "--dir", "data")
        edgewater("secrets", "set", "boiler", "key", "--to", "pump-1", "--now", "--dir", "data", input="sample\n")
        until(lambda: read_outputs() == [["old", 85, "sample"], ["old", 85, None]], "revision 3 runs")
        Path("boiler.py").write_text(FUNCTION.replace('"old"', '"new"'))
        with running("deploy", "boiler.py", "--trial", "8s", "--dir", "data", ready=""):
            until(lambda: any(code == "new" for code, *_ in read_outputs()), "a device tries revision 4")
    assert sorted(code for code, *_ in read_outputs()) == ["new", "old"], read_outputs()
    remove_machine_files()


if __name__ == "__main__":
    main()
