"""A release's hosts stay in their cluster, and agree with today's on the project. See `write_hosts_sample.py`."""

import json
import ssl
import time
from contextlib import closing

import msgspec
import pytest

from edgewater.errors import FencedError
from edgewater_server.fleet.ca.authority import CertificateAuthority
from edgewater_server.fleet.ca.host_list import list_hosts
from edgewater_server.fleet.ca.host_messages import HOST_SERVICES, HostRetiredError, SyncRequest
from edgewater_server.fleet.ca.host_service import sync_host
from edgewater_server.stack.hosts import host_files
from lake.commits import open_commits
from lake.snapshots.progress import ProgressStore
from stream_jobs.cluster.digests import compute_digest, decode_digests, describe_difference
from stream_jobs.cluster.hosts import read_cluster
from stream_jobs.cluster.lake_digests import DIGESTS_POSITION, guard_job
from tests.compatibility.releases.samples import releases_with, unpacked
from tests.compatibility.releases.write_hosts_sample import BROKER_PORT, compute_digests

DAY_S = 86_400
HOSTS = [("first", "first.example:8883", True), ("b", "b.example:8883", True)]


@pytest.fixture(params=releases_with("hosts.tar.xz"), ids=lambda release: release.name)
def sample(request, tmp_path):
    return unpacked(request.param, "hosts", tmp_path)


@pytest.fixture
def exchange(sample, monkeypatch):
    """The release's exchange. The clock is set back to it, because the certificates have expired since."""
    recorded = json.loads((sample / "sync.json").read_bytes())
    monkeypatch.setattr(time, "time", lambda: recorded["at_s"])
    return recorded


@pytest.fixture
def authority(sample, exchange):
    with closing(CertificateAuthority(sample / "first" / "ca")) as opened:
        yield opened


def describe_hosts(hosts):
    return [(host.name, host.broker, host.is_up_to_date) for host in hosts]


def send_released_request(authority, host_folder, exchange, after_days=0):
    der = ssl.PEM_cert_to_DER_cert((host_folder / "cluster/host/certificate.pem").read_text())
    request = msgspec.convert(exchange["request"], SyncRequest)
    return sync_host(authority, der, request, exchange["at_s"] + after_days * DAY_S)


def read_files(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def read_stored_digests(sample):
    with open_commits(sample / "first" / "lake") as lake:
        return decode_digests(ProgressStore(lake.storage, lake.list_positions()).read_state(DIGESTS_POSITION))


def test_both_hosts_and_the_ca_list_the_hosts_without_the_retired_one(sample, authority):
    assert describe_hosts(list_hosts(authority)) == HOSTS
    for name in ("first", "b"):
        cluster = read_cluster(sample / name)
        assert (cluster.own_name, describe_hosts(cluster.hosts)) == (name, HOSTS)


def test_ca_answers_a_released_host_as_the_release_did(sample, authority, exchange):
    response = json.loads(msgspec.json.encode(send_released_request(authority, sample / "b", exchange)))

    released = exchange["response"]
    for old, new in zip(released.pop("hosts"), response["hosts"], strict=True):
        assert old.items() <= new.items()
    assert released.items() <= response.items()


def test_ca_renews_the_certificates_of_a_released_host(sample, authority, exchange):
    response = send_released_request(authority, sample / "b", exchange, after_days=61)

    assert response.host_certificate
    assert response.certificates.keys() == set(HOST_SERVICES)


def test_retired_host_stays_retired(sample, authority, exchange):
    with pytest.raises(HostRetiredError, match="host:c was retired"):
        send_released_request(authority, sample / "c", exchange)


def test_further_host_describes_its_folder_as_the_release_did_and_keeps_it(sample, exchange, monkeypatch):
    requests = []

    def answer_as_released(context, url, path, request, kind):
        requests.append(request)
        return msgspec.convert(exchange["response"], kind)

    folder = sample / "b"
    files = read_files(folder)
    assert host_files.has_all_files(folder)

    monkeypatch.setattr(host_files, "ask_ca", answer_as_released)
    host_files.fetch_host_files(folder, BROKER_PORT)

    (request,) = requests
    released = exchange["request"]
    assert released["digests"].items() <= request.digests.items()
    for service, key in released["services"].items():
        assert request.services[service].certificate == key["certificate"]
    assert files.items() <= read_files(folder).items()
    assert host_files.read_text_or_empty(folder / host_files.PASSWORDS_FILE).count("shelly-7") == 1


def test_project_has_the_digests_that_the_release_stored(sample):
    stored, own = read_stored_digests(sample), compute_digests(sample / "project")

    assert stored.jobs.keys() == {"totals.py", "means.sql"}
    assert own.jobs == stored.jobs
    assert own.agrees_on(stored, *stored.parts)
    assert describe_difference("b", own, stored) is None


def test_lake_accepts_only_the_version_of_a_job_that_the_release_stored(sample):
    def write_as_job():
        digest = compute_digest(compute_digests(sample / "project").jobs["totals.py"])
        with open_commits(sample / "first" / "lake") as lake:
            position = ProgressStore(lake.storage, lake.list_positions()).update_state("sample", 0, b"state")
            guard_job(lake, digest).write({}, [position])

    write_as_job()

    (sample / "project" / "units.py").write_text("FACTOR = 1\n")
    with pytest.raises(FencedError, match="does not run this version"):
        write_as_job()
