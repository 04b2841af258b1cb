"""The Helm chart with Helm, with a real control plane, and with its containers' commands run as processes."""

import contextlib
import copy
import http.client
import json
import socket
import ssl
import subprocess
import time
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

import psycopg
import pytest

from edgewater.cli.dispatch import command_parser
from edgewater.settings.loading import load_settings
from edgewater.settings.sections import SECTIONS, import_settings_class
from tests.support.ports import free_port
from tests.support.processes import ROOT, edgewater
from tests.support.required import requires
from tests.support.services.helm_chart import CHART, list_workloads, prepare_container, render
from tests.support.services.kubernetes import attempt, control_plane, run
from tests.support.services.minio_server import Minio
from tests.support.services.probes import OK, TIMEOUT_S, ProbedService
from tests.support.services.servers import embedded_services
from tests.support.wait import DEADLINE_S, until

pytestmark = [pytest.mark.extended, pytest.mark.timeout(900)]

SETTINGS = """\
# A comment may mention mqtts://name:password@host.
[[mappings]]
name = "sensors"
preset = "number"

[[alarms]]
name = "too hot"
reading = "temperature"
above = 80
to = "file"

[to.file]
file = "alarms.jsonl"
"""
JOB = """\
from edgewater import Job

job = Job("heat")
job.sql("heat", "SELECT device, time_bucket(INTERVAL '1 min', ts) AS start, max(value) AS peak "
        "FROM readings GROUP BY ALL", stored=True)
"""
MINIMAL = {
    "image": {"repository": "registry.example/edgewater"},
    "kafka": {"bootstrapServers": "kafka.example:9092", "credentialsSecret": "kafka"},
    "mqtt": {"url": "mqtts://broker.example:8883"},
    "lake": {"url": "s3://plant/lake"},
    "console": {"passwordSecret": "admin"},
}
TOKEN = "0123456789abcdef"  # noqa: S105 - it is for this test only
COMPONENTS = {"alarms", "bridge", "console", "controller", "gateway", "job-heat", "mapping", "worker"}


def merge(base: dict[str, Any], changes: dict[str, Any]) -> dict[str, Any]:
    merged = copy.deepcopy(base)
    for key, value in changes.items():
        merged[key] = merge(merged.get(key, {}), value) if isinstance(value, dict) else value
    return merged


ALL_SERVICES = merge(
    MINIMAL,
    {
        "lake": {"credentialsSecret": "s3"},
        "settings": SETTINGS,
        "jobs": {"heat": {"source": JOB}},
        "bridge": {"identitySecret": "bridge"},
        "mapping": {"enabled": True},
        "alarms": {"enabled": True},
        "console": {"identitySecret": "console", "importIdentitySecret": "import"},
        "gateway": {"enabled": True, "identitySecret": "gateway"},
        "controller": {"enabled": True, "identitySecret": "controller"},
    },
)
INGRESS = {"enabled": True, "host": "iot.example", "trustedProxies": "10.42.0.0/16", "tlsSecret": "tls"}
EVERYTHING = merge(
    ALL_SERVICES,
    {
        "image": {"pullSecrets": ["registry"], "tag": "1"},
        "kafka": {"saslMechanism": "SCRAM-SHA-512", "caSecret": "kafka-ca"},
        "lake": {"endpoint": "https://s3.example"},
        "env": [{"name": "EDGEWATER_WORKER__RETENTION", "value": "readings=30d"}],
        "podAnnotations": {"team": "plant"},
        "nodeSelector": {"pool": "plant"},
        "tolerations": [{"key": "plant", "operator": "Exists"}],
        "podSecurityContext": {"runAsUser": 1000680000},
        "jobs": {"heat": {"replicas": 2, "resources": {"limits": {"memory": "1Gi"}}}},
        "bridge": {"mqttSecret": "mqtt"},
        "mapping": {"identitySecret": "bridge"},
        "alarms": {"identitySecret": "console"},
        "console": {
            "ingress": INGRESS | {"className": "nginx"},
            "storage": {"className": "fast"},
            "postgres": {"enabled": True},
        },
        "controller": {"service": {"type": "LoadBalancer", "annotations": {"internal": "true"}}},
    },
)


@pytest.fixture(autouse=True)
def _needs_kubernetes() -> None:
    requires("kubernetes")


@pytest.fixture(scope="module")
def secrets(tmp_path_factory: pytest.TempPathFactory) -> dict[str, dict[str, str]]:
    """The Secrets that the values name, with the keys that values.yaml documents."""
    folder = tmp_path_factory.mktemp("secrets")

    def run_ca(*arguments: str | Path) -> None:
        subprocess.run(edgewater("ca", *arguments), cwd=folder, check=True, capture_output=True, timeout=DEADLINE_S)

    run_ca("init")
    identities = {}
    for name in ("bridge", "console", "controller", "gateway", "import"):
        run_ca("issue", f"service:{name}", "--host", f"edgewater-{name}", "--out", name)
        identities[name] = {file.name: file.read_text() for file in (folder / name).iterdir()}
    return identities | {
        "admin": {"password": "correct horse battery"},
        "kafka": {"username": "edgewater", "password": "hunter2"},
        "kafka-ca": {"ca.crt": identities["bridge"]["authorities.pem"]},
        "mqtt": {"url": "mqtts://bridge:hunter2@broker.example"},
        "tokens": {"hook": TOKEN},
        "s3": {"AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "hunter2"},
        "settings": {"edgewater.toml": SETTINGS},
    }


def test_the_chart_passes_strict_lint(tmp_path: Path) -> None:
    for values in (MINIMAL, EVERYTHING):
        run(tmp_path, "helm", "lint", "--strict", CHART, "--values", "-", stdin=json.dumps(values))


def test_replicas_of_alarms_are_named_after_their_pods(tmp_path: Path) -> None:
    manifests = render(tmp_path, MINIMAL | {"settings": SETTINGS, "alarms": {"enabled": True, "replicas": 2}})
    alarms = {item["kind"]: item["spec"] for item in manifests if item["metadata"]["name"].endswith("-alarms")}
    assert alarms.keys() == {"StatefulSet", "PodDisruptionBudget"}
    assert alarms["StatefulSet"]["replicas"] == 2
    arguments = alarms["StatefulSet"]["template"]["spec"]["containers"][0]["args"]
    assert arguments[:4] == ["alarms", "run", "--name", "$(POD_NAME)"]


def test_settings_may_take_a_password_from_the_environment(tmp_path: Path) -> None:
    settings = '[mail]\npassword = "env:MAIL_PASSWORD"\n[to.a]\npassword = "file:a.txt"\n'
    manifests = render(tmp_path, MINIMAL | {"settings": settings})
    assert [item["data"] for item in manifests if item["kind"] == "ConfigMap"] == [{"edgewater.toml": settings}]


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"image": {"repository": ""}}, "image.repository is required"),
        ({"kafka": {"bootstrapServer": "a:1"}}, "'bootstrapServer' not allowed"),
        ({"kafka": {"credentialsSecret": ""}}, "set kafka.credentialsSecret"),
        ({"kafka": {"securityProtocol": "SASL_PLAINTEXT", "caSecret": "ca"}}, "need the securityProtocol SSL"),
        ({"mqtt": {"url": "mqtts://bridge:hunter2@broker"}}, "/mqtt/url"),
        ({"lake": {"url": "/data/lake"}}, "/lake/url"),
        ({"settings": '[kafka_client]\nsasl_password = "hunter2"'}, "use settingsSecret"),
        ({"settings": '[bridge]\nmqtt = "mqtts://a:hunter2@b"'}, "use settingsSecret"),
        ({"alarms": {"enabled": True}}, "need their rules"),
        ({"settings": SETTINGS, "mapping": {"enabled": True, "http": {"enabled": True}}}, "or allowPlain"),
        ({"controller": {"replicas": 2}}, "'replicas' not allowed"),
        ({"controller": {"enabled": True}}, "controller.identitySecret is required"),
        ({"console": {"passwordSecret": ""}}, "console.passwordSecret is required"),
        ({"console": {"ingress": INGRESS | {"trustedProxies": ""}}}, "trustedProxies is required"),
        ({"jobs": {"Heat_Map": {"source": JOB}}}, "Heat_Map"),
    ],
)
def test_a_mistake_in_the_values_is_named(tmp_path: Path, changes: dict[str, Any], message: str) -> None:
    result = attempt(tmp_path, "helm", "template", CHART, "--values", "-", stdin=json.dumps(merge(MINIMAL, changes)))
    assert result.returncode == 1
    assert message in result.stderr


@pytest.mark.parametrize(
    "changes",
    [
        {},
        {"settings": "", "settingsSecret": "settings"},
        {"kafka": {"securityProtocol": "SSL", "credentialsSecret": "", "caSecret": "", "identitySecret": "bridge"}},
    ],
)
def test_edgewater_accepts_every_containers_command_variables_and_settings(
    tmp_path: Path, secrets: dict[str, dict[str, str]], changes: dict[str, Any]
) -> None:
    manifests = render(tmp_path, merge(EVERYTHING, changes))
    assert list_workloads(manifests).keys() == COMPONENTS
    for component, workload in list_workloads(manifests).items():
        assert workload["spec"]["template"]["spec"]["enableServiceLinks"] is False
        container = prepare_container(manifests, component, secrets, tmp_path / component)
        arguments = command_parser(container.arguments[0]).parse_args(container.arguments[1:])
        sections = {
            section: load_settings(
                import_settings_class(section), section, file=arguments.config, environment=container.environment
            )
            for section in SECTIONS
        }
        kafka = sections["kafka_client"]
        assert kafka.create_tls_context() is not None
        assert kafka.read_password() == ("" if "kafka" in changes else "hunter2")
        assert ("AWS_SECRET_ACCESS_KEY" in container.environment) == (component not in ("bridge", "mapping"))


def test_a_real_control_plane_admits_the_pods_as_restricted_and_upgrades_and_uninstalls(tmp_path: Path) -> None:
    def kubectl(*arguments: object, stdin: str = "") -> str:
        return run(tmp_path, "kubectl", "--namespace", "plant", *arguments, stdin=stdin)

    def get(kinds: str) -> dict[str, Any]:
        return {item["metadata"]["name"]: item for item in json.loads(kubectl("get", kinds, "-o", "json"))["items"]}

    def upgrade(values: dict[str, Any], release: str = "edgewater") -> str:
        options = ["--install", "--namespace", "plant", "--values", "-"]
        return run(tmp_path, "helm", "upgrade", release, CHART, *options, stdin=json.dumps(values))

    def list_restarted(values: dict[str, Any]) -> set[str]:
        before = get("deployments,statefulsets")
        upgrade(values)
        after = get("deployments,statefulsets")
        changed = [name for name in after if after[name]["spec"]["template"] != before[name]["spec"]["template"]]
        return {name.removeprefix("edgewater-") for name in changed}

    with control_plane(tmp_path):
        kubectl("create", "namespace", "plant")
        levels = [f"pod-security.kubernetes.io/{mode}=restricted" for mode in ("enforce", "warn")]
        kubectl("label", "namespace", "plant", *levels)
        until(lambda: get("serviceaccounts"))
        refused = attempt(tmp_path, "kubectl", "--namespace", "plant", "run", "plain", "--image", "none")
        assert "violates PodSecurity" in refused.stderr
        no_ids = {"podSecurityContext": dict.fromkeys(("runAsUser", "runAsGroup", "fsGroup"))}
        for values in (EVERYTHING, merge(MINIMAL, no_ids)):
            objects = {"apiVersion": "v1", "kind": "List", "items": render(tmp_path, values)}
            for item in objects["items"]:
                del item["metadata"]["namespace"]
            kubectl("apply", "--dry-run=server", "--validate=strict", "--filename", "-", stdin=json.dumps(objects))

        assert "port-forward service/edgewater-console 8088" in upgrade(MINIMAL)
        until(lambda: len(get("pods")) == 5)
        assert {"edgewater-bridge-0", "edgewater-bridge-1", "edgewater-console-0"} < get("pods").keys()
        values = merge(EVERYTHING, {"console": {"storage": {"className": ""}}})  # A claim cannot be changed.
        assert "at https://iot.example/" in upgrade(values)
        budgets = {f"edgewater-{name}" for name in ("bridge", "gateway", "job-heat", "worker")}
        until(lambda: {name for name, budget in get("pdb").items() if budget["status"]["expectedPods"]} == budgets)
        assert list_restarted(values) == set()
        values = merge(values, {"jobs": {"heat": {"source": f"{JOB}# edited\n"}}})
        assert list_restarted(values) == {"job-heat"}
        assert list_restarted(merge(values, {"settings": f"{SETTINGS}# edited\n"})) == COMPONENTS

        # With the longest names, every pod must still be created.
        release = "r" * 53
        upgrade(merge(EVERYTHING, {"jobs": {"j" * 16: {"source": JOB}}}), release)
        for name, count in (("edgewater", 8), (release, 9)):
            until(lambda name=name, count=count: len(list_components(get("pods"), name)) == count)
            run(tmp_path, "helm", "uninstall", name, "--namespace", "plant")
        until(lambda: not get("pods,deployments,statefulsets,services,ingresses,configmaps,pdb"))
        assert {f"data-edgewater-{name}-0" for name in ("alarms", "console", "controller")} < get("pvc").keys()


def list_components(pods: dict[str, Any], release: str) -> set[str]:
    labels = [pod["metadata"]["labels"] for pod in pods.values()]
    return {one["app.kubernetes.io/component"] for one in labels if one["app.kubernetes.io/instance"] == release}


def start_pod(
    manifests: list[Any], component: str, secrets: dict[str, dict[str, str]], root: Path, ordinal: int = 0
) -> ProbedService:
    """Start a container's command with the image's own variables. Only its paths and ports differ."""
    container = prepare_container(manifests, component, secrets, root, ordinal)
    arguments = container.arguments
    if "--port" in arguments:
        arguments[arguments.index("--port") + 1] = str(free_port())
    if component != "console":  # The console needs no sign-in on a loopback address.
        arguments = ["127.0.0.1" if word == "0.0.0.0" else word for word in arguments]
    # The Services' names do not resolve here.
    variables = {
        name: "https://127.0.0.1:1" if value.startswith("https://edgewater-") else value
        for name, value in container.environment.items()
    }
    # Without keys, the S3 client asks a metadata service for a role, which must not be the machine's.
    variables["AWS_METADATA_ENDPOINT"] = "http://127.0.0.1:1"
    injected = {"EDGEWATER_CONSOLE_PORT": "tcp://127.0.0.1:1", "EDGEWATER_GATEWAY_SERVICE_HOST": "127.0.0.1"}
    return ProbedService(root, "data", arguments, **variables, **injected, EDGEWATER_CONTAINER="1")


def test_the_mappings_pod_takes_https_requests_with_a_token_from_its_secret(
    tmp_path: Path, secrets: dict[str, dict[str, str]]
) -> None:
    root = tmp_path / "pod"
    settings = f'[[mappings]]\nname = "hook"\nhttp_token = "file:{root}/secrets/tokens/hook"\ndevice = "{{0}}"\n'
    http = {"enabled": True, "tokensSecret": "tokens", "certificateSecret": "gateway"}
    with embedded_services(tmp_path) as services:
        kafka = {
            "bootstrapServers": services.bootstrap_servers,
            "securityProtocol": "PLAINTEXT",
            "credentialsSecret": "",
        }
        values = {"kafka": kafka, "settings": settings, "mapping": {"enabled": True, "http": http}}
        manifests = render(tmp_path, merge(MINIMAL, values))
        ports = {item["metadata"]["name"]: item["spec"]["ports"] for item in manifests if item["kind"] == "Service"}
        assert ports["edgewater-mapping"] == [{"name": "api", "port": 8086, "targetPort": "api"}]
        pod = start_pod(manifests, "mapping", secrets, root)
        port = free_port()
        pod.environment |= {"EDGEWATER_MAPPING__HTTP_HOST": "127.0.0.1", "EDGEWATER_MAPPING__HTTP_PORT": str(port)}
        trust = ssl.create_default_context(cadata=secrets["gateway"]["authorities.pem"])
        trust.check_hostname = False  # The Service's name does not resolve here.
        with pod:
            pod.expect("/readyz", 200)
            url = f"https://127.0.0.1:{port}/pump/flow?token={TOKEN}"
            with urllib.request.urlopen(url, b"3.5", context=trust, timeout=DEADLINE_S) as response:
                assert response.status == 204


@pytest.mark.extended
def test_two_mapping_pods_are_ready_and_lead_to_the_owner_through_a_rolling_update(
    tmp_path: Path, secrets: dict[str, dict[str, str]]
) -> None:
    settings = '[[mappings]]\nname = "hook"\nhttp_token = "env:TOKEN"\ndevice = "{0}"\n'
    mapping = {"enabled": True, "replicas": 2, "http": {"enabled": True, "certificateSecret": "gateway"}}
    trust = ssl.create_default_context(cadata=secrets["gateway"]["authorities.pem"])
    trust.check_hostname = False
    port = str(free_port())
    pods: dict[int, ProbedService] = {}

    def is_accepted(pod: ProbedService) -> bool:
        url = f"https://{pod.environment['POD_IP']}:{port}/pump/flow?token={TOKEN}"
        try:
            urllib.request.urlopen(url, b"1", context=trust, timeout=DEADLINE_S).close()
        except urllib.error.HTTPError as response:
            response.close()
            return False
        except OSError:
            return False
        return True

    def list_accepted() -> list[int]:
        paths = [path for pod in pods.values() for path in pod.run_dir.glob("*/run/edgewater-mapping-?.json")]
        return sorted(json.loads(path.read_text())["received"] for path in paths)

    with embedded_services(tmp_path) as services, contextlib.ExitStack() as exits:
        kafka = {"bootstrapServers": services.bootstrap_servers, "securityProtocol": "PLAINTEXT"}
        values = {"kafka": kafka | {"credentialsSecret": ""}, "settings": settings, "mapping": mapping}
        manifests = render(tmp_path, merge(MINIMAL, values))
        assert list_workloads(manifests)["mapping"]["spec"]["replicas"] == 2

        # A StatefulSet replaces its pods from the last to the first, and waits until each is ready.
        for step, (ordinal, accepted) in enumerate([(0, [1]), (1, [0, 3]), (1, [0, 5]), (0, [0, 2])]):
            if ordinal in pods:
                assert pods[ordinal].terminate() == 0
                until(lambda ordinal=ordinal: "is now owner" in pods[1].tail() or ordinal == 1, what="the takeover")
            pod = pods[ordinal] = start_pod(manifests, "mapping", secrets, tmp_path / f"pod-{step}", ordinal)
            pod.environment["EDGEWATER_MAPPING__HTTP_HOST"] = pod.environment["POD_IP"]
            pod.environment |= {"EDGEWATER_MAPPING__HTTP_PORT": port, "TOKEN": TOKEN}
            exits.enter_context(pod).expect("/readyz", 200)
            for endpoint in pods.values():
                until(lambda endpoint=endpoint: is_accepted(endpoint), what="an accepted write")
            until(lambda accepted=accepted: list_accepted() == accepted, what="all writes at the owner")


def test_the_consoles_pod_serves_pages_and_postgresql_under_its_services_names(
    tmp_path: Path, secrets: dict[str, dict[str, str]]
) -> None:
    requires("minio")
    with embedded_services(tmp_path) as services, Minio(tmp_path) as store:
        store.make_bucket("plant")
        kafka = {
            "bootstrapServers": services.bootstrap_servers,
            "securityProtocol": "PLAINTEXT",
            "credentialsSecret": "",
        }
        console = {"postgres": {"enabled": True}, "hostNames": ["bi.example"]}
        # Without keys, the S3 client would ask the machine's metadata service for a role.
        bucket = {"endpoint": store.endpoint, "credentialsSecret": "s3"}
        addresses = {"kafka": kafka, "mqtt": {"url": services.mqtt_url}, "lake": bucket}
        manifests = render(tmp_path, merge(MINIMAL, addresses | {"console": console}))
        [service] = [item for item in manifests if item["kind"] == "Service"]
        assert {"name": "postgres", "port": 5432, "targetPort": "postgres"} in service["spec"]["ports"]
        secrets = secrets | {"s3": store.environment()}
        pod = start_pod(manifests, "console", secrets, tmp_path / "console")
        assert pod.environment["AWS_ACCESS_KEY_ID"] == secrets["s3"]["AWS_ACCESS_KEY_ID"]
        assert pod.environment["EDGEWATER_CONSOLE__POSTGRES_PORT"] == "5432"
        pod.environment["EDGEWATER_CONSOLE__POSTGRES_PORT"] = postgres_port = str(free_port())
        web_port = int(pod.command[pod.command.index("--port") + 1])
        bridge = start_pod(manifests, "bridge", secrets, tmp_path / "bridge")
        with bridge, start_pod(manifests, "worker", secrets, tmp_path / "worker") as worker, pod:
            worker.expect("/readyz", 200)
            pod.expect("/readyz", 200)
            authorities = pod.run_dir / "edgewater-data" / "console" / "authorities.pem"
            trust = ssl.create_default_context(cafile=authorities)
            sign_in = {"user": "admin", "password": secrets["admin"]["password"].strip(), "port": postgres_port}
            qualified = "{name}.{namespace}".format(**service["metadata"])
            for name in ("edgewater-console", qualified, f"{qualified}.svc.cluster.local", "bi.example"):
                with contextlib.closing(http.client.HTTPConnection(name, web_port)) as page:
                    link = socket.create_connection(("127.0.0.1", web_port), DEADLINE_S)
                    page.sock = trust.wrap_socket(link, server_hostname=name)
                    page.request("GET", "/")
                    assert page.getresponse().status == 303  # It asks to sign in. An unknown name gets 403.
                tls = {"host": name, "hostaddr": "127.0.0.1", "sslmode": "verify-full", "sslrootcert": str(authorities)}
                with psycopg.connect(**tls, **sign_in) as connection:
                    assert connection.execute("SELECT (count(*) + 7) / 2 FROM public.readings").fetchone() == (3,)


def test_the_containers_commands_become_ready_ingest_rows_and_outlive_the_bucket(
    tmp_path: Path, secrets: dict[str, dict[str, str]]
) -> None:
    requires("minio")
    with contextlib.ExitStack() as stack, contextlib.ExitStack() as running_store:
        services = stack.enter_context(embedded_services(tmp_path))
        store = running_store.enter_context(Minio(tmp_path))
        store.make_bucket("plant")
        kafka = {
            "bootstrapServers": services.bootstrap_servers,
            "securityProtocol": "PLAINTEXT",
            "credentialsSecret": "",
        }
        addresses = {"kafka": kafka, "mqtt": {"url": services.mqtt_url}, "lake": {"endpoint": store.endpoint}}
        manifests = render(tmp_path, merge(ALL_SERVICES, addresses))
        secrets = secrets | {"s3": store.environment()}
        # Kubernetes starts all pods at once, so none may depend on another having started.
        pods = {name: stack.enter_context(start_pod(manifests, name, secrets, tmp_path / name)) for name in COMPONENTS}
        for pod in pods.values():
            pod.expect("/readyz", 200)

        def run_in_worker(*arguments: object) -> subprocess.CompletedProcess[str]:
            worker = pods["worker"]
            command, options = edgewater(*map(str, arguments)), {"cwd": worker.run_dir, "env": worker.environment}
            return subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False, **options)

        agent = ["agent", "run", ROOT / "examples" / "boiler.py", "--mqtt", services.mqtt_url, "--device", "pi"]
        stack.enter_context(ProbedService(tmp_path, "agent", agent))
        until(lambda: "pi" in run_in_worker("query", "SELECT DISTINCT device FROM heat").stdout.split())
        console = pods["console"]
        assert "correct horse" not in console.stderr_path.read_text()
        port = console.command[console.command.index("--port") + 1]
        trust = ssl.create_default_context(cafile=console.run_dir / "edgewater-data" / "console" / "authorities.pem")
        urllib.request.urlopen(f"https://localhost:{port}/", context=trust, timeout=DEADLINE_S).close()

        running_store.close()
        end_s = time.monotonic() + 3 * TIMEOUT_S

        def has_outlasted_the_timeout() -> bool:
            assert {name: answer for name, pod in pods.items() if (answer := pod.ask("/livez")) != OK} == {}
            return time.monotonic() > end_s

        until(has_outlasted_the_timeout, 2 * DEADLINE_S, poll_s=1)
        for name in ("worker", "alarms"):
            pods[name].expect("/readyz", 503)
        assert pods["bridge"].ask("/readyz") == OK
        stack.enter_context(store)
        for pod in pods.values():
            pod.expect("/readyz", 200)
            pod.read_log()
        status = run_in_worker("status")
        assert "edgewater-bridge-0" in status.stdout, status
        assert {name: pod.terminate() for name, pod in pods.items()} == dict.fromkeys(pods, 0)
