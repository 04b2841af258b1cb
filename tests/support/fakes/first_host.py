"""The CA of a cluster's first host, served in a thread, with a lake in a folder and no other service."""

import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from edgewater_server.fleet.ca.given_hosts import record_given_host
from edgewater_server.fleet.ca.https_server import CaServer
from edgewater_server.fleet.ca.server_certificate import CaServerCertificate
from edgewater_server.fleet.ca.settings import CaSettings
from edgewater_server.fleet.ca.stack_ca import open_stack_ca
from edgewater_server.stack.hosts.joining import join_cluster
from lake.commits import open_commits


class FirstHost:
    def __init__(self, root: Path) -> None:
        self.root = root
        self.directory = root / "first"
        self.directory.mkdir()
        with open_commits(self.directory / "lake", create=True) as lake:
            self.lake = (lake.lake_id, lake.storage.location(""))

        self.authority = open_stack_ca(self.directory)
        record_given_host(self.authority.store, "first.example")
        certificate = CaServerCertificate(self.authority, lambda: ["127.0.0.1"])
        self.server = CaServer(self.authority, certificate, CaSettings(port=0))
        self.url = f"https://127.0.0.1:{self.server.port}"
        self.authority.store.set_settings(own_device="", url=self.url, mqtt="first.example:8883")

    def create_line(self, name: str, *addresses: str) -> str:
        return self.authority.create_token(name, addresses, self.url, 3600, int(time.time())).text()

    def join(self, name: str, address: str = "") -> Path:
        """Let a host join, and return its data folder."""
        line = self.create_line(f"host:{name}", address or f"{name}.example")
        join_cluster(self.root / name, line, broker_port=8883, lake=self.lake)
        return self.root / name

    def stop(self) -> None:
        self.server.shutdown()
        self.server.server_close()


@contextmanager
def serve_first_host(root: Path) -> Iterator[FirstHost]:
    first = FirstHost(root)
    thread = threading.Thread(target=first.server.serve_forever, kwargs={"poll_interval": 0.01})
    thread.start()
    with closing(first.authority):
        try:
            yield first
        finally:
            first.stop()
            thread.join()
