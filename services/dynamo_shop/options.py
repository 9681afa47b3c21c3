"""What several commands of `dynamo-shop` take, and how their processes log."""

import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Annotated, TypeAlias

import structlog
import typer

Seeds: TypeAlias = Annotated[
    str, typer.Option(envvar="DYNAMO_SEEDS", help="Nodes of the cluster, HOST:PORT[,…].")
]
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


def _peer(said: str) -> tuple[str, str]:
    name, _, address = said.partition("=")
    if not name or ":" not in address:
        raise typer.BadParameter(f"--peer {said!r} is not NAME=HOST:PORT")
    return name, address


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
