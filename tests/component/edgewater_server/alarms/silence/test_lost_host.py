"""Test the alarms of a cluster that loses a host."""

import msgspec

from edgewater_server.alarms.service import AlarmService
from edgewater_server.alarms.silence import ingest_status
from edgewater_server.operations.check.alarms import check_alarms
from lake.commits import open_commits
from stream_jobs.cluster.hosts import HOSTS_FILE, Host
from stream_jobs.presence.tracker import PresenceRecord
from tests.support.fakes.cluster_hosts import start_hosts
from tests.support.fakes.status_topic import FakeCluster

RULES = """
[[alarms]]
name = "silent"
silent = "10s"
to = []
[[alarms]]
name = "problems"
problems = true
for = "2s"
to = []
"""
RECEIVERS = """
[to.file]
file = "alarms.jsonl"
[to.lamp]
mqtt = "lamp"
server = "mqtt://localhost:1883"
[to.hook]
http = ["https://example.com/", "http://127.0.0.1:8123/hook"]
[to.far]
http = "https://example.com/localhost"
"""


def test_lost_host_is_one_alarm_and_only_its_devices_that_do_not_move_fall_silent(tmp_path, monkeypatch):
    cluster = FakeCluster(tmp_path)
    first, b, c = start_hosts(cluster)
    monkeypatch.setattr(ingest_status, "observe_stack", lambda _: c.observe())
    (tmp_path / "rules.toml").write_text(RULES)
    sources = {"sensor": b.services["mapping"], "agent": first.services["bridge"]}
    raised = set()

    def run(seconds):
        for _ in range(seconds // 2):
            for source in (host.services[name] for host in (first, b, c) for name in ("bridge", "mapping")):
                names = [name for name, hearing in sources.items() if hearing is source]
                if source.runs:
                    source.list_devices([PresenceRecord(name, round(cluster.now_s * 1e6), 1, 2000) for name in names])
            cluster.run(2)
            service.run_once()
            raised.update((alarm["rule"], alarm["device"]) for alarm in service.get_status_fields()["open_alarms"])

    with open_commits(tmp_path / "lake", create=True) as lake:
        service = AlarmService(tmp_path / "rules.toml", tmp_path, lake, clock=c.reader.clock)
        run(6)
        b.kill()
        del sources["agent"]
        first.lose_link("b")
        c.lose_link("b")
        run(14)
        first.take_over_all()
        run(40)
        assert raised == {("problems", "")}

        sources["agent"] = first.services["bridge"]
        run(10)
        service.close()
    assert raised == {("problems", ""), ("silent", "sensor")}


def test_check_warns_of_receivers_that_depend_on_the_host_only_in_a_cluster(tmp_path):
    file = tmp_path / "rules.toml"
    file.write_text(RECEIVERS)
    findings = check_alarms(file, tmp_path, None, ())
    assert (findings.errors, findings.warnings) == ([], [])

    (tmp_path / HOSTS_FILE).parent.mkdir()
    (tmp_path / HOSTS_FILE).write_bytes(msgspec.json.encode([Host("first", "a:1"), Host("b", "b:1")]))
    warnings = check_alarms(file, tmp_path, None, ()).warnings
    assert [text.partition(": receiver ")[2].partition(",")[0] for text in warnings] == [
        "file has a file",
        "lamp has a loopback address",
        "hook has a loopback address",
    ]
