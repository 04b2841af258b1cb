"""Test the Kafka nodes' configuration and the handling of jars, without running Java."""

import hashlib
import json
import os
import random
import re
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from edgewater.errors import SettingsError, StopError
from edgewater_server.brokers.kafka import class_data_archive, jars, nodes
from edgewater_server.brokers.kafka.nodes import KafkaCluster, KafkaSettings
from edgewater_server.brokers.kafka.server_properties import KafkaNode, node_properties, tls_properties
from tests.support.data.certificates import Authority
from tests.support.faults.failing_files import watch_files
from tests.support.faults.power_disk import PowerDisk
from tests.support.wait import until


@pytest.fixture
def pretended_java(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the cluster believe that Java and the jars are installed."""
    monkeypatch.setattr(nodes, "java_command", lambda: "/usr/bin/java")
    monkeypatch.setattr(nodes, "class_path", lambda: "jars/*")


def make_nodes(count: int) -> tuple[KafkaNode, ...]:
    """Return nodes with arbitrary ports."""
    return tuple(KafkaNode(number=i + 1, port=9000 + i, controller_port=9100 + i) for i in range(count))


def test_pom_and_code_pin_the_same_kafka_version() -> None:
    pom = Path(jars.__file__).with_name("pom.xml").read_text("utf-8")
    versions = dict(re.findall(r"<artifactId>([^<]+)</artifactId>\s*<version>([^<]+)</version>", pom))
    assert versions["kafka_2.13"] == jars.KAFKA_VERSION


def test_three_nodes_use_three_replicas_two_in_sync_and_no_unclean_election() -> None:
    found = node_properties(make_nodes(3)[1], make_nodes(3), "127.0.0.1", Path("data"))
    assert found["default.replication.factor"] == "3"
    assert found["min.insync.replicas"] == "2"
    assert found["unclean.leader.election.enable"] == "false"
    assert found["controller.quorum.voters"].count("@127.0.0.1:91") == 3
    assert found["advertised.listeners"] == "PLAINTEXT://127.0.0.1:9001"


def test_single_node_uses_one_replica_and_does_not_auto_create_topics() -> None:
    found = node_properties(make_nodes(1)[0], make_nodes(1), "127.0.0.1", Path("data"))
    assert {value for name, value in found.items() if name.endswith("replication.factor")} == {"1"}
    assert found["auto.create.topics.enable"] == "false"


@pytest.mark.usefixtures("pretended_java")
def test_reopened_directory_keeps_its_cluster_id_and_ports(tmp_path: Path) -> None:
    first = KafkaCluster(tmp_path, KafkaSettings())
    second = KafkaCluster(tmp_path, KafkaSettings())
    assert (first.cluster_id, first.nodes) == (second.cluster_id, second.nodes)
    assert len({first.nodes[0].port, first.nodes[0].controller_port}) == 2


@pytest.mark.usefixtures("pretended_java")
def test_cluster_id_and_ports_survive_a_power_loss(tmp_path: Path, seed: int) -> None:
    root, generator = tmp_path / "disk", random.Random(seed)
    root.mkdir()
    with PowerDisk(root) as disk:
        with watch_files(root, disk.hook):
            first = KafkaCluster(root / "kafka", KafkaSettings())
        for attempt in range(20):
            disk.cut(tmp_path / str(attempt), generator)
            second = KafkaCluster(tmp_path / str(attempt) / "kafka", KafkaSettings())
            assert (second.cluster_id, second.nodes) == (first.cluster_id, first.nodes)


@pytest.mark.usefixtures("pretended_java")
def test_directory_with_a_different_node_count_is_rejected_and_unchanged(tmp_path: Path) -> None:
    KafkaCluster(tmp_path, KafkaSettings())
    before = json.loads((tmp_path / "cluster.json").read_text())
    with pytest.raises(SettingsError, match=r"cluster of 1 .* requested: 3"):
        KafkaCluster(tmp_path, KafkaSettings(nodes=3))
    assert json.loads((tmp_path / "cluster.json").read_text()) == before


@pytest.fixture
def fake_node_cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[KafkaCluster]:
    """Return a cluster whose `java` is a script. It exits with an error while the node's folder has a file `broken`."""
    java = tmp_path / "java"
    java.write_text(
        '#!/bin/sh\ncase "$*" in -version | *StorageTool*) exit 0;; esac\n'
        "if [ -e broken ]; then echo no heap; exit 3; fi\n"
        "echo Kafka Server started\nexec sleep 3600\n"
    )
    java.chmod(0o755)
    monkeypatch.setattr(nodes, "java_command", lambda: str(java))
    monkeypatch.setattr(nodes, "class_path", lambda: "jars/*")
    monkeypatch.setattr(nodes, "ensure_class_archive", lambda *_: None)
    kafka = KafkaCluster(tmp_path, KafkaSettings(nodes=3))
    yield kafka
    kafka.stop()


def test_killed_node_is_restarted_alone_and_its_exit_is_counted(fake_node_cluster: KafkaCluster) -> None:
    kafka = fake_node_cluster
    kafka.start()
    before = kafka.pids
    os.kill(before[2], signal.SIGKILL)

    def is_replaced() -> bool:
        kafka.restart_exited_nodes()
        return kafka.pids.get(2) not in (None, before[2])

    until(is_replaced, what="a new process for node 2")
    assert (kafka.pids[1], kafka.pids[3]) == (before[1], before[3])
    assert kafka.exit_counts == {2: 1}


def test_node_that_exits_at_startup_stops_the_cluster_although_it_was_ready_in_an_earlier_run(
    fake_node_cluster: KafkaCluster, tmp_path: Path
) -> None:
    kafka = fake_node_cluster
    kafka.start()
    kafka.stop()
    (tmp_path / "node-2" / "broken").touch()
    with pytest.raises(StopError, match=r"Kafka node 2 exited with 3; see .*node-2\.log:\nno heap$"):
        kafka.start()
    assert kafka.pids == {}


def test_two_nodes_are_rejected(tmp_path: Path) -> None:
    """Two nodes cost twice as much as one and cannot survive a failure either."""
    with pytest.raises(SettingsError, match="use 1 or 3"):
        KafkaCluster(tmp_path, KafkaSettings(nodes=2))


@pytest.mark.usefixtures("pretended_java")
def test_non_loopback_host_requires_a_matching_log_certificate(tmp_path: Path) -> None:
    for host in ("0.0.0.0", "10.0.0.5", "log.lan"):
        with pytest.raises(SettingsError, match=f"'{re.escape(host)}' can be reached from other machines.*--identity"):
            KafkaCluster(tmp_path, KafkaSettings(host=host))
    ca = Authority()
    bridge = ca.identity(tmp_path / "bridge", "service:bridge")
    with pytest.raises(SettingsError, match="is that of 'service:bridge'; Kafka's nodes need that of service:log"):
        KafkaCluster(tmp_path, KafkaSettings(identity=str(bridge)))
    log = ca.identity(tmp_path / "log", "service:log", hosts=["log.lan"])
    with pytest.raises(SettingsError, match="does not name this address"):
        KafkaCluster(tmp_path, KafkaSettings(identity=str(log)))
    assert not (tmp_path / "cluster.json").exists()


def test_tls_properties_require_mutual_tls_and_acls_on_all_listeners() -> None:
    node = make_nodes(3)[1]
    found = node_properties(node, make_nodes(3), "log.lan", Path("data"))
    found |= tls_properties(
        node, "log.lan", Path("identity.pem"), Path("authorities.pem"), ["service:log", "service:x"]
    )
    assert not [name for name, value in found.items() if "PLAINTEXT" in value]
    assert found["advertised.listeners"] == "SSL://log.lan:9001"
    assert found["ssl.client.auth"] == "required"
    assert found["allow.everyone.if.no.acl.found"] == "false"
    assert found["super.users"] == "User:service:log;User:service:x"


def test_missing_java_error_names_the_package(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(nodes, "java_command", lambda: None)
    with pytest.raises(StopError, match="apt-get install default-jre-headless"):
        KafkaCluster(tmp_path, KafkaSettings())


def test_prerequisites_list_java_and_list_maven_only_until_the_jars_are_cached(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.delenv("JAVA_HOME", raising=False)
    monkeypatch.setenv("EDGEWATER_CACHE_DIR", str(tmp_path / "cache"))
    assert [part.split(" ")[0] for part in jars.missing_prerequisites()] == ["Java", "Maven,"]
    jars.jars_dir().mkdir(parents=True)
    assert [part.split(" ")[0] for part in jars.missing_prerequisites()] == ["Java"]


@pytest.mark.parametrize(("version", "has_options"), [("17.0.15", False), ("21.0.7", False), ("25", True)])
def test_only_a_java_that_warns_about_native_access_gets_the_options(
    version: str, has_options: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(jars, "java_version_text", lambda java: f'openjdk version "{version}" 2025-09-16')
    assert bool(jars.java_options_to_allow_native_access("java")) == has_options


def test_fetching_without_maven_names_the_package(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("EDGEWATER_CACHE_DIR", str(tmp_path / "cache"))
    with pytest.raises(StopError, match="apt-get install maven"):
        jars.fetch_jars()


def test_changed_missing_and_extra_jars_fail_the_checksum_check(tmp_path: Path) -> None:
    for name in ("kafka.jar", "log4j.jar"):
        (tmp_path / name).write_text(name)
    sums = "".join(f"{hashlib.sha256(name.encode()).hexdigest()}  {name}\n" for name in ("kafka.jar", "log4j.jar"))
    jars.verify_checksums(tmp_path, sums)
    (tmp_path / "kafka.jar").write_text("another")
    (tmp_path / "log4j.jar").rename(tmp_path / "more.jar")
    with pytest.raises(StopError, match=r"kafka\.jar, log4j\.jar, more\.jar;"):
        jars.verify_checksums(tmp_path, sums)


def test_class_archive_is_created_once_per_java_version(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(class_data_archive, "cache_dir", lambda: tmp_path)
    monkeypatch.setattr(class_data_archive, "java_version_text", lambda java: f"version of {java}")
    trained: list[Path] = []

    def train(directory: Path, made: Path) -> None:
        trained.append(directory)
        made.write_bytes(b"classes")

    found = [class_data_archive.ensure_class_archive(java, train) for java in ("java", "java", "other")]
    assert found[0] == found[1] != found[2]
    assert len(trained) == 2
    assert found[0] is not None
    assert found[0].read_bytes() == b"classes"
    assert class_data_archive.java_options_to_use_archive(found[0]) == [
        "-Xshare:auto",
        f"-XX:SharedArchiveFile={found[0]}",
    ]


@pytest.mark.parametrize(
    "error", [StopError("Kafka was not ready in 1 s"), OSError(28, "No space left on device"), None]
)
def test_failure_to_create_the_class_archive_is_only_a_warning(
    error: Exception | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(class_data_archive, "cache_dir", lambda: tmp_path)
    monkeypatch.setattr(class_data_archive, "java_version_text", lambda java: "")

    def train(directory: Path, made: Path) -> None:
        if error is not None:
            raise error

    assert class_data_archive.ensure_class_archive("java", train) is None
    assert "starts without its class archive" in caplog.text
    assert class_data_archive.java_options_to_use_archive(None) == []
    assert not list(tmp_path.iterdir())
