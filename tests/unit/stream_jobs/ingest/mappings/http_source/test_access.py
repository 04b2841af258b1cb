"""Test the settings of HTTP mappings: tokens, plain HTTP and trusted proxies. Nothing here opens a port."""

import pytest

from edgewater.errors import SettingsError
from stream_jobs.ingest.mappings.http_source.access import HttpAccess
from stream_jobs.ingest.mappings.http_source.refusals import RefusedRequestError
from stream_jobs.ingest.mappings.settings import MappingSettings
from tests.support.data.mapped_rows import make_decoder


def make_mapping(lines='http_token = "env:TEST_TOKEN"'):
    return make_decoder(f'device = "d"\n{lines}').mapping


@pytest.fixture(autouse=True)
def _token(monkeypatch):
    monkeypatch.setenv("TEST_TOKEN", "hunter2-hunter2-hunter2")
    monkeypatch.setenv("TEST_SHORT_TOKEN", "hunter2")


@pytest.mark.parametrize(
    ("lines", "reason"),
    [
        ('http_token = "hunter2-hunter2-hunter2"', '"file:PATH" or "env:NAME"'),
        ('http_token = ["hunter2"]', '"file:PATH" or "env:NAME"'),
        ('http_token = "env:TEST_SHORT_TOKEN"', "at least 16"),
        ('http_token = "env:TEST_NO_TOKEN"', "set it for the mapping service"),
        ('http_token = "env:TEST_TOKEN"\nkafka = "a"', "write two mappings"),
        ('http_token = "env:TEST_TOKEN"\ntopic = "/hooks/+"', "remove that slash"),
    ],
)
def test_invalid_mapping_is_rejected_without_showing_its_token(lines, reason):
    with pytest.raises(SettingsError, match=reason) as error:
        HttpAccess(MappingSettings(), [make_mapping(lines)])
    assert "hunter2" not in str(error.value)


def test_two_mappings_cannot_share_a_token():
    with pytest.raises(SettingsError, match="the same token"):
        HttpAccess(MappingSettings(), [make_mapping(), make_mapping()])


def test_other_machines_need_tls_a_proxy_or_explicit_consent(tmp_path):
    with pytest.raises(SettingsError, match="in plain text"):
        HttpAccess(MappingSettings(http_host="0.0.0.0"), [make_mapping()])
    with pytest.raises(SettingsError, match=r"cannot load certificate\.pem"):
        HttpAccess(MappingSettings(http_host="0.0.0.0", http_certificate_dir=str(tmp_path)), [make_mapping()])
    assert HttpAccess(MappingSettings(http_host="0.0.0.0", http_allow_plain=True), [make_mapping()]).tls is None


def test_trusted_proxies_exclude_every_other_machine():
    access = HttpAccess(MappingSettings(http_host="0.0.0.0", http_trusted_proxies="192.0.2.0/28"), [make_mapping()])
    for host in ("192.0.2.7", "::ffff:192.0.2.7", "127.0.0.1"):
        access.check_peer(host)
    for host in ("192.0.2.16", ""):
        with pytest.raises(RefusedRequestError, match="send through the proxy"):
            access.check_peer(host)
