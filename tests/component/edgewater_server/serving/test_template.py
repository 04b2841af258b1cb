"""A copy of the template behaves like a new interpreter, and no service depends on the template."""

import json
import os
import signal
import socket
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest

from edgewater.status.services import ConsoleStatus
from edgewater.system.processes.allocators import get_allocator_variables
from edgewater_server.serving.supervisor import Service, Supervisor
from edgewater_server.serving.template import keeper
from edgewater_server.serving.template.orphans import ZOMBIE_S, OrphanReaper
from edgewater_server.stack.on_demand import start_on_demand
from edgewater_server.stack_files.data_directory import find_free_ports
from stream_jobs import template_requests
from stream_jobs.template_requests import BoundCopy, CopyRequest
from tests.support.processes import ROOT
from tests.support.services.template import find_template, is_copy
from tests.support.wait import DEADLINE_S, until

HOST = "127.0.0.1"
SECRET = "correct-horse-battery"  # noqa: S105
PROBE = """
import json, os, sys, time
exec(sys.argv[1])
print("result=" + json.dumps(result))
time.sleep(3600)
"""
SMALL_TEMPLATE = """
import sys
from edgewater_server.serving.template import process, shared_modules
shared_modules.MODULES = ("library",)
sys.modules["pandas"] = None
process._main(int(sys.argv[1]))
"""
LIBRARY = "import os\nVERSION = 1\nMODE = os.environ.get('LIBRARY_MODE')\n"
ECHO = """
from edgewater_server.serving.listener import take_inherited_listener
listener = take_inherited_listener()
while True:
    with listener.accept()[0] as client:
        client.sendall(str(os.getpid()).encode())
"""


class Rig:
    """A supervisor whose services run a piece of code, and print its variable `result`."""

    def __init__(self, folder: Path) -> None:
        self.packages = folder / "packages"
        self.packages.mkdir()
        (self.packages / "probe.py").write_text(PROBE)
        (self.packages / "library.py").write_text(LIBRARY)
        self.events: list[str] = []
        self.supervisor = Supervisor(folder / "run", self.events.append)
        self.supervisor.environment |= get_allocator_variables() | {"PYTHONPATH": f"{self.packages}:{ROOT}"}
        self.supervisor.environment["PYTEST_CURRENT_TEST"] = ""  # It changes between a fixture and its test.

    def start(self, code: str = "result = 0", **options: Any) -> Service:
        name = f"probe-{len(self.supervisor.services)}"
        return self.supervisor.start(Service(name, build_command(code), is_forked=True, **options))

    def run(self, code: str = "result = 0", **options: Any) -> tuple[Any, bool]:
        """Return the result, and whether a copy has computed it."""
        service = self.start(code, **options)
        output = until(lambda: self.supervisor.tail(service.name).partition("result=")[2], what="the result")
        return json.loads(output), is_copy(service.process.pid)

    def wait_for(self, condition: Callable[[], object], what: str) -> None:
        until(lambda: (self.supervisor.check(), condition())[1], what=what)

    def wait_for_copies(self) -> None:
        self.wait_for(lambda: self.supervisor.template._is_ready, "the next template")


def build_command(code: str) -> tuple[str, ...]:
    return sys.executable, "-P", "-m", "probe", code


@pytest.fixture
def unstarted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Rig]:
    monkeypatch.setattr(template_requests, "ANSWER_TIMEOUT_S", DEADLINE_S)
    earlier_children = set(psutil.Process().children())
    rig = Rig(tmp_path)
    with rig.supervisor:
        yield rig
    for child in set(psutil.Process().children()) - earlier_children:
        child.kill()
        child.wait()


@pytest.fixture
def rig(unstarted: Rig, monkeypatch: pytest.MonkeyPatch) -> Rig:
    """The template imports only the module `library`."""
    monkeypatch.setattr(keeper, "COMMAND", (sys.executable, "-P", "-c", SMALL_TEMPLATE))
    unstarted.supervisor.start_template({})
    unstarted.wait_for_copies()
    return unstarted


def find_small_template() -> psutil.Process:
    (template,) = (child for child in psutil.Process().children() if SMALL_TEMPLATE in read_command(child))
    return template


def read_command(process: psutil.Process) -> list[str]:
    try:
        return process.cmdline()
    except psutil.NoSuchProcess:
        return []


def has_in_memory(pid: int, text: str) -> bool:
    with open(f"/proc/{pid}/mem", "rb", buffering=0) as memory:
        for line in Path(f"/proc/{pid}/maps").read_text().splitlines():
            addresses, permissions, *_ = line.split()
            start, end = (int(address, 16) for address in addresses.split("-"))
            is_data = permissions.startswith("rw") and end - start < 1 << 28  # Larger areas are only reserved.
            if is_data and text.encode() in os.pread(memory.fileno(), end - start, start):
                return True
    return False


def test_real_template_has_one_thread_and_no_secret_and_its_copies_draw_their_own_ids(
    unstarted: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", SECRET)
    monkeypatch.setenv("TZ", "Asia/Tokyo")
    unstarted.supervisor.start_template({})
    code = (
        "import random, uuid, numpy, duckdb; assert 'faust' in sys.modules and 'pandas' in sys.modules\n"
        "ids = [random.random(), uuid.uuid4().hex, numpy.random.random(), duckdb.sql('SELECT random()').fetchall()]\n"
        "zone = duckdb.sql(\"SELECT current_setting('TimeZone')\").fetchall()[0][0]\n"
        "result = ids, time.strftime('%z'), zone, os.environ['AWS_SECRET_ACCESS_KEY']"
    )

    runs = [unstarted.run(code, environment={"EDGEWATER_MQTT__KEY": SECRET}) for _ in range(2)]

    assert [(rest, is_forked) for (_, *rest), is_forked in runs] == [(["+0900", "Asia/Tokyo", SECRET], True)] * 2
    first_ids, second_ids = (result[0] for result, _ in runs)
    assert all(first != second for first, second in zip(first_ids, second_ids, strict=True))
    template = psutil.Process(find_template(os.getpid()))
    assert (template.num_threads(), template.open_files()) == (1, [])
    assert has_in_memory(unstarted.supervisor.services["probe-0"].process.pid, SECRET)
    assert not has_in_memory(template.pid, SECRET)


def test_copy_sees_and_shows_the_same_as_a_new_interpreter(rig: Rig) -> None:
    code = (
        "import gc, signal; result = [__name__, sys.argv, sys.orig_argv, sys.path, os.getcwd(), gc.isenabled(), "
        "sys.stdin.read(), os.getsid(0) == os.getpid(), os.getppid(), sorted(os.listdir('/proc/self/fd')), "
        "[*signal.pthread_sigmask(signal.SIG_BLOCK, [])], str(signal.getsignal(signal.SIGTERM)), "
        "__import__('zlib').crc32(repr(sorted(os.environ.items())).encode())]"
    )
    environment = {"EDGEWATER_WORKER__NAME": "größe"}
    copied, is_forked = rig.run(code, environment=environment)
    service = rig.supervisor.services["probe-0"]
    copy = psutil.Process(service.process.pid)
    shown = copy.cmdline(), copy.environ()

    service.is_forked = False
    rig.supervisor.restart(service.name)
    fresh = until(lambda: rig.supervisor.tail(service.name).partition("result=")[2], what="the result")

    assert is_forked
    assert copied == json.loads(fresh)
    interpreter = psutil.Process(service.process.pid)
    assert shown == (interpreter.cmdline(), interpreter.environ())


@pytest.mark.parametrize(
    ("code", "status"),
    [
        ("sys.exit(3)", 3),
        ("1 / 0", 1),
        ("from edgewater.system.crash_points import crash_point; crash_point('here')", -signal.SIGKILL),
    ],
)
def test_copy_exits_with_its_status_and_at_its_own_crash_point(rig: Rig, code: str, status: int) -> None:
    service = rig.start(code, environment={"EDGEWATER_CRASH_POINT": "here"})

    assert isinstance(service.process, template_requests.Copy)
    assert service.process.wait(DEADLINE_S) == status


def test_service_with_another_variable_for_a_library_gets_a_new_interpreter(rig: Rig) -> None:
    code = "import library; result = library.MODE"

    assert rig.run(code, environment={"LIBRARY_MODE": "fast"}) == ("fast", False)
    assert rig.run(code) == (None, True)


def test_users_module_is_not_hidden_by_one_that_the_template_has_imported(rig: Rig, tmp_path: Path) -> None:
    (tmp_path / "library").mkdir()  # A folder of data hides nothing.
    code = f"sys.path.insert(0, {str(tmp_path)!r}); import library; result = library.VERSION"
    assert rig.run(code, user_folders=[str(tmp_path)]) == (1, True)

    (tmp_path / "library.py").write_text("VERSION = 'mine'")
    assert rig.run(code, user_folders=[str(tmp_path)]) == ("mine", False)


@pytest.mark.parametrize("changed", ["library.py", "other-1.0.dist-info"])
def test_template_is_replaced_once_the_installation_has_changed(rig: Rig, changed: str) -> None:
    code = "import library; result = library.VERSION"
    assert rig.run(code) == (1, True)
    template = find_small_template()

    (rig.packages / changed).write_text("VERSION = 22")
    version = 22 if changed == "library.py" else 1
    assert rig.run(code) == (version, False)

    rig.wait_for(lambda: not template.is_running(), "the end of the old template")
    rig.wait_for_copies()
    assert (rig.run(code), rig.events) == ((version, True), [])


def test_suspended_template_is_replaced_and_the_service_starts_without_it(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    earlier = rig.start()
    find_small_template().suspend()

    with monkeypatch.context() as patch:
        patch.setattr(template_requests, "ANSWER_TIMEOUT_S", 0.1)
        assert rig.run() == (0, False)

    rig.wait_for_copies()
    assert (rig.run(), earlier.process.poll()) == ((0, True), None)
    assert [event.partition(";")[0] for event in rig.events] == ["the template process did not answer"]


def test_copy_does_not_run_a_command_whose_requester_has_given_up(
    rig: Rig, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    template = find_small_template()
    template.suspend()
    request = CopyRequest(build_command(f"open({str(tmp_path / 'ran')!r}, 'w')"), rig.supervisor.template.environment)
    with monkeypatch.context() as patch:
        patch.setattr(template_requests, "ANSWER_TIMEOUT_S", 0.1)
        with pytest.raises(TimeoutError):
            BoundCopy.start(rig.supervisor.template.channel.fileno(), request)
    earlier_children = set(psutil.Process().children())

    template.resume()
    (copy,) = until(lambda: set(psutil.Process().children()) - earlier_children, what="the late copy")

    assert (copy.wait(DEADLINE_S), (tmp_path / "ran").exists()) == (0, False)


@pytest.mark.parametrize(
    ("library", "reason"),
    [
        ("raise ImportError('no such symbol')", "ImportError: no such symbol"),
        ("import _thread, time; _thread.start_new_thread(time.sleep, (3600,))", "it has 2 threads"),
    ],
)
def test_services_start_without_a_template_that_fails(
    unstarted: Rig, monkeypatch: pytest.MonkeyPatch, library: str, reason: str
) -> None:
    monkeypatch.setattr(keeper, "COMMAND", (sys.executable, "-P", "-c", SMALL_TEMPLATE))
    (unstarted.packages / "library.py").write_text(library)
    unstarted.supervisor.start_template({})

    assert unstarted.run() == (0, False)

    (unstarted.packages / "library.py").write_text(LIBRARY)
    unstarted.wait_for_copies()
    assert unstarted.run() == (0, True)
    (event,) = unstarted.events
    assert f"the template process exited with status 1: {reason}" in event


def test_bound_copy_is_killed_while_suspended_and_is_reaped_after_its_status_was_read(rig: Rig) -> None:
    template = rig.supervisor.template
    request = CopyRequest(build_command("os.kill(os.getpid(), int(input()))"), template.environment)
    copy = BoundCopy.start(template.channel.fileno(), request)
    with copy.stdin:
        copy.stdin.write(b"%d\n" % signal.SIGSTOP)
    process = psutil.Process(copy.pid)
    until(lambda: process.status() == psutil.STATUS_STOPPED, what="the suspension")

    copy.kill()
    until(lambda: process.status() == psutil.STATUS_ZOMBIE, what="the kill")
    orphans = OrphanReaper()
    orphans.poll(0)
    orphans.poll(ZOMBIE_S / 2)
    assert copy.wait(DEADLINE_S) == -signal.SIGKILL

    orphans.poll(ZOMBIE_S)
    assert not process.is_running()


@pytest.mark.parametrize("is_checked", [True, False])
def test_waiting_service_becomes_a_copy_which_the_supervisor_follows_and_stops(rig: Rig, is_checked: bool) -> None:
    port = find_free_ports(HOST, 1)
    service = Service("echo", build_command(ECHO), needed=False, is_forked=True, requests_copies=True)
    start_on_demand(rig.supervisor, service, HOST, port, ConsoleStatus(port=port))

    with socket.create_connection((HOST, port), DEADLINE_S) as client:
        pid = int(client.recv(100))
    assert is_copy(pid)
    if is_checked:
        rig.wait_for(lambda: service.process.pid == pid, "the supervisor to follow")
        assert rig.supervisor.is_ready("echo")

    rig.supervisor.stop("echo")
    assert (psutil.pid_exists(pid), service.restarts, rig.events) == (False, 0, [])
