"""Which caller may use which RPC, derived from the services' declarations."""

from collections.abc import Iterable

from dynamo_shop.domain.errors import CallerDenied
from dynamo_shop.runtime.service import Service
from dynamo_shop.security.credentials import GATEWAY, OPERATOR

_OPEN = ("grpc.health.", "grpc.reflection.")
"""Any holder of a certificate may call these."""
_USER, _PRIVACY = "user", ("ExportUserData", "EraseUserData")
"""Only the user service may call these RPCs, and it may call no others of the peers it `uses`."""


class AccessPolicy:
    """Denies by default: a service may call only the peers that it declares."""

    def __init__(self, services: Iterable[Service]) -> None:
        services = list(services)
        self._by_grpc_name = {name: each for each in services for name in each.grpc_names}
        self._peers = {each.name: {*each.needs, *each.uses} for each in services}
        self._peers |= {each.name: {*each.needs} for each in services if each.name == _USER}

    def check(self, caller: str, path: str) -> None:
        """Raises CallerDenied. `path` is `/package.Service/Method`."""
        _, grpc_name, method = path.split("/")
        if caller == OPERATOR or grpc_name.startswith(_OPEN):
            return
        service = self._by_grpc_name[grpc_name]
        if method in _PRIVACY:
            is_allowed = caller == _USER
        elif method in service.restricted:
            is_allowed = caller in service.restricted[method]
        elif caller == GATEWAY:
            is_allowed = service.name not in ("payment", "provider")
        else:
            is_allowed = service.name in ("config", *self._peers.get(caller, ()))
        if not is_allowed:
            raise CallerDenied(
                f"{caller} may not call {service.name}.{method}; use another certificate"
            )
