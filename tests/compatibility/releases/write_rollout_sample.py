"""Write the sample `rollouts`: a deployment with two active rollouts, each of which waits for its own device.

`add_release.py` runs this with the release's code. Revision 1 is the code of `write_deployment_sample.py`. While the
devices were off, revision 2 set limit=71 for pump-1, and revision 3 set limit=72 for pump-2.
"""

from tests.compatibility.releases.release_commands import edgewater, running, until
from tests.compatibility.releases.write_deployment_sample import (
    create_server,
    remove_machine_files,
    running_controller,
    running_devices,
    running_service,
)


def start_rollout(device: str, limit: int) -> None:
    with running(
        "config", "set", "boiler", f"limit={limit}", "--to", device, "--trial", "2s", "--dir", "data", ready=""
    ):
        until(lambda: device in edgewater("deployments", "history", "boiler", "--dir", "data"), "the rollout starts")


def main() -> None:
    create_server()
    with running_service("mqtt") as broker, running_controller(broker["port"]):
        with running_devices(broker["port"]):
            until(lambda: "2 devices" in edgewater("deployments", "list", "--dir", "data"), "the devices report")
            edgewater("deploy", "boiler.py", "--to", "all", "--now", "--dir", "data")
        start_rollout("pump-1", 71)
        start_rollout("pump-2", 72)
    remove_machine_files()


if __name__ == "__main__":
    main()
