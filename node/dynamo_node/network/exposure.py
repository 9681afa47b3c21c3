"""Keep a node that serves anonymous clients on loopback. All its ports share one address.

The operator's consent is an option with an environment variable, not a key of cluster.yml: earlier
releases refuse unknown keys and options but ignore variables, so a rollback needs no edit.
"""

from dynamo.config import ConfigError, NodeConfig, SecurityConfig
from dynamo.errors import InvalidRequest
from dynamo.toolkit.process.exposure import check_unauthenticated_listener


def check_exposure(
    security: SecurityConfig, node: NodeConfig, *, allows_unauthenticated: bool
) -> None:
    """Raise ConfigError if other machines could use the node without proving who they are."""
    if security.tls is None:
        cause = "has no TLS"
        remedy = "configure security.tls (see `dynamo-node certs --help`)"
    elif security.tls.mode == "optional":
        cause = "accepts plaintext"
        remedy = "set security.tls.mode to required"
    elif not security.requires_client_certificates and security.authorization != "required":
        cause = "requires neither client certificates nor authorization"
        remedy = "set security.authorization to required"
    else:
        return
    problem = f"{node.name} {cause}, so anyone who reaches it can read and delete every table"
    try:
        check_unauthenticated_listener(
            node.listens_at, is_allowed=allows_unauthenticated, problem=problem, remedy=remedy
        )
    except InvalidRequest as error:
        raise ConfigError("", f"{error} or set DYNAMO_NODE_ALLOW_UNAUTHENTICATED=1") from None
