"""Test every client on a Kafka like a hosted one: passwords, a private CA, no admin rights, and messages of 1 MB."""

import json
import os
import queue
import re
import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
from kafka.admin import KafkaAdminClient, UserScramCredentialUpsertion

from edgewater import limits
from edgewater.errors import EdgewaterError
from edgewater.protocol.topics import LOG_BATCHES, LOG_TABLES
from edgewater_server.alarms.standby.group_ownership import GroupOwnership
from edgewater_server.alarms.standby.ownership import Role
from stream_jobs.checkpoints.parts import PartJoiner, split_checkpoint
from stream_jobs.kafka.client import LogClient, LogProducer, MessageTooLargeError
from stream_jobs.kafka.client.acls import KafkaAclRule, _to_kafka_acl
from stream_jobs.kafka.connection import KafkaConnection
from tests.e2e.kafka.test_log_topics import changed
from tests.e2e.mappings.test_mapping_kafka import CONFIG, TOPIC, Plant
from tests.support.forked import run
from tests.support.processes import Product, edgewater
from tests.support.required import requires
from tests.support.services.receivers import export, trial
from tests.support.services.running_stack import RunningStack
from tests.support.services.secured_kafka import PASSWORD, REQUEST_BYTES_MAX, SESSION_S, SecuredKafka
from tests.support.services.tls_chain import KEYED_JOB
from tests.support.wait import DEADLINE_S, until

pytestmark = pytest.mark.timeout(600)

PREFIX = "EDGEWATER_KAFKA_CLIENT__"
WITHHELD = {
    "anna": r"^$",
    "blind": r"^DescribeConfigs ",
    "reader": r"^Write TOPIC edgewater\.batches",
    "loner": r"^Read GROUP ",
    "mute": r" TOPIC edgewater\.status",
    "solo": r" TOPIC edgewater\.status| GROUP edgewater\.alarms",
    "stranger": r" TOPIC plant\.",
}
"""The permissions that each user lacks, out of those that `edgewater cluster topics` lists."""


def follow_instructions(admin: Any, text: str) -> None:
    """Create the topics and ACLs as an administrator would from the output of `edgewater cluster topics`."""
    for name, partitions, settings in re.findall(r"^(\S+): (\d+) partition.*\n((?:  .*\n)+)", text, re.MULTILINE):
        configs = dict(line.split("=") for line in settings.split())
        admin.create_topics({name: {"num_partitions": int(partitions), "replication_factor": 1, "configs": configs}})
    rows = re.findall(r"^\w+ +(topic|group) (\S+)( \(prefix\))?  +(.*)$", text, re.MULTILINE)
    rows += [("topic", TOPIC, "", "Read"), ("topic", "alarms", "", "Write")]
    rules = {
        KafkaAclRule(user, operation, kind.upper(), name, bool(prefix))
        for kind, name, prefix, operations in rows
        for operation in operations.split(", ")
        for user, withheld in WITHHELD.items()
        if not re.search(withheld, f"{operation} {kind.upper()} {name}")
    }
    assert not admin.create_acls([*map(_to_kafka_acl, rules)])["failed"]


@pytest.fixture(scope="module")
def kafka(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SecuredKafka]:
    requires("kafka")
    node = SecuredKafka(tmp_path_factory.mktemp("hosted"), tuple(WITHHELD))
    # Fewer partitions than the services would create.
    environment = {**os.environ, f"{PREFIX}MESSAGE_BYTES_MAX": "1MB", "EDGEWATER_BRIDGE__PARTITIONS": "2"}
    instructions = run(edgewater("cluster", "topics"), env=environment, check=True).stdout
    try:
        node.start()
        with closing(KafkaAdminClient(bootstrap_servers=node.bootstrap_servers)) as admin:
            follow_instructions(admin, instructions)
            for name, size in {TOPIC: 1_000_000, "alarms": 1_000_000, "sizes": 1_000_000, "small": 10_000}.items():
                configs = {"max.message.bytes": str(size)}
                if name == "sizes":  # LogProducer dates its records 1970, so retention could delete them at once.
                    configs["message.timestamp.type"] = "LogAppendTime"
                admin.create_topics({name: {"num_partitions": 4, "replication_factor": 1, "configs": configs}})
            for mechanism in ("SCRAM-SHA-256", "SCRAM-SHA-512"):
                admin.alter_user_scram_credentials([UserScramCredentialUpsertion("anna", mechanism, PASSWORD)])
        until(lambda: not refusal(login(node, sasl_mechanism="SCRAM-SHA-512")), what="the last change to apply")
        yield node
    finally:
        node.stop()


def login(kafka: SecuredKafka, **changes: Any) -> KafkaConnection:
    """Return anna's connection over SASL_SSL, with these changes."""
    connection = KafkaConnection(
        bootstrap_servers=kafka.addresses["SASL_SSL"], sasl_username="anna", sasl_password=PASSWORD,
        ca_file=kafka.ca_file, message_bytes_max=REQUEST_BYTES_MAX,
    )  # fmt: skip
    return replace(connection, **changes)


def as_environment(connection: KafkaConnection) -> dict[str, str]:
    return {**os.environ, **{PREFIX + name.upper(): str(value) for name, value in vars(connection).items()}}


def refusal(connection: KafkaConnection) -> str:
    """Return the error that a bridge meets when it starts, or ""."""
    try:
        with closing(LogClient(connection)) as client:
            client.ensure_topics(4)
    except EdgewaterError as error:
        return str(error)
    return ""


NO_LOGIN = {"sasl_username": "", "sasl_password": ""}


@pytest.mark.parametrize(
    ("listener", "changes"),
    [
        ("SASL_SSL", {}),
        ("SASL_SSL", {"sasl_mechanism": "SCRAM-SHA-256"}),
        ("SASL_SSL", {"sasl_mechanism": "SCRAM-SHA-512"}),
        ("SASL_PLAINTEXT", {"security_protocol": "SASL_PLAINTEXT", "ca_file": ""}),
        ("SSL", NO_LOGIN),
    ],
)
def test_client_and_producer_connect(kafka: SecuredKafka, listener: str, changes: dict[str, str]) -> None:
    connection = login(kafka, bootstrap_servers=kafka.addresses[listener], **changes)
    with closing(LogClient(connection)) as client, closing(LogProducer(connection)) as producer:
        assert client.ensure_topics(4) == []
        assert client.ensure_tables(2, producer)[0].number == 1


@pytest.mark.extended
@pytest.mark.parametrize(("user", "problem"), [("anna", "^$"), ("loner", "not authorized to Read .* edgewater.alarms")])
def test_alarm_service_joins_its_group_or_else_runs_anyway(kafka: SecuredKafka, user: str, problem: str) -> None:
    ownership = GroupOwnership(login(kafka, sasl_username=user))
    try:
        until(lambda: ownership.claim() is Role.OWNER and re.search(problem, ownership.problem))
    finally:
        ownership.release()


@pytest.mark.extended
def test_tls_without_ca_file_trusts_the_system(kafka: SecuredKafka) -> None:
    environment = as_environment(login(kafka, ca_file="")) | {"SSL_CERT_FILE": kafka.ca_file}
    done = run(edgewater("doctor"), env=environment)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "warn" not in done.stdout


@pytest.mark.parametrize(
    ("listener", "changes", "message"),
    [
        ("SASL_SSL", {"sasl_password": "hush"}, r"rejects the user name or password \(PLAIN\).* sasl_password$"),
        ("SASL_SSL", {"sasl_password": "hush", "sasl_mechanism": "SCRAM-SHA-512"}, "rejects the user name or pass"),
        ("SASL_SSL", NO_LOGIN, r"requires a SASL login \(PLAIN, SCRAM-SHA-256, SCRAM-SHA-512\).* sasl_username"),
        ("SASL_SSL", {"ca_file": ""}, r"a CA that is not in the system's CAs; set \[kafka_client\] ca_file"),
        ("SASL_SSL", {"ca_file": "", "security_protocol": "SASL_PLAINTEXT"}, "requires TLS.* security_protocol"),
        ("SASL_PLAINTEXT", {}, "speaks no TLS on this port.* security_protocol"),
        (
            "SASL_PLAINTEXT",
            {"security_protocol": "SASL_PLAINTEXT", "ca_file": "", "sasl_mechanism": "SCRAM-SHA-256"},
            "does not offer the mechanism SCRAM-SHA-256; set .* sasl_mechanism to PLAIN$",
        ),
        ("SSL", {}, "does not use SASL on this port.* sasl_username"),
        ("MUTUAL", NO_LOGIN, "identity"),
        ("ASTRAY", {**NO_LOGIN, "ca_file": ""}, "cannot be reached: Connection refused.* advertised.listeners"),
    ],
)
def test_wrong_setting_is_named_with_the_cause(
    kafka: SecuredKafka, listener: str, changes: dict[str, str], message: str
) -> None:
    text = refusal(login(kafka, bootstrap_servers=kafka.addresses[listener], **changes))
    assert re.match(rf"the log at 127\.0\.0\.1:\d+ .*{message}", text), text
    assert "hush" not in text


@pytest.mark.extended
def test_host_name_is_verified(kafka: SecuredKafka) -> None:
    address = kafka.addresses["SASL_SSL"].replace("127.0.0.1", "localhost")
    assert "its certificate does not name this host" in refusal(login(kafka, bootstrap_servers=address))


@pytest.mark.extended
@pytest.mark.parametrize(
    ("command", "changes", "message"),
    [
        ("bridge", {"sasl_password": "hush"}, "rejects the user name or password"),
        ("worker", {"sasl_password": "hush"}, "rejects the user name or password"),
        ("up", {"sasl_password": "hush"}, "rejects the user name or password"),
        ("bridge", {"sasl_username": "reader"}, f"not authorized to Write log topic {LOG_BATCHES}"),
        ("bridge", {"sasl_username": "loner"}, "not authorized to Read the log's group edgewater-bridges"),
        ("mapping", {"sasl_username": "stranger"}, rf"not authorized to \w+ log topic {TOPIC}"),
        ("mapping", {"sasl_username": "loner"}, "not authorized to Read the log's group edgewater-mapping-plant"),
        ("worker", {"sasl_username": "loner"}, "not authorized to Read the log's group edgewater-readings"),
    ],
)
def test_service_stops_with_one_message_that_doctor_gives_too(
    kafka: SecuredKafka, tmp_path: Path, command: str, changes: dict[str, str], message: str
) -> None:
    with closing(LogClient(login(kafka))) as client, closing(LogProducer(login(kafka))) as producer:
        client.ensure_tables(2, producer)
    environment = as_environment(login(kafka, **changes))
    (tmp_path / "edgewater.toml").write_text(CONFIG if command == "mapping" else "")
    arguments = {"up": [], "bridge": ["run", "--mqtt", f"mqtt://{kafka.unused_address}"]}.get(command, ["run"])
    done = run(edgewater(command, *arguments, "--config", "edgewater.toml"), env=environment, cwd=tmp_path)
    assert done.returncode == 1
    assert re.search(message, done.stderr.splitlines()[-1]), done.stderr
    assert len(re.findall(message, done.stdout + done.stderr)) == 1, done.stderr
    assert not re.search("Traceback|ERROR|hush", done.stdout + done.stderr), done.stderr
    doctor = run(edgewater("doctor", "--config", "edgewater.toml"), env=environment, cwd=tmp_path)
    assert doctor.returncode == 1
    assert re.search(f"FAIL +kafka .*{message}", doctor.stdout), doctor.stdout + doctor.stderr


@pytest.mark.extended
def test_unreadable_topic_settings_need_consent_and_unsafe_ones_are_refused_despite_it(kafka: SecuredKafka) -> None:
    text = refusal(login(kafka, sasl_username="blind"))
    assert f"not authorized to DescribeConfigs log topic {LOG_BATCHES}" in text
    consent = re.search(r'accept_unreported_settings = "(.*)"', text)[1]
    with closing(LogClient(login(kafka, sasl_username="blind", accept_unreported_settings=consent))) as client:
        assert client.ensure_topics(4) == consent.split(",")
        client.check_topics()
    consenting = login(kafka, accept_unreported_settings="all")
    with closing(KafkaAdminClient(bootstrap_servers=kafka.bootstrap_servers)) as admin:
        with changed(admin, LOG_TABLES, "retention.ms", "604800000"):
            until(lambda: "has retention.ms=604800000, Edgewater needs -1" in refusal(consenting), what="the refusal")
        until(lambda: not refusal(consenting), what="the setting to be restored")


@pytest.mark.extended
def test_status_warns_of_accepted_settings_while_the_bridge_runs(kafka: SecuredKafka, tmp_path: Path) -> None:
    environment = as_environment(login(kafka, sasl_username="blind", accept_unreported_settings="all"))
    command = edgewater("bridge", "run", "--mqtt", f"mqtt://{kafka.unused_address}", "--run-dir", tmp_path / "run")
    warning = "warning: the log does not report the topic settings cleanup.policy, max.message.bytes,"
    with Product(tmp_path / "run", "bridge", command, environment=environment):
        until(lambda: warning in run(edgewater("status", "--dir", tmp_path)).stdout, what="the warning", poll_s=0.1)


@pytest.mark.extended
def test_doctor_only_warns_of_missing_permissions_on_the_status_topic(kafka: SecuredKafka, tmp_path: Path) -> None:
    done = run(edgewater("doctor"), env=as_environment(login(kafka, sasl_username="mute")), cwd=tmp_path, check=True)
    assert re.search("warn +kafka +worker cannot share its status: not authorized", done.stdout), done.stdout


@pytest.mark.extended
def test_default_cap_is_refused_with_the_value_to_set(kafka: SecuredKafka) -> None:
    text = refusal(login(kafka, message_bytes_max=KafkaConnection.message_bytes_max))
    assert text.endswith("or set [kafka_client] message_bytes_max = 1000000")


@pytest.mark.extended
def test_largest_records_and_a_large_checkpoint_fit_the_cap_and_are_written_once(kafka: SecuredKafka) -> None:
    connection = KafkaConnection(bootstrap_servers=kafka.bootstrap_servers, message_bytes_max=REQUEST_BYTES_MAX)
    checkpoint = b"\x95\x02" + os.urandom(2_500_000)
    records = [os.urandom(size) for size in (limits.BATCH_BYTES_MAX, limits.LOG_RECORD_BYTES_MAX, 400_000, 100)]
    records += split_checkpoint(checkpoint, connection.record_bytes_max)
    errors: queue.Queue[Exception | None] = queue.Queue()
    # The linger makes the batches of all partitions due together, so that they compete for one request.
    with closing(LogProducer(connection, linger_s=0.2)) as producer, closing(LogClient(connection)) as client:
        for record in records:
            for partition in range(4):
                key = b"d" * limits.DEVICE_ID_CHARACTERS_MAX
                producer.append("sizes", partition, key, record, lambda _offset, _time, error: errors.put(error))
        assert {errors.get(timeout=DEADLINE_S) for _ in range(4 * len(records))} == {None}
        for partition in range(4):
            stored = list(client.read("sizes", partition, *client.offsets("sizes", partition)))
            assert [record.value for record in stored] == records
        joiner = PartJoiner()
        assert [joiner.add(record.offset, record.value) for record in stored[4:]] == [None, None, (4, checkpoint)]
        producer.append("small", 0, None, records[0], lambda _offset, _time, error: errors.put(error))
        assert isinstance(errors.get(timeout=DEADLINE_S), MessageTooLargeError)


@pytest.mark.extended
def test_receiver_logs_in_over_tls_or_shows_a_certificate(
    kafka: SecuredKafka, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    receiver = f'kafka = "alarms"\nserver = "{kafka.addresses["SASL_SSL"]}"\nuser = "anna"\npassword = "env:SECRET"\n'
    trusting = receiver + f'ca_file = "{kafka.ca_file}"\n'
    monkeypatch.setenv("SECRET", "wrong")
    assert "not in the system's CAs; set ca_file" in trial(tmp_path, receiver)
    assert "Kafka rejects the user name or password (PLAIN); check user and password" in trial(tmp_path, trusting)
    monkeypatch.setenv("SECRET", PASSWORD)
    assert trial(tmp_path, trusting) == ""
    assert trial(tmp_path, trusting + 'sasl = "SCRAM-SHA-512"') == ""
    answers = export(tmp_path, trusting, pa.table({"text": ["a", "x" * 2_000_000, "b"]}))
    assert answers == ["sent", "too large for the topic alarms", "sent"]
    kafka.authority.identity(tmp_path / "client", "anna")
    mutual = f'kafka = "alarms"\nserver = "{kafka.addresses["MUTUAL"]}"\nidentity = "client"'
    with closing(KafkaAdminClient(bootstrap_servers=kafka.bootstrap_servers)) as admin:
        admin.create_acls([_to_kafka_acl(KafkaAclRule("CN=anna", "Write", "TOPIC", "alarms"))])
    until(lambda: trial(tmp_path, mutual) == "", what="the delivery with a certificate")


@pytest.mark.extended
def test_up_that_is_refused_the_status_topic_and_the_alarms_group_has_only_notes(
    kafka: SecuredKafka, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in as_environment(login(kafka, sasl_username="solo")).items():
        if name.startswith(PREFIX):
            monkeypatch.setenv(name, value)
    config = tmp_path / "edgewater.toml"
    config.write_text('[[alarms]]\nname = "hot"\nreading = "t"\nabove = 80\nto = []\n')
    up = RunningStack(tmp_path / "data", "--config", str(config), "--mqtt-port", "0")
    try:
        up.start()
        notes = ("cannot see each other's status", "would not stand by")
        until(lambda: all(re.search(f"note: .*{note}", up.output) for note in notes), what="both notes")
        code, report = up.status()
        assert (code, {condition["level"] for condition in report["conditions"]}) == (0, {"note"}), report["conditions"]
        assert up.interrupt() == 0
        assert "warning" not in up.output.lower()
    finally:
        up.product.kill()


def test_up_ingests_without_admin_rights_and_shows_no_password(kafka: SecuredKafka, tmp_path: Path) -> None:
    secret, config, job = tmp_path / "password", tmp_path / "edgewater.toml", tmp_path / "counter.py"
    secret.write_text(PASSWORD + "\n")
    job.write_text(KEYED_JOB)
    config.write_text(
        f'[kafka_client]\nbootstrap_servers = "{kafka.addresses["SASL_SSL"]}"\nsasl_mechanism = "SCRAM-SHA-512"\n'
        f'sasl_username = "anna"\nca_file = "{kafka.ca_file}"\nmessage_bytes_max = "1MB"\n'
        f'{CONFIG}bootstrap_servers = "{kafka.addresses["SASL_PLAINTEXT"]}"\nsecurity_protocol = "SASL_PLAINTEXT"\n'
        f'sasl_username = "reader"\nsasl_password_file = "{secret}"\n'
    )
    up = RunningStack(tmp_path / "data", str(job), "--config", str(config), "--mqtt-port", "0")
    with pytest.MonkeyPatch.context() as patch, closing(Plant(kafka.bootstrap_servers)) as plant:
        patch.setenv(f"{PREFIX}SASL_PASSWORD", PASSWORD)
        printed = run(edgewater("doctor", "--config", config, "--dir", up.directory), check=True).stdout
        assert f"mapping plant: may read the topic {TOPIC}" in printed
        try:
            up.start()
            plant.write(30)
            until(lambda: up.rows() >= 30, 2 * DEADLINE_S, "the rows")
            worker_log = up.directory / "run" / "worker.log"
            until(lambda: "job counter has the slots [0," in worker_log.read_text(), 2 * DEADLINE_S, "the job's group")
            for command in (["cluster", "status"], ["shards", "status"], ["doctor", "--json"], ["status", "--json"]):
                done = run(edgewater(*command, "--config", config, "--dir", up.directory))
                assert done.returncode == 0, (command, done.stdout + done.stderr)
                printed += done.stdout + done.stderr
            assert "log" not in [process["name"] for process in json.loads(done.stdout)["processes"]]
            printed += "".join(up.processes())
            expired_at_s = time.monotonic() + SESSION_S
            until(lambda: time.monotonic() > expired_at_s, what="every login to expire", poll_s=0.1)
            plant.write(30)
            until(lambda: up.rows() >= 60, 2 * DEADLINE_S, "the rows after logging in again")
            assert up.interrupt() == 0
        finally:
            up.product.kill()
    assert up.rows() == 60
    files = [path.read_bytes() for path in up.directory.rglob("*") if path.is_file()]
    assert not any(b"hush" in content for content in [printed.encode(), *files])
