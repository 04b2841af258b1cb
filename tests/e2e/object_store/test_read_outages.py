"""Test each way of reading data files while the object store is unavailable."""

import uuid

import pytest

import lake
from edgewater.errors import RejectError, RetryError
from edgewater.status.health import process_health
from edgewater.status.service_environment import TIMEOUT_S
from lake.backup import find_damage
from lake.query.errors import QueryTimeoutError
from lake.stores import retries, small_files
from lake.stores.object_store_url import REQUEST_TIMEOUT_S
from lake.views.file_summaries import read_time_ranges
from tests.support.cases import extended_except
from tests.support.data.lake_rows import readings
from tests.support.faults.fault_proxy import FaultProxy, Faults

ROWS = 6
OUTAGE = "the object store is unavailable"


@pytest.fixture
def proxy(moto, monkeypatch):
    for name, value in moto.environment().items():
        monkeypatch.setenv(name, value)
    with FaultProxy(moto.port, Faults(1)) as server:
        monkeypatch.setenv("AWS_ENDPOINT_URL", server.endpoint)
        yield server


@pytest.fixture
def here(request, moto, proxy, monkeypatch):
    """Yield a lake with one unread data file. Without a parameter, pyarrow does not retry, which saves its delays."""
    if not hasattr(request, "param"):
        monkeypatch.setattr("lake.stores.store_filesystem._ATTEMPTS", 1)
    monkeypatch.setattr(small_files, "_lakes", set())
    bucket = f"outage-{uuid.uuid4().hex}"
    moto.make_bucket(bucket)
    with lake.open(f"s3://{bucket}/lake", create=True) as handle:
        handle.commit({"readings": readings(ROWS)})
        yield handle


@pytest.fixture
def snapshot(here):
    snapshot = here._commits.snapshot()
    assert len(snapshot.files("readings")) == 1
    return snapshot


def query(snapshot):
    return len(snapshot.query("FROM readings")) == ROWS


def query_with_cache(snapshot):
    small_files.cache_small_files(snapshot._storage.location(""))
    return query(snapshot)


def list_devices(snapshot):
    return snapshot.devices() == readings(ROWS)["device"].unique().to_pylist()


def read_time_range(snapshot):
    return read_time_ranges(snapshot.files("readings"), snapshot._storage.filesystem())[0].rows == ROWS


every_read = pytest.mark.parametrize(
    "read", extended_except([query, query_with_cache, list_devices, read_time_range], query)
)


@every_read
@pytest.mark.parametrize("fault", extended_except(["reset", "errors"], "reset"))
def test_read_succeeds_after_a_short_outage(snapshot, proxy, read, fault):
    proxy.faults = Faults(1, only=".parquet", times=3, **{fault: 1.0})
    assert read(snapshot)
    assert proxy.counts[fault] == 3


def test_backup_succeeds_after_a_short_outage(here, proxy, tmp_path):
    pinned = here._commits.pin_for_backup()
    pinned.copy_states(tmp_path)
    proxy.faults = Faults(1, only="-0.parquet", times=3, reset=1.0)
    pinned.copy_to(tmp_path, None, pytest.fail)
    assert proxy.counts["reset"] == 3
    assert list(find_damage(tmp_path)) == []


@every_read
def test_long_outage_is_a_retry_error(snapshot, proxy, monkeypatch, read):
    monkeypatch.setattr(retries, "RETRY_S", 0.3)
    proxy.faults = Faults(1, only=".parquet", reset=1.0)
    with pytest.raises(RetryError, match=f"{OUTAGE}.*NETWORK_CONNECTION"):
        read(snapshot)


@every_read
def test_denied_access_is_not_retried(snapshot, proxy, read):
    proxy.faults = Faults(1, only=".parquet", refused=1.0)
    with pytest.raises((RejectError, OSError), match="ACCESS_DENIED"):
        read(snapshot)
    assert proxy.counts["refused"] <= 2  # The cache leaves the error to the query.


def test_outage_during_a_large_result_is_a_retry_error(snapshot, proxy):
    sql = "SELECT range AS number FROM range(20_000_000) UNION ALL SELECT row FROM readings"
    with snapshot.stream(sql, batch_rows=10_000) as result:
        proxy.faults = Faults(1, only=".parquet", reset=1.0)
        with pytest.raises(RetryError, match=OUTAGE):
            sum(batch.num_rows for batch in result)


def test_time_limit_ends_the_retries(snapshot, proxy, monkeypatch):
    monkeypatch.setattr(retries, "RETRY_S", 3600)
    proxy.faults = Faults(1, only=".parquet", reset=1.0)
    with pytest.raises((RetryError, QueryTimeoutError)):  # The limit may interrupt an attempt.
        snapshot.query("FROM readings", timeout_s=1)


def test_error_that_quotes_an_outage_is_an_error_of_the_query(snapshot):
    with pytest.raises(RejectError, match="Could not convert"):
        snapshot.query("SELECT (device || ': AWS Error SLOW_DOWN during GetObject operation')::INT FROM readings")


@pytest.mark.parametrize("here", ["with pyarrow's retries"], indirect=True)
def test_requests_before_a_heartbeat_can_time_out_within_the_liveness_timeout(snapshot, proxy, monkeypatch):
    monkeypatch.setattr(retries, "RETRY_S", 0.01)
    requests_at_heartbeats = []
    monkeypatch.setattr(process_health, "note_outage", lambda: requests_at_heartbeats.append(proxy.counts["reset"]))
    proxy.faults = Faults(1, only=".parquet", reset=1.0)
    with pytest.raises(RetryError, match=OUTAGE):
        snapshot.query("FROM readings")
    (requests,) = requests_at_heartbeats
    longest_delays_s = 2 ** (requests - 1) - 1
    assert requests > 1
    assert requests * REQUEST_TIMEOUT_S + longest_delays_s < TIMEOUT_S
