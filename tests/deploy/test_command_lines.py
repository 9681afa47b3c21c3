"""Every command line that the deployment files can produce passes the real parsers."""

import json
import re
import runpy
import shlex
import socket
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from deploy_files import (
    CHART,
    DEPLOY,
    ROOT,
    Document,
    needs_outside_ci,
    read_compose,
    read_image_commands,
    read_unit,
    render_chart,
)
from typer.core import TyperCommand, TyperGroup
from typer.main import get_command

from dynamo_client.cli.commands.doctor import STOP_STATUSES

HOOKS = CHART / "files/hooks.py"
APPLICATIONS = {
    "dynamo": "dynamo_client.cli",
    "dynamo-node": "dynamo_node.cli.commands",
    "dynamo-ddb": "dynamo_ddb.cli.commands",
    "dynamo-shop": "dynamo_shop.cli.commands",
}
OTHER_PROGRAMS = {"cd", "chmod", "curl", "install", "python", "sleep", "test"}

SHOP = {"enabled": True, "smtp": "mail:587", "vaultKeySecretName": "vault"}
PLAIN = {
    "tls": {"mode": "disabled"},
    "backup": {"location": "s3://acme/a"},
    "shop": SHOP | {"provider": "provider:7902"},
}
SECURE = {
    "authorization": "required",
    "dynamodb": {"enabled": True, "allowHttp": True},
    "backup": {"location": "s3://acme/a", "trialEvery": ""},
}
EVERYTHING = SECURE | {
    "tls": {"secretName": "node", "adminSecretName": "root"},
    "region": "eu",
    "regions": [
        {"name": "eu", "release": "dynamo", "domain": "shop.svc.cluster.local", "replicas": 3}
    ],
    "cluster": {"id": "a" * 32, "existing": True},
    "placement": {"onePodPerHost": False},
    "encryption": {"secretName": "keys"},
    "backup": {"location": "s3://acme/a", "keySecretName": "keys", "fromRegions": "all"},
    "dynamodb": {
        "enabled": True,
        "httpsSecretName": "gateway",
        "backups": {"location": "s3://acme/b", "keySecretName": "keys"},
        "allowBuckets": ["exports", "imports/incoming"],
        "args": ["--workers=auto"],
    },
    "shop": SHOP
    | {
        "stripe": {"publishableKey": "pk_test_a", "secretName": "stripe"},
        "credentials": {"tlsSecretName": "shop-tls", "storeSecretName": "shop-store"},
    },
}


class Command(NamedTuple):
    words: list[str]
    env: dict[str, str]


def split_script(words: list[str]) -> Iterator[list[str]]:
    """Yield the commands of `sh -c SCRIPT`, or any other command itself."""
    if words[0] != "sh":
        yield words
        return
    for line in filter(None, re.split(r"\n|\|\||&&", words[2])):
        yield shlex.split(line.removeprefix("exec "))


def parse(command: Command) -> list[Document]:
    """Return the parameters of each of our programs in the command. Raises on a usage error."""
    parsed: list[Document] = []

    def parse_subcommand(group: TyperGroup, context: Any) -> Any:
        group.callback = None  # it may read files
        return invoke_group(group, context)

    invoke_group = TyperGroup.invoke
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(TyperGroup, "invoke", parse_subcommand)
        patch.setattr(TyperCommand, "invoke", lambda _, context: parsed.append(context.params))
        for name, value in command.env.items():
            patch.setenv(name, value)
        for path, *arguments in split_script(command.words):
            if (program := Path(path).name) not in OTHER_PROGRAMS:
                before = len(parsed)
                root = get_command(import_module(APPLICATIONS[program]).app)
                root.main(arguments, program, standalone_mode=False)
                assert len(parsed) == before + 1, command
    return parsed


def find_commands(document: object, env: dict[str, str]) -> Iterator[Command]:
    """Yield the commands of all containers, probes and hooks in Kubernetes objects."""
    if isinstance(document, dict):
        env = env | {each["name"]: each.get("value", "a") for each in document.get("env", ())}
        if "command" in document:
            words = [re.sub(r"\$\((\w+)\)", lambda m: env[m[1]], x) for x in document["command"]]
            yield Command(words, env)
        document = [*document.values()]
    if isinstance(document, list):
        for each in document:
            yield from find_commands(each, env)


def check_all(commands: list[Command], files: list[Path]) -> None:
    """Parse the commands, and confirm that they include every option that the files spell."""
    for command in commands:
        parse(command)
    text = re.sub(r"(?m)(^|\s)#.*|\{\{- /\*.*", "", "\n".join(map(Path.read_text, files)))
    options = re.compile(r"(?<![\w-])--[a-z][a-z-]+")
    rendered = " ".join(word for command in commands for word in command.words)
    assert {*options.findall(text)} <= {*options.findall(rendered)}
    manual = "".join(page.read_text() for page in (ROOT / "docs").rglob("*.md"))
    for name in {name for command in commands for name in command.env}:
        assert not name.startswith("DYNAMO_") or re.search(rf"\b{name}\b", manual), name


class TestChart:
    pytestmark = needs_outside_ci("helm")

    def test_all_commands_parse(self) -> None:
        releases = [[*render_chart(values).values()] for values in (PLAIN, SECURE, EVERYTHING)]
        check_all([*find_commands(releases, {})], [*(CHART / "templates").rglob("*.yaml")])

    @pytest.mark.parametrize(("revision", "is_checked"), [(None, True), (1, False), (2, True)])
    def test_a_repair_skips_only_its_own_check(
        self, revision: int | None, is_checked: bool
    ) -> None:
        objects = render_chart({"repairRevision": revision})
        assert (("Job", "dynamo-check") in objects) == is_checked
        assert ("Job", "dynamo-scale-down") in objects


class TestCompose:
    pytestmark = needs_outside_ci("docker-compose")

    def test_all_commands_parse(self) -> None:
        files = ["compose.yml", "secure/compose.yml", "dynamodb/compose.yml"]
        assert len([*(DEPLOY / "compose").rglob("compose.yml")]) == len(files)
        commands = [
            Command(each.get("command") or read_image_commands()[1], each.get("environment", {}))
            for count in (1, 2, 3)
            for each in read_compose(*files[:count])["services"].values()
            if each["image"].startswith("dynamo-kv:")
        ]
        check_all(commands, [DEPLOY / "compose" / file for file in files])


@pytest.mark.slow
def test_the_commands_of_the_units_parse() -> None:
    units = [*(DEPLOY / "systemd").glob("*.service")]
    assert len(units) == 3
    check_all([Command(*read_unit(unit.name)) for unit in units], units)


def run_hook(hook: str, replicas: int, doctor_status: int = 0) -> list[Command]:
    """Run one of the chart's hooks on a fake cluster of two, and return its commands."""
    members, commands = ["dynamo-0", "dynamo-1"], []

    def run(words: list[str], **_: object) -> subprocess.CompletedProcess[str]:
        commands.append(Command(words, {}))
        if "leave" in words:
            members.pop()
        status = doctor_status if {"doctor", "dynamo-1"} <= {*words} else 0
        return subprocess.CompletedProcess(words, status, json.dumps({"nodes": members}))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(subprocess, "run", run)
        patch.setattr(socket, "getaddrinfo", lambda *_: [])
        patch.setattr(sys, "argv", [HOOKS.name, hook, "dynamo", str(replicas), "service"])
        runpy.run_path(str(HOOKS), run_name="__main__")
    return commands


def test_the_commands_of_the_hooks_parse() -> None:
    check_all([*run_hook("check", 1), *run_hook("scale-down", 1)], [HOOKS])


def test_an_upgrade_is_refused_only_if_a_remaining_pod_is_unsafe_to_stop() -> None:
    with pytest.raises(SystemExit, match=r"dynamo-1.*repairRevision"):
        run_hook("check", 2, STOP_STATUSES["unsafe"])
    run_hook("check", 1, STOP_STATUSES["unsafe"])
    run_hook("check", 2, STOP_STATUSES["caution"])


@pytest.mark.parametrize(
    "line",
    [
        "dynamo --regions=eu backup schedule s3://acme/a",
        "dynamo backup schedule",
        "dynamo-ddb serve --port=http",
        "sh -c 'test -e keys || dynamo-node keys make keys'",
    ],
)
def test_a_wrong_command_is_noticed(line: str) -> None:
    with pytest.raises(Exception, match=r"No such|Missing|valid integer"):
        parse(Command(shlex.split(line), {}))


def test_the_image_has_the_extra_of_every_feature() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    for_contributors = {"bench", "dev", "examples", "fuzz", "peers"}
    (extras,) = re.findall(r"ARG EXTRAS=(.*)", (DEPLOY / "Dockerfile").read_text())
    assert "dynamo-kv[embedded]" in project["optional-dependencies"]["node"]
    installed = {*extras.split(","), "embedded"}
    assert installed == project["optional-dependencies"].keys() - for_contributors
