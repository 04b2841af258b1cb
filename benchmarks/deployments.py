"""Measure what deployments cost: a release to many devices, a changed source file, and an agent that has opted in.

    python benchmarks/deployments.py [--devices 1000] [--idle-s 120] [--only fleet|agent]
    python benchmarks/deployments.py --only large [--large-devices 100000]
    python benchmarks/deployments.py --quick

The real controller and commands run behind Mosquitto, with TLS and the generated topic rules. The release has 1 MB of
random bytes, half in a wheel and half in an included file.

fleet: simulated devices (support/deployment_devices.py) get the release with `edgewater deploy --now`, and then a
changed source file. The time runs from the start of the command until the controller knows that all devices run it.

agent: three real agents run the same function at the same time, and are compared while nothing changes. One has not
opted in, one has but runs a hand-copied file, and one has downloaded the release and then the changed source file.

large: a staged rollout of a source file to a tenth of `--large-devices`, and then to all, without a network and on a
simulated clock (support/large_fleet.py). It takes about half an hour, and so runs only when it is named.

The exit status is 1 unless every device ends with the last revision and every file has its digest.
"""

import argparse
import os
import random
import sys
import tempfile
import time
import zipfile
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.support.chain import raise_file_limit
from benchmarks.support.deployment_devices import SimulatedDevice, run_devices
from benchmarks.support.large_fleet import simulate_rollout
from benchmarks.support.measure import Meter, descendants, group_usage, row, usage
from benchmarks.support.simulated_devices import device_name
from edgewater.protocol.deployments import RUNNING, desired_topic
from edgewater.tls.identity_files import AUTHORITIES, CERTIFICATE, KEY
from edgewater_server.fleet.ca.authority import CertificateAuthority
from edgewater_server.fleet.ca.x509 import derive_public_key, generate_key
from tests.support.data.wheels import build_wheel
from tests.support.services.fleet import Fleet, fleet_on_mosquitto
from tests.support.wait import until

RELEASE_BYTES = 1_000_000
TIMEOUT_S = 600
SOURCE = """\
# /// script
# dependencies = ["calibration"]
# [tool.edgewater]
# include = ["model.bin"]
# ///
from edgewater import every


@every(1)
def read():
    return {{"temperature": {value}}}
"""


def write_release(fleet: Fleet) -> None:
    """Write the wheel and the included file."""
    generator = random.Random(0)
    with zipfile.ZipFile(build_wheel(fleet.workspace / "wheels", "calibration", "1.0"), "a") as wheel:
        wheel.writestr(zipfile.ZipInfo("calibration.bin"), generator.randbytes(RELEASE_BYTES // 2))
    (fleet.workspace / "model.bin").write_bytes(generator.randbytes(RELEASE_BYTES // 2))


def deploy(fleet: Fleet, name: str, value: int, to: str) -> None:
    fleet.write(f"{name}.py", SOURCE.format(value=value))
    fleet.run("deploy", f"{name}.py", "--to", to, "--now", "--find-links", "wheels", timeout_s=TIMEOUT_S)


def register_devices(fleet: Fleet, count: int) -> list[Path]:
    """Put the devices into the registry at site north, and return their identity folders."""
    folders = [fleet.directory / "simulated" / device_name(number) for number in range(count)]
    fleet.write("devices.csv", "device,site\n" + "".join(f"{folder.name},north\n" for folder in folders))
    fleet.run("devices", "import", "devices.csv", "--new", "--dir", fleet.data_dir)
    with closing(CertificateAuthority(fleet.ca_dir)) as authority, authority.store.transaction():
        for folder in folders:
            key = generate_key()
            grant = authority.issue(folder.name, [], derive_public_key(key), int(time.time()))
            folder.mkdir(parents=True)
            for name, content in ((KEY, key), (CERTIFICATE, grant.certificate), (AUTHORITIES, grant.authorities)):
                (folder / name).write_text(content, "ascii")
    return folders


def restore_default_timeout(fleet: Fleet) -> None:
    """Restart the controller without the tests' short timeout, with which it would ask for reports far more often."""
    controller = fleet.services["controller"]
    controller.terminate()
    position = controller.command.index("--offline-after-s")
    del controller.command[position : position + 2]
    controller.start().ready()


def find_mosquitto() -> int:
    return next(pid for pid in descendants(os.getpid()) if Path(f"/proc/{pid}/comm").read_text() == "mosquitto\n")


def measure_fleet(fleet: Fleet, count: int) -> None:
    controller = fleet.services["controller"]
    client = fleet.controller
    pids = {"controller": controller.pid, "broker": find_mosquitto()}
    print(f"PSS without devices: {', '.join(f'{name} {usage(pid).pss_mb:.0f} MB' for name, pid in pids.items())}\n")
    pids["simulator"] = os.getpid()
    with run_devices(register_devices(fleet, count), fleet.mqtt_port) as devices:
        until(
            lambda: sum(target.online for target in client.list_targets("boiler", "site=north")) == count,
            TIMEOUT_S,
            "the reports of all devices",
        )
        columns = [f"{name}: CPU s, peak MB" for name in pids]
        print(row(f"to {count:,} devices", "seconds", "kB down / up a device", *columns, "timeouts", "load"))
        print(row(*["---"] * 8))
        for revision, label in enumerate(("a release of 1 MB", "a changed source file"), 1):
            meter = Meter(pids, usage)
            before = count_bytes(devices)
            started_s = time.monotonic()
            timeouts = sum(device.timeouts for device in devices)
            deploy(fleet, "boiler", revision, "site=north")
            until(lambda: client.get_deployment("boiler").states.get("running") == count, TIMEOUT_S)
            elapsed_s = time.monotonic() - started_s
            costs = meter.stop().values()
            check_devices(devices, revision)
            kilobytes = [(new - old) / count / 1000 for old, new in zip(before, count_bytes(devices), strict=True)]
            cells = ["{:,.1f} / {:,.1f}".format(*kilobytes), *(f"{c.cpu_s:.1f}, {c.peak_mb:.0f}" for c in costs)]
            timeouts = sum(device.timeouts for device in devices) - timeouts
            print(row(label, elapsed_s, *cells, timeouts, os.getloadavg()[0]), flush=True)
    print()


def count_bytes(devices: list[SimulatedDevice]) -> tuple[int, int]:
    return sum(device.received_bytes for device in devices), sum(device.sent_bytes for device in devices)


def check_devices(devices: list[SimulatedDevice], revision: int) -> None:
    for device in devices:
        report = device.deployment
        if device.problem or report is None or (report.revision, report.state) != (revision, RUNNING):
            raise SystemExit(f"{device.name} does not run revision {revision}: {device.problem or report}")


def read_cpu_s(pid: int) -> float:
    """Return the CPU time of a process's present threads. The scheduler's figure is finer than that of `usage`."""
    return sum(int(path.read_text().split()[0]) for path in Path(f"/proc/{pid}/task").glob("*/schedstat")) / 1e9


def measure_agents(fleet: Fleet, idle_s: float) -> None:
    copied = fleet.write("copied.py", SOURCE.format(value=2).partition("# ///\n")[2])
    agents = {
        "has not opted in": fleet.add_device("plain", copied, accepts=False),
        "has opted in": fleet.add_device("opted-in", copied),
        "runs a deployment": fleet.add_device("deployed"),
    }
    with fleet.observe_broker() as observer:
        for value, label in enumerate(("a release of 1 MB", "a changed source file"), 1):
            observer.received.clear()
            deploy(fleet, "heater", value, "deployed")
            size = sum(len(payload) for topic, payload in observer.received if topic == desired_topic("deployed"))
            print(f"{label}: a real agent receives {size / 1000:,.1f} kB")
    fleet.wait_for_latest("temperature", dict.fromkeys(fleet.devices, 2))
    before_s = [read_cpu_s(agent.pid) for agent in agents.values()]
    time.sleep(idle_s)
    print("\n" + row("an agent that", "PSS MB", "with its functions", "CPU, % of a core", "load"))
    print(row(*["---"] * 5))
    for (label, agent), cpu_s in zip(agents.items(), before_s, strict=True):
        share = 100 * (read_cpu_s(agent.pid) - cpu_s) / idle_s
        print(row(label, usage(agent.pid).pss_mb, group_usage(agent.pid).pss_mb, share, os.getloadavg()[0]))
    print()


def measure_large_fleets(count: int) -> None:
    kinds = ("messages", "rollout", "status")
    print(row("devices", "seconds", "messages", f"CPU s: {', '.join(kinds)}", "longest wait, s", "added peak MB"))
    print(row(*["---"] * 6))
    for size in (count // 10, count):
        with tempfile.TemporaryDirectory() as name, ProcessPoolExecutor(1) as pool:
            cost = pool.submit(simulate_rollout, Path(name), size).result()
        cpu = ", ".join(f"{cost.cpu_s[kind]:.0f}" for kind in kinds)
        print(row(size, round(cost.seconds), cost.messages, cpu, cost.delay_s, round(cost.memory_mb)), flush=True)
    print()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--devices", type=int, default=1000)
    parser.add_argument("--idle-s", type=float, default=120.0)
    parser.add_argument("--only", choices=("fleet", "agent", "large"))
    parser.add_argument("--large-devices", type=int, default=100_000)
    parser.add_argument("--quick", action="store_true", help="10 devices and 1 idle second, to see that it works")
    arguments = parser.parse_args()
    if arguments.quick:
        arguments.devices = 10
        arguments.large_devices = 50
        arguments.idle_s = 1.0
    raise_file_limit()
    if arguments.only != "large":
        with tempfile.TemporaryDirectory() as name, fleet_on_mosquitto(Path(name)) as fleet:
            restore_default_timeout(fleet)
            write_release(fleet)
            if arguments.only != "agent":
                measure_fleet(fleet, arguments.devices)
            if arguments.only != "fleet":
                measure_agents(fleet, arguments.idle_s)
    if arguments.only == "large" or arguments.quick:
        measure_large_fleets(arguments.large_devices)
    print("every device runs the last revision")
    return 0


if __name__ == "__main__":
    sys.exit(main())
