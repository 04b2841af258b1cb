"""Notice where the election may have mistaken a standby for another site, or another site for a standby. No I/O."""

from collections.abc import Iterable
from typing import Literal

from edgewater.status.notices import Notice

from .election import Claim, Offer


def describe_namesakes(service: str, claim: Claim, others: Iterable[Offer]) -> list[Notice]:
    """Return at most one notice of each level about other services' mappings of this name that differ from it."""
    notices: dict[str, Notice] = {}
    level: Literal["warning", "note"]
    for offer in others:
        other = next((other for other in offer.claims if other.name == claim.name), None)
        if other is None:
            continue

        if not other.competes_with(claim):
            level = "note"
            detail = f"for different sources, so both run it{_advise_on_site(claim, other)}"
        elif other.source_ids == claim.source_ids:
            continue  # This is a proper standby.
        elif other.brokers != claim.brokers:
            level = "warning"
            detail = "and only one runs it, although their brokers differ; give a standby the same addresses"
        elif claim.is_http and other.source_ids:
            level = "warning"
            detail = (
                "and only one runs it, although their tokens or definitions differ; give a standby the same ones, or "
                "give an independent service its own [mapping] site"
            )
        else:
            continue

        first, second = sorted((service, offer.service))
        text = f"{first} and {second} have a mapping {claim.name} {detail}"
        notices[level] = Notice(level=level, kind="standby", name=claim.name, text=text)
    return list(notices.values())


def _advise_on_site(claim: Claim, other: Claim) -> str:
    """Return the advice for independent mappings. With one `site`, only one of them would read its source."""
    if claim.brokers and other.brokers:
        return "; that is right for two brokers; only if both reach one broker, give them the same [mapping] site"
    if claim.is_http and other.is_http:
        return "; for a standby, give both the same tokens and definition"
    return ""
