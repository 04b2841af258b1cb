"""The error for a damaged identity names the file that is damaged."""

import shutil

import pytest

from edgewater.errors import SettingsError
from edgewater.tls.identity import AUTHORITIES, CERTIFICATE, KEY, client_context
from tests.support.data.certificates import Authority

DAMAGE = {
    "emptied": lambda path: path.write_bytes(b""),
    "zeroed": lambda path: path.write_bytes(bytes(path.stat().st_size)),
    "truncated": lambda path: path.write_bytes(path.read_bytes()[:100]),
    "removed": lambda path: path.unlink(),
}


@pytest.mark.parametrize("how", DAMAGE)
@pytest.mark.parametrize("name", [KEY, CERTIFICATE, AUTHORITIES])
def test_error_names_only_the_damaged_file(tmp_path, name, how):
    identity = Authority().identity(tmp_path / "device", "pump")
    DAMAGE[how](identity / name)

    with pytest.raises(SettingsError) as raised:
        client_context(identity)
    assert [file for file in (KEY, CERTIFICATE, AUTHORITIES) if file in str(raised.value)] == [name]


def test_key_of_another_certificate_is_a_mismatch(tmp_path):
    authority = Authority()
    identity = authority.identity(tmp_path / "device", "pump")
    shutil.copy(authority.identity(tmp_path / "other", "fan") / KEY, identity / KEY)

    with pytest.raises(SettingsError, match=r"certificate\.pem does not match its key"):
        client_context(identity)
