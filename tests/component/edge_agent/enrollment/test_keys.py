"""Keys and signing requests on machines that lack `openssl`, `cryptography`, or both."""

import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from edge_agent.enrollment import keys
from edgewater.errors import StopError
from edgewater_server.fleet.ca.x509 import derive_public_key, extract_request_key
from tests.support.required import requires


def assert_that_the_ca_accepts_a_request(folder: Path) -> None:
    key = folder / "key.pem"
    key.write_text(keys.make_key())
    assert extract_request_key(keys.make_request(key)) == derive_public_key(key.read_text())


def test_request_is_made_without_openssl(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    assert_that_the_ca_accepts_a_request(tmp_path)

    (tmp_path / "key.pem").write_text("damaged")
    with pytest.raises(StopError, match=r"key\.pem is not a usable key; delete it"):
        keys.make_request(tmp_path / "key.pem")


@pytest.mark.parametrize("platform", ["linux", "win32"])
def test_openssl_suffices_without_the_library(monkeypatch: pytest.MonkeyPatch, platform: str) -> None:
    requires("openssl")
    monkeypatch.setattr(keys, "sys", SimpleNamespace(platform=platform))
    monkeypatch.setitem(sys.modules, "cryptography", None)

    assert "BEGIN PRIVATE KEY" in keys.make_key()


def test_only_linux_prefers_its_openssl(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "openssl").write_text("#!/bin/sh\nexit 1\n")
    (tmp_path / "openssl").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(StopError, match="openssl genpkey failed"):
        keys.make_key()

    monkeypatch.setattr(keys, "sys", SimpleNamespace(platform="darwin"))
    assert_that_the_ca_accepts_a_request(tmp_path)


@pytest.mark.parametrize(("platform", "advice"), [("linux", "apt-get install openssl"), ("win32", r"\[deploy\]")])
def test_machine_with_neither_gets_advice_for_its_system(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, platform: str, advice: str
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(keys, "sys", SimpleNamespace(platform=platform))
    monkeypatch.setitem(sys.modules, "cryptography", None)

    with pytest.raises(StopError, match=advice):
        keys.make_key()
