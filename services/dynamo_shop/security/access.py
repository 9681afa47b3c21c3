"""Which caller may use which RPC in a secured shop."""

import tomllib
from collections.abc import Iterable, Mapping
from functools import cache
from importlib.resources import files

from dynamo_shop.domain.errors import CallerDenied
from dynamo_shop.runtime.service import Service
from dynamo_shop.security.credentials import OPERATOR

_OPEN = ("/grpc.health.", "/grpc.reflection.", "/shop.v1.ConfigService/GetConfig")
"""Any holder of a certificate may call these."""


@cache
def load_grants() -> Mapping[str, frozenset[str]]:
    """Map each caller to its RPCs, such as `cart.GetCart`."""
    callers = tomllib.loads(files("dynamo_shop.security").joinpath("grants.toml").read_text())
    return {
        caller: frozenset(f"{peer}.{method}" for peer in peers for method in peers[peer])
        for caller, peers in callers.items()
    }


class AccessPolicy:
    """Denies every call that grants.toml does not list, except the operator's."""

    def __init__(self, services: Iterable[Service]) -> None:
        self._names = {name: each.name for each in services for name in each.grpc_names}
        self._grants = load_grants()

    def check(self, caller: str, path: str) -> None:
        """Raises CallerDenied. `path` is `/package.Service/Method`."""
        if caller == OPERATOR or path.startswith(_OPEN):
            return
        _, grpc_name, method = path.split("/")
        rpc = f"{self._names[grpc_name]}.{method}"
        if rpc not in self._grants.get(caller, ()):
            raise CallerDenied(f"{caller} may not call {rpc}; use another certificate")
