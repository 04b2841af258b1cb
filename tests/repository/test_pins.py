"""Everything that the project downloads has a fixed version."""

from tests.repository.sources import ROOT
from tools.supply_chain.locks import pinned


def test_every_requirements_file_and_pom_is_found_and_pinned():
    verdict = pinned(ROOT)
    assert verdict.passed, verdict
