"""How a service says what it is and needs, and what the process that hosts it gives it.

    Service(name, tables, make, …) --dynamo-shop serve--> Host(calls, tables, peers) -> servicer

Every `servicer.py` ends with its `SERVICE`; `dynamo_shop.services` lists them all.
"""

import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, NamedTuple, TypeAlias

import grpc.aio

from dynamo_shop.runtime.calls import Calls
from dynamo_shop.runtime.peers import Peers
from dynamo_shop.store.read_models import ReadModel
from dynamo_shop.store.tables import Tables, TableSpec

WallClock: TypeAlias = Callable[[], int]
"""Milliseconds since 1970."""


def wall_ms() -> int:
    """The machine's clock."""
    return time.time_ns() // 1_000_000


@dataclass(frozen=True)
class Host:
    """What a process gives to the services that it runs."""

    calls: Calls
    tables: Tables
    peers: Peers
    """The other services; also those of the same process are called over gRPC."""
    wall_ms: WallClock = wall_ms


@dataclass(frozen=True)
class Service:
    """One service of the shop."""

    name: str
    """What `dynamo-shop serve` calls it."""
    grpc_names: tuple[str, ...]
    make: Callable[[Host], Any]
    """Its servicer."""
    register: Callable[[Any, grpc.aio.Server], None]
    """`add_…_to_server` of the generated code."""
    tables: tuple[TableSpec, ...] = ()
    read_models: tuple[ReadModel, ...] = ()
    """Those of its tables that can be made anew from the others."""
    needs: tuple[str, ...] = ()
    """The peers that it calls; while one of them is nowhere, its work is not begun."""
    work: Callable[[Any], Awaitable[None]] | None = None
    """What its servicer does beside calls, until it is cancelled."""


class Running(NamedTuple):
    """A service and its servicer."""

    service: Service
    servicer: Any
