"""The guide and the files that it describes agree. `.ci/deploy` runs them."""

import re
import shutil
from dataclasses import replace
from pathlib import Path

import yaml
from deploy_files import DEPLOY, ROOT, Document
from stage.guide import add_node, read_block

from dynamo_node.config.loader import load, parse
from dynamo_node.network.exposure import check_exposure

COMPOSE = DEPLOY / "compose"


def read_services(file: Path) -> Document:
    return yaml.safe_load(file.read_text())["services"]


def test_an_added_node_is_listed_and_secured_like_the_others(tmp_path: Path) -> None:
    add_node(shutil.copytree(COMPOSE, tmp_path, dirs_exist_ok=True))
    for directory in (tmp_path, tmp_path / "secure"):
        assert load(directory / "cluster.yml").node("n4").address == "n4"
        services = read_services(directory / "compose.yml")
        services["n3"].pop("ports", None)
        assert yaml.dump(services["n4"]) == yaml.dump(services["n3"]).replace("n3", "n4")


def test_compose_has_the_tables_of_make_run() -> None:
    local, plain, secure = (
        [replace(table, id=1) for table in load(directory / "cluster.yml").tables]
        for directory in (ROOT, COMPOSE, COMPOSE / "secure")
    )
    assert local == plain == secure


def test_one_service_builds_the_image_and_none_pulls_it() -> None:
    ours = [
        (name, service)
        for file in COMPOSE.rglob("compose.yml")
        for name, service in read_services(file).items()
        if service.get("image", "").startswith("dynamo-kv:")
    ]
    assert [name for name, service in ours if "build" in service] == ["n1"]
    (tag,) = {*re.findall(r"dynamo-kv:\S+", read_block("Kubernetes"))}
    assert {(each["image"], each["pull_policy"]) for _, each in ours} == {(tag, "never")}


def test_the_guides_nodes_authenticate_their_clients() -> None:
    config = parse(read_block("Write cluster.yml", "yaml"))
    check_exposure(config.security, config.nodes[0], allows_unauthenticated=False)


def test_the_guides_hosts_do_not_listen_on_their_own_names() -> None:
    config = parse(read_block("Write cluster.yml", "yaml"))
    assert {node.listens_at for node in config.nodes} == {"0.0.0.0"}
