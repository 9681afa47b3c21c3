"""Which changes of a catalog entry the nodes accept (design/transactions.md#protecting-tables).

Invariant: every interface of every release creates, alters and drops a table by replacing its
entry. The node that proposes the replacement calls `check_entry`, so no caller can skip a rule.

Every function raises InvalidRequest, and none does I/O.
"""

from collections.abc import Collection, Iterator
from contextlib import contextmanager

from dynamo.errors import InvalidRequest
from dynamo.model.system_tables import CATALOG, describe_direct_write
from dynamo.transactions.dynamodb import jobs, table_rules
from dynamo.transactions.dynamodb.definition import is_definition, load_definition
from dynamo.transactions.dynamodb.errors import ValidationException
from dynamo.transactions.schema import TableInfo, TableSpec, check_name, normalize_spec
from dynamo.transactions.storage.definition import Definition
from dynamo.transactions.storage.envelope import unpack

_IN_USE = ("creating", "active")


def check_entry(
    name: str,
    before: bytes | None,
    after: bytes | None,
    *,
    regions: Collection[str],
    is_restoring: bool,
) -> None:
    """Check the replacement of a table's entry. The table is in `regions`.

    `is_restoring` says that an unfinished restore creates the table. It gets the saved settings,
    whatever they are, and they do not keep a failed restore from dropping it.
    """
    old, new = _read(name, before), _read(name, after)
    is_same = old is not None and new is not None and old.id == new.id
    if (after is not None and new is None) or (old and old.state == "active" and not is_same):
        raise InvalidRequest(describe_direct_write(CATALOG))
    if new is None or is_restoring:
        return
    if old is not None and old.state == "active" and new.state != "active":
        check_drop(old, regions)
    if new.state in _IN_USE:
        check_spec(name, new.spec, old if old and is_same and old.state in _IN_USE else None)


def check_departure(name: str, entry: bytes | None, regions: Collection[str]) -> None:
    """Check that the table with this entry may leave these regions."""
    table = _read(name, entry)
    if table is not None and is_definition(table.spec.metadata):
        with _naming(name):
            for region in regions:
                table_rules.check_replica_removal(load_definition(table.spec.metadata), region)


def check_drop(table: TableInfo, regions: Collection[str]) -> None:
    """Check that a table in these regions may be dropped."""
    if table.state == "active" and is_definition(table.spec.metadata):
        definition = load_definition(table.spec.metadata)
        with _naming(table.name):
            table_rules.check_unprotected(definition, regions)
            table_rules.check_backed_up(definition, table.id)


def check_spec(name: str, spec: TableSpec, current: TableInfo | None = None) -> None:
    """Check the normalized spec of a new table, or that which is to replace the current one.

    A definition that an earlier release let become invalid can still be altered.
    """
    old = None if current is None else current.spec
    if spec == old:
        return
    if name == jobs.TABLE and old in (None, jobs.SPEC) and spec != jobs.SPEC:
        raise InvalidRequest(f"DynamoDB gateways keep their jobs in {name}; use another table")
    if old is not None and is_definition(old.metadata) != is_definition(spec.metadata):
        raise InvalidRequest(
            f"{name} must remain a DynamoDB table; keep a valid definition in its metadata"
            if is_definition(old.metadata)
            else f"{name} cannot become a DynamoDB table; create one, and import the items"
        )
    if not is_definition(spec.metadata):
        return
    with _naming(name):
        if current is not None:
            _check_alteration(current, spec)
        if old is None or _is_valid(name, old):
            _check_definition(name, spec)


def _check_alteration(current: TableInfo, spec: TableSpec) -> None:
    old, new = load_definition(current.spec.metadata), load_definition(spec.metadata)
    transition = old.find_transition(current.id)
    # Another release may encode the same definition differently.
    if transition and new.transition == transition and new != old:
        raise ValidationException(f"Table is {transition.status}; retry when it is ACTIVE")
    table_rules.check_redefinition(old, new)


def _check_definition(name: str, spec: TableSpec) -> None:
    definition = load_definition(spec.metadata)
    table_rules.check_definition(name, definition)
    implied = definition.to_spec()
    for setting in ("indexes", "change_log", "expiry"):
        if getattr(spec, setting) != getattr(implied, setting):
            raise ValidationException(
                f"A DynamoDB table takes its {setting} from its definition; use "
                "`dynamo table alter` or the DynamoDB API"
            )


def _is_valid(name: str, spec: TableSpec) -> bool:
    try:
        _check_definition(name, spec)
    except ValidationException:
        return False
    return True


def _read(name: str, entry: bytes | None) -> TableInfo | None:
    """Return None unless every reader of the catalog can decode the entry."""
    if entry is None:
        return None
    try:
        check_name(name)
        table = unpack(entry, Definition).describe(name)
        normalize_spec(table.spec)
        is_definition(table.spec.metadata)
    except Exception:  # these are a client's bytes, and any other error would stop the node
        return None
    return table


@contextmanager
def _naming(name: str) -> Iterator[None]:
    try:
        yield
    except ValidationException as error:
        raise InvalidRequest(f"{name}: {error.message}") from None
