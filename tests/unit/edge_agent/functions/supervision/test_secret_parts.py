"""The parts of a secret are masked in what libraries print, and the rest of an error stays readable."""

import base64
import socket

import pytest
import requests

from edge_agent.functions.supervision.secret_masking import SecretMasker

TOKEN = "madeUp0123456789Token"  # noqa: S105 - test data


@pytest.mark.parametrize(
    "rest", [f"/hooks/{TOKEN}", f"/a b/é/{TOKEN}", f"/%7Ex/{TOKEN}?a=1", f"?code={TOKEN}&b=|", f"/bot12:{TOKEN}/send"]
)
def test_error_of_requests_keeps_the_host_and_loses_the_token(rest: str) -> None:
    with socket.socket() as closed, requests.Session() as session:
        closed.bind(("127.0.0.1", 0))
        port = closed.getsockname()[1]
        session.trust_env = False
        url = f"http://127.0.0.1:{port}{rest}"
        with pytest.raises(requests.ConnectionError, match=TOKEN) as raised:
            session.get(url, params={"more": "1"}, timeout=10)
    masker = SecretMasker([url])
    for masked in (masker.mask(str(raised.value)), masker.mask_error(str(raised.value))):
        assert "madeUp" not in masked
        assert f"host='127.0.0.1', port={port}" in masked
        assert "refused" in masked


@pytest.mark.parametrize(
    ("secret", "part"),
    [
        ("postgresql://anna:pl%40um@db/plant", "pl@um"),
        ("postgresql://anna:pl/u#m@db/plant", "pl/u#m"),
        ("https://anna:plum@hub/", base64.b64encode(b"anna:plum").decode()),
        (f"https://{TOKEN}@hub/", TOKEN),
        (f"https://{TOKEN}.example.org/", TOKEN.lower()),
        (f"https://hub/#{TOKEN}", TOKEN),
        ("https://hub/myalerts", "/myalerts"),
        ("https://hub/?apikey=plum&x=1", "plum"),
        ("host=db user=anna password='plum jam'", "plum jam"),
        ("HostName=hub;SharedAccessKey=cGx1bQ==", "cGx1bQ=="),
        ('{"user": "anna", "password": "pl\\"um"}', 'pl"um'),
        (f"Bearer {TOKEN}", TOKEN),
        ("anna:plum", "plum"),
    ],
)
def test_part_is_masked(secret: str, part: str) -> None:
    assert SecretMasker([secret]).mask(f"<{part}>") == "<***>"


@pytest.mark.parametrize(
    "secret",
    [
        "postgresql://anna:plum@db.example.org:5432/plant?sslmode=require",
        f"https://db.example.org/services/{TOKEN}?timeout=10",
        "redis://:ab@db.example.org/0",
        "db.example.org:5432",
        '{"user": "anna", "use_token": true, "key": ""}',
        "http://[",
    ],
)
def test_ordinary_words_stay(secret: str) -> None:
    text = "anna cannot reach db.example.org, port 5432: services of plant require a timeout of 10 (true, lib/0/a.py)"
    assert SecretMasker([secret]).mask_error(text) == text


def test_url_that_is_cut_short_is_masked_to_its_end() -> None:
    urls = [f"https://hooks.example.org/services/T0123ABCD/{token}" for token in (TOKEN, "another0123456789")]
    for url in urls:
        assert SecretMasker(urls).mask_error(f"404 for {url[:-10]}...") == "404 for ***..."
