"""Kafka's nodes and jars, as far as they are decided without Java."""

from __future__ import annotations

import hashlib
import json
import re
from pathlib import Path

import pytest

from edgewater.errors import SettingsError, StopError
from edgewater_server.kafka import class_data_archive, cluster, jars
from edgewater_server.kafka.cluster import Cluster, KafkaSettings
from edgewater_server.kafka.server_properties import Node, node_properties, tls_properties
from tests.kit.certificates import Authority


@pytest.fixture
def pretended_java(monkeypatch: pytest.MonkeyPatch) -> None:
    """A machine that has Java and the jars, as far as Cluster looks."""
    monkeypatch.setattr(cluster, "java_command", lambda: "/usr/bin/java")
    monkeypatch.setattr(cluster, "class_path", lambda: "jars/*")


def nodes(count: int) -> tuple[Node, ...]:
    """Nodes with made-up ports."""
    return tuple(Node(number=i + 1, port=9000 + i, controller_port=9100 + i) for i in range(count))


def test_the_pom_and_the_code_name_the_same_version() -> None:
    """The pinned pom's Kafka is the one whose jars the code looks for."""
    pom = Path(jars.__file__).with_name("pom.xml").read_text("utf-8")
    versions = dict(re.findall(r"<artifactId>([^<]+)</artifactId>\s*<version>([^<]+)</version>", pom))
    assert versions["kafka_2.13"] == jars.KAFKA_VERSION


def test_three_nodes_replicate_and_keep_a_majority() -> None:
    """Replication 3, two in sync, no unclean election, and every node votes."""
    found = node_properties(nodes(3)[1], nodes(3), "127.0.0.1", Path("data"))
    assert found["default.replication.factor"] == "3"
    assert found["min.insync.replicas"] == "2"
    assert found["unclean.leader.election.enable"] == "false"
    assert found["controller.quorum.voters"].count("@127.0.0.1:91") == 3
    assert found["advertised.listeners"] == "PLAINTEXT://127.0.0.1:9001"


def test_one_node_asks_for_no_replicas_it_cannot_have() -> None:
    """With one node every internal topic has replication 1, and topics are not made by a misspelling."""
    found = node_properties(nodes(1)[0], nodes(1), "127.0.0.1", Path("data"))
    assert {value for name, value in found.items() if name.endswith("replication.factor")} == {"1"}
    assert found["auto.create.topics.enable"] == "false"


@pytest.mark.usefixtures("pretended_java")
def test_a_directory_keeps_its_cluster_id_and_ports(tmp_path: Path) -> None:
    """Opened again, also with another wish of port 0, it is the same cluster at the same address."""
    first = Cluster(tmp_path, KafkaSettings())
    second = Cluster(tmp_path, KafkaSettings())
    assert (first.cluster_id, first.nodes) == (second.cluster_id, second.nodes)
    assert len({first.nodes[0].port, first.nodes[0].controller_port}) == 2


@pytest.mark.usefixtures("pretended_java")
def test_a_directory_of_another_cluster_is_refused(tmp_path: Path) -> None:
    """Three nodes asked for in the directory of one: an error with both numbers, and nothing changed."""
    Cluster(tmp_path, KafkaSettings())
    before = json.loads((tmp_path / "cluster.json").read_text())
    with pytest.raises(SettingsError, match=r"cluster of 1 .* requested: 3"):
        Cluster(tmp_path, KafkaSettings(nodes=3))
    assert json.loads((tmp_path / "cluster.json").read_text()) == before


def test_two_nodes_are_refused(tmp_path: Path) -> None:
    """Two nodes cost twice and survive no loss."""
    with pytest.raises(SettingsError, match="use 1 or 3"):
        Cluster(tmp_path, KafkaSettings(nodes=2))


@pytest.mark.usefixtures("pretended_java")
def test_other_machines_need_an_identity(tmp_path: Path) -> None:
    """Plain text stays on this machine; a certificate of somebody else is refused before a node starts."""
    for host in ("0.0.0.0", "10.0.0.5", "log.lan"):
        with pytest.raises(SettingsError, match=f"'{re.escape(host)}' can be reached from other machines.*--identity"):
            Cluster(tmp_path, KafkaSettings(host=host))
    ca = Authority()
    bridge = ca.identity(tmp_path / "bridge", "service:bridge")
    with pytest.raises(SettingsError, match="is that of 'service:bridge'; Kafka's nodes need that of service:log"):
        Cluster(tmp_path, KafkaSettings(identity=str(bridge)))
    log = ca.identity(tmp_path / "log", "service:log", hosts=["log.lan"])
    with pytest.raises(SettingsError, match="does not name this address"):
        Cluster(tmp_path, KafkaSettings(identity=str(log)))
    assert not (tmp_path / "cluster.json").exists()


def test_with_an_identity_nothing_is_plain_text() -> None:
    """Clients, nodes and controllers: certificates on both sides, and no rights but those that are given."""
    node = nodes(3)[1]
    found = node_properties(node, nodes(3), "log.lan", Path("data"))
    found |= tls_properties(
        node, "log.lan", Path("identity.pem"), Path("authorities.pem"), ["service:log", "service:x"]
    )
    assert not [name for name, value in found.items() if "PLAINTEXT" in value]
    assert found["advertised.listeners"] == "SSL://log.lan:9001"
    assert found["ssl.client.auth"] == "required"
    assert found["allow.everyone.if.no.acl.found"] == "false"
    assert found["super.users"] == "User:service:log;User:service:x"


def test_without_java_the_message_names_the_package(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """What is missing, and the command that installs it."""
    monkeypatch.setattr(cluster, "java_command", lambda: None)
    with pytest.raises(StopError, match="apt-get install openjdk"):
        Cluster(tmp_path, KafkaSettings())


def test_what_a_bare_machine_lacks(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Without Java, Maven and fetched jars both parts are named; with fetched jars Maven is not needed."""
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.delenv("JAVA_HOME", raising=False)
    monkeypatch.setenv("EDGEWATER_CACHE_DIR", str(tmp_path / "cache"))
    assert [part.split(" ")[0] for part in jars.missing_parts()] == ["Java", "Maven,"]
    jars.jars_dir().mkdir(parents=True)
    assert [part.split(" ")[0] for part in jars.missing_parts()] == ["Java"]


def test_fetching_without_maven_says_so(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """StopError with the command that installs Maven."""
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("EDGEWATER_CACHE_DIR", str(tmp_path / "cache"))
    with pytest.raises(StopError, match="apt-get install maven"):
        jars.fetch_jars()


def test_a_jar_that_is_not_the_pinned_one_is_refused(tmp_path: Path) -> None:
    """One changed, one missing, one too many: each is named, and nothing is used; the pinned ones pass."""
    for name in ("kafka.jar", "log4j.jar"):
        (tmp_path / name).write_text(name)
    sums = "".join(f"{hashlib.sha256(name.encode()).hexdigest()}  {name}\n" for name in ("kafka.jar", "log4j.jar"))
    jars.check_sums(tmp_path, sums)
    (tmp_path / "kafka.jar").write_text("another")
    (tmp_path / "log4j.jar").rename(tmp_path / "more.jar")
    with pytest.raises(StopError, match=r"kafka\.jar, log4j\.jar, more\.jar;"):
        jars.check_sums(tmp_path, sums)


def test_the_class_archive_is_made_once_for_each_java(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The next start finds it; another Java has its own; the options name it."""
    monkeypatch.setattr(class_data_archive, "cache_dir", lambda: tmp_path)
    monkeypatch.setattr(class_data_archive, "java_version_text", lambda java: f"version of {java}")
    trained: list[Path] = []

    def train(directory: Path, made: Path) -> None:
        trained.append(directory)
        made.write_bytes(b"classes")

    found = [class_data_archive.class_archive(java, train) for java in ("java", "java", "other")]
    assert found[0] == found[1] != found[2]
    assert len(trained) == 2
    assert found[0] is not None
    assert found[0].read_bytes() == b"classes"
    assert class_data_archive.shared_options(found[0]) == ["-Xshare:auto", f"-XX:SharedArchiveFile={found[0]}"]


@pytest.mark.parametrize(
    "error", [StopError("Kafka was not ready in 1 s"), OSError(28, "No space left on device"), None]
)
def test_without_a_class_archive_kafka_only_starts_more_slowly(
    error: Exception | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """A training that fails, or writes nothing, is told; there is no archive and no option."""
    monkeypatch.setattr(class_data_archive, "cache_dir", lambda: tmp_path)
    monkeypatch.setattr(class_data_archive, "java_version_text", lambda java: "")

    def train(directory: Path, made: Path) -> None:
        if error is not None:
            raise error

    assert class_data_archive.class_archive("java", train) is None
    assert "starts without its class archive" in caplog.text
    assert class_data_archive.shared_options(None) == []
    assert not list(tmp_path.iterdir())
