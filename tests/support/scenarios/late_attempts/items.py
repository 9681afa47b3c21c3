"""The cases of requests that change items, on each kind of table."""

from collections.abc import Iterator

from dynamo.model.hlc import LOGICAL_BITS
from dynamo.records.operation_token import encode_operation
from dynamo.records.record import operation_id
from dynamo_client import DynamoError
from scenarios.late_attempts.schedule import Case, Site, Step

KEYS = ["k", *(f"k{number}" for number in range(7))]
"""More than there are nodes, so that some coordinator gets a batch."""


def _require_all(results: list[object]) -> None:
    assert not [each for each in results if isinstance(each, DynamoError)]


def _fence(name: str) -> Step:
    """Ask for the outcome of a write that never arrived, which bars that write."""

    async def step(site: Site) -> None:
        operation = operation_id(site.db.time_ms() << LOGICAL_BITS, 1, 1)
        await site.db.outcome(
            encode_operation(site.db.view().by_name[name].id, b"k", b"", operation)
        )

    return step


def _list_record_cases(name: str) -> Iterator[Case]:
    def write(value: int, ttl: str | None, keys: list[str]) -> Step:
        async def step(site: Site) -> None:
            for key in keys:
                await site.db.table(name).update(key, lambda _: value, ttl=ttl)

        return step

    def build(request: str, variant: str, call: Step, keys: list[str] = KEYS[:1]) -> Case:
        async def delete(site: Site) -> None:
            for key in keys:
                await site.db.table(name).delete(key)

        conflicts = {"shorter ttl": write(3, "1m", keys), "delete": delete}
        return Case(request, call, conflicts, [write(1, "1h", keys)], f"{name} {variant}".strip())

    async def put_batch(site: Site) -> None:
        _require_all(await site.db.table(name).batch_put([(key, 2) for key in KEYS]))

    yield build("Put", "blind", lambda s: s.db.table(name).put("k", 2))
    yield build("Put", "with ttl", write(2, "12h", ["k"]))
    yield build("Put", "delete", lambda s: s.db.table(name).delete("k"))
    yield build("BatchPut", "", put_batch, KEYS)
    yield build("OutcomeRequest", "", _fence(name))
    yield build("Touch", "", lambda s: s.db.table(name).touch("k", ttl="12h"))
    yield build("GetAndTouch", "", lambda s: s.db.table(name).get_and_touch("k", ttl="12h"))


def _list_document_cases() -> Iterator[Case]:
    def count(site: Site):
        return site.db.table("crdt").counter("k").add(1)

    def add(site: Site):
        return site.db.table("crdt").set("k").add("x")

    def remove(site: Site):
        return site.db.table("crdt").set("k").remove("x")

    def delete(site: Site):
        return site.db.table("crdt").delete("k")

    def touch(site: Site):
        return site.db.table("crdt").touch("k", ttl="12h")

    async def replace(site: Site) -> None:
        await delete(site)
        await add(site)

    expiring = [lambda s: s.db.alter_table("crdt", ttl="1m"), add]
    yield Case("Touch", touch, {"replace": replace}, expiring, "crdt")
    # Only the first coordinator can tell whether it has counted, so the client waits for it.
    yield Case(
        "Put", count, {"count": count, "delete": delete}, [count], "crdt count", is_per_node=True
    )
    yield Case("Put", add, {"remove": remove, "delete": delete}, [], "crdt add")
    yield Case("Put", remove, {"add": add}, [add], "crdt remove")


def _list_register_cases() -> Iterator[Case]:
    def strong(site: Site):
        return site.db.strong("strong")

    def mapping(site: Site):
        return site.db.mapping("strong")

    def build(request: str, variant: str, call: Step) -> Case:
        conflicts = {
            "put": lambda s: strong(s).put("k", 1, ttl="1m"),
            "delete": lambda s: strong(s).delete("k"),
            "touch": lambda s: strong(s).touch("k", ttl="1m"),
        }
        return Case(request, call, conflicts, [lambda s: strong(s).put("k", 1, ttl="1h")], variant)

    def build_edit(request: str, call: Step) -> Case:
        conflicts = {
            "set": lambda s: mapping(s).set("k", 1, 60),
            "expire": lambda s: mapping(s).expire("k", 60),
        }
        return Case(request, call, conflicts, [lambda s: mapping(s).set("k", 1, 3600)], "mapping")

    async def put_batch(site: Site) -> None:
        _require_all(await strong(site).batch_put([(key, 2) for key in KEYS]))

    async def delete_batch(site: Site) -> None:
        _require_all(await strong(site).batch_delete(KEYS))

    async def hold_lock(site: Site) -> None:
        async with strong(site).lock("k", ttl="3s"):
            await site.simulation.passing(1200)

    yield build("StrongPut", "blind", lambda s: strong(s).put("k", 2, ttl="12h"))
    yield build("StrongPut", "update", lambda s: strong(s).update("k", lambda _: 2))
    yield build("StrongPut", "delete", lambda s: strong(s).delete("k"))
    yield build("StrongPut", "outcome", _fence("strong"))
    yield build("StrongIncrement", "", lambda s: strong(s).increment("k", ttl="12h"))
    yield build("StrongTouch", "touch", lambda s: strong(s).touch("k", ttl="12h"))
    yield build("StrongTouch", "get", lambda s: strong(s).get_and_touch("k", ttl="12h"))
    yield build_edit("StrongPop", lambda s: mapping(s).pop("k"))
    yield build_edit("StrongExpire", lambda s: mapping(s).expire("k", 43_200))
    yield Case("StrongPuts", put_batch, {"delete": delete_batch, "put": put_batch})
    after_release = {
        "nobody": Site.settle,
        "next holder": lambda s: strong(s).put("k", "other", if_absent=True, ttl="1m"),
    }
    yield Case("StrongPut", hold_lock, after_release, variant="lock")
    yield Case("StrongTouch", hold_lock, after_release, variant="lock renewal")


CASES = [
    *_list_record_cases("siblings"),
    *_list_record_cases("lww"),
    *_list_document_cases(),
    *_list_register_cases(),
]
