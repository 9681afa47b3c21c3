"""Options and logging setup shared by the commands."""

import re
from collections.abc import Iterable
from pathlib import Path
from typing import Annotated, TypeAlias

import typer

from dynamo_shop.runtime.service import Service
from dynamo_shop.services.registry import DEFAULT_PEERS, SERVICES

DEFAULT_SEEDS = "127.0.0.1:7400"
PEERS = (*SERVICES, *DEFAULT_PEERS, "smtp")
"""The names that `--peer` accepts."""

Seeds: TypeAlias = Annotated[
    str, typer.Option(envvar="DYNAMO_SEEDS", help="Nodes to connect to, as HOST:PORT[,...].")
]
Regions: TypeAlias = Annotated[
    str | None,
    typer.Option(
        metavar="NAME[,…]",
        envvar="DYNAMO_REGIONS",
        help="The store's regions to use, in failover order. By default the first seed's is first.",
    ),
]
Address: TypeAlias = Annotated[str, typer.Option(metavar="HOST:PORT", help="Address of the shop.")]
Encoding: TypeAlias = Annotated[
    str, typer.Option(metavar="NAME", help="The file's text encoding, such as cp1252 or utf-16.")
]
Listen: TypeAlias = Annotated[str, typer.Option(help="Address to listen on.")]
AllowUnauthenticated: TypeAlias = Annotated[
    bool,
    typer.Option(
        "--allow-unauthenticated",
        envvar="DYNAMO_SHOP_ALLOW_UNAUTHENTICATED",
        help="Trust the network: listen beyond loopback without authenticating callers.",
    ),
]
Port: TypeAlias = Annotated[
    int, typer.Option(min=0, max=65_535, help="Port to listen on; 0 picks a free one.")
]
MetricsPort: TypeAlias = Annotated[
    int | None, typer.Option(min=1, max=65_535, help="Serve Prometheus /metrics on this port.")
]
ReadyFile: TypeAlias = Annotated[
    Path | None,
    typer.Option(help="Write pid, host and port here as JSON when ready; removed on exit."),
]
PeerOptions: TypeAlias = Annotated[
    list[str] | None,
    typer.Option(metavar="NAME=HOST:PORT", help="Address of a service in another process."),
]


def parse_peers(options: Iterable[str] | None) -> dict[str, str]:
    return dict(_parse_peer(each) for each in options or ())


def parse_regions(text: str | None) -> tuple[str, ...]:
    names = () if text is None else tuple(name.strip() for name in text.split(","))
    if not all(names) or len(set(names)) < len(names):
        raise typer.BadParameter(f"{text!r} is not a list of distinct regions, such as eu,us")
    return names


def find_service(name: str) -> Service:
    if name not in SERVICES:
        raise typer.BadParameter(f"unknown service {name!r}; choose from {', '.join(SERVICES)}")
    return SERVICES[name]


def check_address(address: str, option: str = "--address") -> None:
    if not _is_address(address):
        raise typer.BadParameter(f"{option} {address!r} is not HOST:PORT")


def check_public_url(url: str) -> str:
    if not re.fullmatch(r"https?://(\[[\da-f:]+\]|[\w.-]+)(:\d{1,5})?/?", url, re.ASCII):
        raise typer.BadParameter(f"{url!r} is not a site's address, such as https://shop.example")
    return url


def derive_peer_addresses(shop: str) -> dict[str, str]:
    """Return the vault and provider addresses that `up` uses with this shop address."""
    check_address(shop)
    host, _, port = shop.rpartition(":")
    return {"vault": f"{host}:{int(port) + 1}", "provider": f"{host}:{int(port) + 2}"}


def _parse_peer(text: str) -> tuple[str, str]:
    name, _, address = text.partition("=")
    if not name or not _is_address(address):
        raise typer.BadParameter(f"--peer {text!r} is not NAME=HOST:PORT")
    if name not in PEERS:
        raise typer.BadParameter(f"unknown --peer {name!r}; choose from {', '.join(PEERS)}")
    return name, address


def _is_address(text: str) -> bool:
    host, _, port = text.rpartition(":")
    return bool(host) and port.isdecimal() and 0 < int(port) <= 65_535
