"""Messages for users, roles and the audit log (dynamo.security).

PolicyCommand, PolicyQuery, WhoAmI ─▶ PolicyResponse   client to any node
PolicyExport, PolicyImport ─────────▶ PolicyResponse   backup and restore
SigningKeyRequest, DenialReport ────▶ PolicyResponse   DynamoDB gateway to any node
AuditRequest ───────────────────────▶ AuditPage        client to the node that keeps the log
PolicyFetch ────────────────────────▶ PolicyState      between nodes, after a PolicyVersion
AuditHeads                                             between nodes
"""

from typing import Any, NamedTuple, TypeAlias

from dynamo.messages.permissions import ANY_USER, SECURITY_ADMIN, unaudited
from dynamo.messages.registry import declare
from dynamo.messages.validation import are_all, are_rows

HeadFields: TypeAlias = tuple[str, int, bytes]
"""An audit log's name, and the number and hash of its last entry."""
_HEAD_TYPES = (str, int, bytes)


class PolicyCommand(NamedTuple):
    """Change the policy. `dynamo.security.commands` lists the actions and their fields."""

    kind: int
    id: int
    action: str
    fields: tuple[Any, ...]

    def __repr__(self) -> str:
        return f"PolicyCommand({self.action!r})"  # The fields may hold a secret.


POLICY_COMMAND = declare(
    PolicyCommand, 210, from_clients=True, permission=SECURITY_ADMIN, expires=True
)


class PolicyQuery(NamedTuple):
    """Request the users, roles, key ids and rate limits."""

    kind: int
    id: int


POLICY_QUERY = declare(PolicyQuery, 211, from_clients=True, permission=unaudited(SECURITY_ADMIN))


class PolicyExport(NamedTuple):
    """Request the encoded policy, with the secrets of its access keys or their hashes."""

    kind: int
    id: int
    with_secrets: bool


POLICY_EXPORT = declare(PolicyExport, 222, from_clients=True, permission=SECURITY_ADMIN)


class PolicyImport(NamedTuple):
    """Add what an exported policy has and the cluster's lacks (`dynamo.security.transfer`)."""

    kind: int
    id: int
    policy: bytes

    def __repr__(self) -> str:
        return f"PolicyImport({len(self.policy)} bytes)"  # The policy holds secrets.


POLICY_IMPORT = declare(
    PolicyImport, 223, from_clients=True, permission=SECURITY_ADMIN, expires=True
)


class WhoAmI(NamedTuple):
    """Request the sender's user name and grants."""

    kind: int
    id: int


WHO_AM_I = declare(WhoAmI, 212, from_clients=True, permission=ANY_USER)


class SigningKeyRequest(NamedTuple):
    """Request a SigV4 signing key for `DATE/REGION/SERVICE`, and the grants of its user."""

    kind: int
    id: int
    key_id: str
    scope: str


SIGNING_KEY_REQUEST = declare(
    SigningKeyRequest, 220, from_clients=True, permission=unaudited(SECURITY_ADMIN)
)


class DenialReport(NamedTuple):
    """Add a gateway's denials to the node's audit log; `omitted` counts those not listed."""

    kind: int
    id: int
    denials: tuple[tuple[str, str, str, str], ...]
    """The user, the client's address, the operation and the cause."""
    omitted: int


DENIAL_REPORT = declare(
    DenialReport,
    221,
    check=lambda raw: are_rows(raw[2], (str, str, str, str)) and raw[3] >= 0,
    from_clients=True,
    permission=unaudited(SECURITY_ADMIN),
    expires=True,
)


class PolicyResponse(NamedTuple):
    """The verdict (`done`, `refused`, `busy`, or `open` without a majority) and its details."""

    kind: int
    id: int
    verdict: str
    text: str
    result: dict[str, Any]

    def __repr__(self) -> str:
        return f"PolicyResponse({self.verdict!r}, {self.text!r})"  # The result may hold secrets.


POLICY_RESPONSE = declare(PolicyResponse, 213)


class PolicyVersion(NamedTuple):
    """The version vector of the policy that the sender holds durably."""

    kind: int
    version: tuple[tuple[str, int], ...]


POLICY_VERSION = declare(PolicyVersion, 214, check=lambda raw: are_rows(raw[1], (str, int)))


class PolicyFetch(NamedTuple):
    """Request the recipient's policy."""

    kind: int


POLICY_FETCH = declare(PolicyFetch, 215)


class PolicyState(NamedTuple):
    """An encoded `dynamo.security.policy.Policy`."""

    kind: int
    policy: bytes

    def __repr__(self) -> str:
        return f"PolicyState({len(self.policy)} bytes)"  # The policy holds secrets.


POLICY_STATE = declare(PolicyState, 216)


class AuditRequest(NamedTuple):
    """Request a page of one of the node's audit logs, from the entry after number `after`."""

    kind: int
    id: int
    log: str
    after: int


AUDIT_REQUEST = declare(AuditRequest, 217, from_clients=True, permission=unaudited(SECURITY_ADMIN))


class AuditPage(NamedTuple):
    """Consecutive entries from number `first`; a missing or corrupt one is empty.

    `last` and `last_hash` are the log's head. `witnesses` are the members whose record of the head
    the node has checked since it started.
    """

    kind: int
    id: int
    first: int
    entries: tuple[bytes, ...]
    last: int
    last_hash: bytes
    witnesses: tuple[str, ...]


AUDIT_PAGE = declare(
    AuditPage, 218, check=lambda raw: are_all(raw[3], bytes) and are_all(raw[6], str)
)


class AuditHeads(NamedTuple):
    """The sender's durable heads and, on a new link, those that it remembers of the recipient."""

    kind: int
    own: tuple[HeadFields, ...]
    remembered: tuple[HeadFields, ...]


AUDIT_HEADS = declare(
    AuditHeads,
    219,
    check=lambda raw: are_rows(raw[1], _HEAD_TYPES) and are_rows(raw[2], _HEAD_TYPES),
)
