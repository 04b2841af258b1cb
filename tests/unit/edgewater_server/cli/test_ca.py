"""The output and the errors of `edgewater ca` and `edgewater enroll`."""

import json
from pathlib import Path

import pytest

from edgewater.cli.main import main
from edgewater.tls.enrollment_messages import EnrollmentToken


def test_enroll_prints_only_the_token_and_list_does_not_reveal_it(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    ca = str(tmp_path / "ca")
    assert main(["ca", "list", "--dir", ca]) == 1
    assert f"edgewater ca init --dir {ca}" in capsys.readouterr().err
    with pytest.raises(SystemExit, match="2"):
        main(["ca", "init", "--dir", ca, "--certificate-life", "1s"])
    assert "is not a duration from 10s to 5y" in capsys.readouterr().err
    assert main(["ca", "init", "--dir", ca]) == 0
    capsys.readouterr()
    assert main(["enroll", "pump-7", "--ca", ca]) == 1
    assert "edgewater ca serve" in capsys.readouterr().err
    assert main(["enroll", "pump-7", "--ca", ca, "--url", "https://ca.example", "--life", "10min"]) == 0
    out, err = capsys.readouterr()
    assert EnrollmentToken.read(out).url == "https://ca.example"
    assert out.strip() not in err
    assert "only this machine" not in err
    assert main(["enroll", "pump-7", "--ca", ca, "--url", "https://127.0.0.1:8443"]) == 0
    assert "only this machine can reach" in capsys.readouterr().err
    assert main(["ca", "list", "--dir", ca]) == 0
    shown = capsys.readouterr().out
    assert "CA 1 issues certificates" in shown
    assert "token, not used yet" in shown
    assert main(["ca", "list", "--dir", ca, "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["tokens"][0]["name"] == "pump-7"
    assert main(["ca", "revoke", "pump-7", "--dir", ca]) == 0


def test_truncated_token_is_rejected_without_being_echoed(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["agent", "enroll", "edgewater-1-secret", "--identity", str(tmp_path / "identity")]) == 1
    err = capsys.readouterr().err
    assert "copy all that `edgewater enroll` printed" in err
    assert "secret" not in err
    assert not (tmp_path / "identity").exists()
