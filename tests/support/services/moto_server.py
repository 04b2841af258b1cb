"""Run moto's in-memory S3 server on a free port.

`python -m tests.support.services.moto_server PORT_FILE` is the server process.

    with Moto(tmp_path) as store:
        store.make_bucket("bucket")
        lake.open("s3://bucket/lake", create=True)     # with store.environment() in the environment

moto's existence check and put are not atomic across threads, so this server serialises puts to make conditional puts
work. It cannot test what power loss does to an object store.
"""

import os
import subprocess
import sys
import threading
import urllib.request
from collections.abc import Callable, Iterable
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from tests.support.processes import ROOT, python_module
from tests.support.wait import DEADLINE_S, until

KEY_ID = "AKIAOFTHETESTS"
SECRET = "only-the-tests-know-this-key"  # noqa: S105 - moto takes any


def missing_moto() -> str:
    """Return why moto cannot run, or an empty string if it can."""
    try:
        import flask_cors  # noqa: F401
        import moto  # noqa: F401
        import obstore  # noqa: F401
    except ModuleNotFoundError as error:
        return f"{error.name} is missing (make install)"
    return ""


def environment(endpoint: str) -> dict[str, str]:
    """Return the environment variables that point a process to the store at `endpoint`."""
    return {
        "AWS_ENDPOINT_URL": endpoint,
        "AWS_ACCESS_KEY_ID": KEY_ID,
        "AWS_SECRET_ACCESS_KEY": SECRET,
        "AWS_REGION": "us-east-1",
    }


class Moto:
    """A moto server that writes its output to `directory`. Listings have `names_a_page` names per page."""

    def __init__(self, directory: Path, names_a_page: int = 1000) -> None:
        self.port = 0
        self._names_a_page = names_a_page
        self._port_file = directory / "moto.port"
        self._log = directory / "moto.log"
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def endpoint(self) -> str:
        """The server's URL."""
        return f"http://127.0.0.1:{self.port}"

    def environment(self) -> dict[str, str]:
        """Return the environment variables that point a process to this server."""
        return environment(self.endpoint)

    def make_bucket(self, name: str) -> None:
        """Create an empty bucket."""
        request = urllib.request.Request(f"{self.endpoint}/{name}", method="PUT")  # noqa: S310 - our own server
        urllib.request.urlopen(request, timeout=DEADLINE_S).close()  # noqa: S310 - our own server

    def list_bucket(self, bucket: str, of: str = "list-type=2") -> bytes:
        """Return the server's XML listing of a bucket's objects, or of its unfinished uploads if `of` is "uploads"."""
        with urllib.request.urlopen(f"{self.endpoint}/{bucket}?{of}", timeout=DEADLINE_S) as answer:  # noqa: S310 - our own
            return bytes(answer.read())

    def __enter__(self) -> Self:
        self._port_file.unlink(missing_ok=True)
        with self._log.open("ab") as log:
            process = subprocess.Popen(
                python_module("tests.support.services.moto_server", self._port_file),
                cwd=ROOT,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=os.environ | {"MOTO_S3_DEFAULT_MAX_KEYS": str(self._names_a_page)},
            )
        self._process = process

        def ready() -> bool:
            assert process.poll() is None, f"moto ended with {process.returncode}:\n{self._log.read_text()[-2000:]}"
            return self._port_file.exists()

        until(ready, what="moto's port")
        self.port = int(self._port_file.read_text())
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        assert self._process is not None, "started"
        self._process.kill()
        self._process.wait(DEADLINE_S)


def _one_put_at_a_time(app: Callable[..., Iterable[bytes]]) -> Callable[..., Iterable[bytes]]:
    lock = threading.Lock()

    def locking_app(environ: dict[str, Any], start_response: Callable[..., Any]) -> Iterable[bytes]:
        if environ["REQUEST_METHOD"] != "PUT":
            return app(environ, start_response)
        with lock:
            return list(app(environ, start_response))

    return locking_app


def _serve(port_file: Path) -> None:
    import logging

    from moto.moto_server.werkzeug_app import DomainDispatcherApplication, MotoRequestHandler, create_backend_app
    from werkzeug.serving import make_server

    logging.getLogger("werkzeug").setLevel(logging.ERROR)
    app = _one_put_at_a_time(DomainDispatcherApplication(create_backend_app))
    # Werkzeug closes each connection after its answer unless it speaks HTTP/1.1.
    MotoRequestHandler.protocol_version = "HTTP/1.1"
    server = make_server("127.0.0.1", 0, app, threaded=True, request_handler=MotoRequestHandler)
    written = port_file.with_suffix(".new")
    written.write_text(str(server.server_port))
    os.replace(written, port_file)
    server.serve_forever()


if __name__ == "__main__":
    _serve(Path(sys.argv[1]))
