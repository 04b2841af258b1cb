"""Render the Helm chart, and do a kubelet's work for its containers: fill in their variables and write their files."""

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml

from tests.support.processes import ROOT
from tests.support.services.kubernetes import run

CHART = ROOT / "deploy" / "helm" / "edgewater"
Manifest = dict[str, Any]


def render(home: Path, values: Mapping[str, Any], release: str = "edgewater") -> list[Manifest]:
    """Return the chart's objects."""
    text = run(home, "helm", "template", release, CHART, "--values", "-", stdin=json.dumps(values))
    return [manifest for manifest in yaml.safe_load_all(text) if manifest]


def list_workloads(manifests: list[Manifest]) -> dict[str, Manifest]:
    """Return the Deployments and StatefulSets by component."""
    workloads = [manifest for manifest in manifests if manifest["kind"] in ("Deployment", "StatefulSet")]
    return {workload["metadata"]["labels"]["app.kubernetes.io/component"]: workload for workload in workloads}


@dataclass
class Container:
    """The arguments and variables of a container, whose paths have been moved into a folder."""

    arguments: list[str]
    environment: dict[str, str]


def prepare_container(
    manifests: list[Manifest], component: str, secrets: Mapping[str, Mapping[str, str]], root: Path, ordinal: int = 0
) -> Container:
    """Create the volumes of a pod of the component below `root`. Fail if a Secret or one of its keys is missing."""
    workload = list_workloads(manifests)[component]
    pod = workload["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    maps = {item["metadata"]["name"]: item["data"] for item in manifests if item["kind"] == "ConfigMap"}
    files = {claim["metadata"]["name"]: {} for claim in workload["spec"].get("volumeClaimTemplates", [])}
    for volume in pod["volumes"]:
        if "secret" in volume:
            files[volume["name"]] = secrets[volume["secret"]["secretName"]]
        else:
            files[volume["name"]] = maps[volume["configMap"]["name"]] if "configMap" in volume else {}
    for mount in container["volumeMounts"]:
        (folder := root / mount["mountPath"][1:]).mkdir(parents=True, exist_ok=True)
        for name, text in files[mount["name"]].items():
            (folder / name).write_text(text)

    def move(text: str) -> str:
        if not text.startswith("/"):
            return text
        moved = root / text[1:]
        assert moved.exists() or text.startswith("/data/"), f"{component} has no {text}"
        return str(moved)

    environment = {}
    for variable in container["env"]:
        source = variable.get("valueFrom", {})
        if reference := source.get("secretKeyRef"):
            environment[variable["name"]] = secrets[reference["name"]][reference["key"]]
        elif source == {"fieldRef": {"fieldPath": "status.podIP"}}:
            environment[variable["name"]] = f"127.0.0.{2 + ordinal}"
        elif source:
            assert source == {"fieldRef": {"fieldPath": "metadata.name"}}
            suffix = str(ordinal) if workload["kind"] == "StatefulSet" else "7d9f8b6c5d-x2k4q"
            environment[variable["name"]] = f"{workload['metadata']['name']}-{suffix}"
        else:
            environment[variable["name"]] = _expand(move(variable["value"]), environment)
    arguments = [_expand(move(word), environment) for word in container["args"]]
    return Container(arguments, environment)


def _expand(text: str, environment: dict[str, str]) -> str:
    """Replace references to earlier variables, as Kubernetes does."""
    return re.sub(r"\$\((\w+)\)", lambda match: environment[match[1]], text)
