"""Read the files in deploy/, through the programs that users read them with."""

import json
import os
import re
import shlex
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

ROOT = Path(__file__).resolve().parents[2]
DEPLOY = ROOT / "deploy"
MONITORING = DEPLOY / "monitoring"
CHART = DEPLOY / "helm/dynamo"
UNIT = DEPLOY / "systemd/dynamo-node@.service"

Document = dict[str, Any]


def needs(*programs: str) -> list[pytest.MarkDecorator]:
    """Return the marks of a test that runs these programs."""
    missing = [program for program in programs if shutil.which(program) is None]
    skip = pytest.mark.skipif(bool(missing), reason=f"needs {', '.join(missing)}")
    return [pytest.mark.long, pytest.mark.external, pytest.mark.integration, skip]


def needs_outside_ci(*programs: str) -> list[pytest.MarkDecorator]:
    """Return the marks of a quick test that runs these programs. CI fails without them."""
    missing = [program for program in programs if shutil.which(program) is None]
    may_skip = bool(missing) and not os.getenv("CI")
    skip = pytest.mark.skipif(may_skip, reason=f"needs {', '.join(missing)}")
    return [pytest.mark.integration, skip]


def run_tool(*command: str | Path, stdin: str = "") -> str:
    """Return a program's output. Raises AssertionError with its output if it fails."""
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def render_chart(values: Document, *options: str) -> dict[tuple[str, str], Document]:
    """Return the objects of release `dynamo` in namespace `shop`, by kind and name."""
    command = ("helm", "template", "dynamo", CHART, "--namespace", "shop", "--values", "-")
    objects = yaml.safe_load_all(run_tool(*command, *options, stdin=json.dumps(values)))
    return {(each["kind"], each["metadata"]["name"]): each for each in objects if each}


def read_compose(*names: str) -> Document:
    """Return the merged Compose model, with all profiles."""
    files = [f"--file={DEPLOY / 'compose' / name}" for name in names]
    return json.loads(run_tool("docker-compose", *files, "--profile=*", "config", "--format=json"))


def read_unit(
    name: str, settings: dict[str, str] | None = None
) -> tuple[list[str], dict[str, str]]:
    """Return a unit's start command for the instance n1, and its environment.

    `settings` are its environment file; by default, the examples in its opening comment.
    """
    text = (DEPLOY / "systemd" / name).read_text()
    env = dict(re.findall(r'^Environment="?(\w+)=([^"\n]*)', text, re.MULTILINE))
    env |= settings or dict(re.findall(r"^#   (\w+)=(.*)$", text, re.MULTILINE))
    (line,) = re.findall(r"^ExecStart=(.*)$", text.replace("%i", "n1"), re.MULTILINE)
    line = re.sub(r"\$\{(\w+)\}", lambda found: shlex.quote(env[found[1]]), line)
    return shlex.split(re.sub(r"\$(\w+)", lambda found: env[found[1]], line)), env


def read_image_commands() -> tuple[list[str], list[str]]:
    """Return the Dockerfile's health check and start command."""
    found = re.findall(r"^\s*CMD (\[.*)$", (DEPLOY / "Dockerfile").read_text(), re.MULTILINE)
    health_check, start = map(json.loads, found)
    return health_check, start


def read_alerts() -> list[Document]:
    """Return the recording and alerting rules."""
    groups = yaml.safe_load((MONITORING / "alerts.yml").read_text())["groups"]
    return [rule for group in groups for rule in group["rules"]]


def read_dashboard_queries() -> list[str]:
    """Return the PromQL of every panel."""
    panels = json.loads((MONITORING / "grafana/dashboard.json").read_text())["panels"]
    return [target["expr"] for panel in panels for target in panel.get("targets", ())]


def read_shop_facts() -> Document:
    """Return what the chart knows about the shop's services."""
    return yaml.safe_load((CHART / "files/shop-services.yaml").read_text())
