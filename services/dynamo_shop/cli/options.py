"""What several commands of `dynamo-shop` take, and how their processes log."""

import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Annotated, TypeAlias

import structlog
import typer

from dynamo_shop.services import ELSEWHERE, SERVICES

PEERS = (*SERVICES, *ELSEWHERE, "smtp")
"""What `--peer` may name."""

Seeds: TypeAlias = Annotated[
    str, typer.Option(envvar="DYNAMO_SEEDS", help="Nodes of the cluster, HOST:PORT[,…].")
]
Address: TypeAlias = Annotated[str, typer.Option(metavar="HOST:PORT", help="The shop.")]
Listen: TypeAlias = Annotated[str, typer.Option(help="Where to listen.")]
Port: TypeAlias = Annotated[int, typer.Option(min=0, max=65_535, help="Port; 0: any free one.")]
MetricsPort: TypeAlias = Annotated[
    int | None, typer.Option(min=1, max=65_535, help="Where Prometheus finds /metrics.")
]
ReadyFile: TypeAlias = Annotated[
    Path | None,
    typer.Option(help="Written when calls are answered: one JSON object; removed at the end."),
]
PeerOptions: TypeAlias = Annotated[
    list[str] | None,
    typer.Option(metavar="NAME=HOST:PORT", help="Where a service of another process is."),
]


def peers_of(said: Iterable[str] | None) -> dict[str, str]:
    """The addresses of `--peer`, by name."""
    return dict(_peer(each) for each in said or ())


def beside(shop: str) -> dict[str, str]:
    """Where `dynamo-shop up` has the vault and the provider of the shop at `--address`."""
    if not _is_address(shop):
        raise typer.BadParameter(f"--address {shop!r} is not HOST:PORT")
    host, _, port = shop.rpartition(":")
    return {"vault": f"{host}:{int(port) + 1}", "provider": f"{host}:{int(port) + 2}"}


def _peer(said: str) -> tuple[str, str]:
    name, _, address = said.partition("=")
    if not name or not _is_address(address):
        raise typer.BadParameter(f"--peer {said!r} is not NAME=HOST:PORT")
    if name not in PEERS:
        raise typer.BadParameter(f"--peer {name!r} is none of {', '.join(PEERS)}")
    return name, address


def _is_address(said: str) -> bool:
    host, _, port = said.rpartition(":")
    return bool(host) and port.isdecimal() and 0 < int(port) <= 65_535


def log_as_json() -> None:
    """From now on every line of the log is an object."""
    structlog.configure(
        processors=[
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True),
            structlog.processors.JSONRenderer(default=str),
        ],
        logger_factory=structlog.PrintLoggerFactory(sys.stderr),
    )
