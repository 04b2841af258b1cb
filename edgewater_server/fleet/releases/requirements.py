"""Turn the dependencies in a header into the requirements to resolve. This module is the adapter for `packaging`."""

from collections.abc import Iterable, Iterator
from importlib import metadata

from packaging.requirements import InvalidRequirement, Requirement
from packaging.specifiers import InvalidSpecifier, SpecifierSet
from packaging.utils import canonicalize_name

from edgewater.errors import RejectError, quote_value
from edgewater.protocol.releases import Platform

AGENT_PACKAGES = ("edgewater", "msgspec")
"""A function's process has imported these before it loads the file, so they are always the agent's."""


def list_requirements(dependencies: Iterable[str]) -> tuple[str, ...]:
    """Return the sorted requirements. `edgewater[modbus]` stands for the packages of that extra.

    Raise RejectError if a dependency is invalid or names a URL.
    """
    requirements: set[str] = set()
    for text in dependencies:
        try:
            requirement = Requirement(text)
        except InvalidRequirement as error:
            reason = str(error).splitlines()[0]
            raise RejectError(f"the dependency {quote_value(text)} is invalid: {reason}; correct it") from None
        if requirement.url:
            raise RejectError(
                f"the dependency {quote_value(text)} names a URL; put its wheel in a folder (`pip wheel -w FOLDER`), "
                f"depend on {requirement.name}, and add --find-links FOLDER"
            )
        name = canonicalize_name(requirement.name)
        if name == "edgewater":
            for extra in requirement.extras:
                requirements.update(_expand_extra(extra))
        elif name not in AGENT_PACKAGES:
            requirements.add(str(requirement))
    return tuple(sorted(requirements))


def find_ignored_pins(dependencies: Iterable[str]) -> Iterator[str]:
    """Describe each requirement for one of AGENT_PACKAGES that an agent of this version does not meet."""
    for text in dependencies:
        try:
            requirement = Requirement(text)
        except InvalidRequirement:
            continue  # The resolver has accepted it, and some old wheels spell versions in ways that only it reads.
        name = canonicalize_name(requirement.name)
        if name not in AGENT_PACKAGES or "extra" in str(requirement.marker):
            continue
        version = metadata.version(name)
        if not requirement.specifier.contains(version, prereleases=True):
            yield f"asks for {name}{requirement.specifier}, but functions get the agent's own {name} ({version} here)"


def _expand_extra(extra: str) -> Iterator[str]:
    extras = ("http", "modbus", "opcua")
    if extra not in extras:
        raise RejectError(f"edgewater[{extra}] is not for functions; their extras are {', '.join(extras)}")
    for requirement in map(Requirement, metadata.requires("edgewater") or ()):
        if requirement.marker and requirement.marker.evaluate({"extra": extra}):
            yield f"{requirement.name}{requirement.specifier}"


def check_python_versions(requires_python: str, platforms: Iterable[Platform]) -> None:
    """Raise RejectError if `requires_python` is invalid or excludes the Python of one of the platforms."""
    try:
        specifiers = SpecifierSet(requires_python)
    except InvalidSpecifier:
        raise RejectError(f'requires-python is {quote_value(requires_python)}; write it like ">=3.11"') from None
    for platform in platforms:
        # Devices do not report the patch level.
        if not any(f"{platform.python}.{patch}" in specifiers for patch in range(50)):
            raise RejectError(
                f"requires-python is {quote_value(requires_python)}, but there are targets on {platform}; "
                "change the header, or leave those devices out of --to"
            )
