"""Many items at once: each node is asked once for all that it has to do with.

    get ─▶ by replica: records of some, digests of others ─▶ equal ─▶ Item
    put ─▶ by owners, to one of them who coordinates ──────▶ PutResponse ─▶ context
              └─ whatever meets trouble goes on alone, as a single get or put of the same operation

Law: what a caller learns of an item is what a single operation would have told (decision 027).
"""

import asyncio
from collections.abc import Sequence
from typing import Any, Final, NamedTuple, TypeAlias

from dynamo.coordination.overload import Backoff, is_transient_overload
from dynamo.coordination.reads.quorum_read import QuorumRead
from dynamo.errors import (
    ERRORS,
    Code,
    DynamoError,
    Failure,
    InvalidRequest,
    ProtocolViolation,
    ValueTooLarge,
)
from dynamo.messages.batch import (
    BATCH_BYTES_MAX,
    BATCH_GET,
    BATCH_ITEMS_MAX,
    BATCH_PUT,
    BATCH_RESPONSE,
    ITEMS_AT_ONCE_MAX,
    REPLICA_GETS,
    REPLICA_RECORDS,
    WriteOfBatch,
    runs_of,
)
from dynamo.messages.kv import GET_RESPONSE, PUT_RESPONSE, Failed, failure_of
from dynamo.messages.registry import parse
from dynamo.model.types import NodeId
from dynamo.ring import partition_of, token_of
from dynamo.util.tuples import has_types
from dynamo_client._cluster.peer import SUSPECT_AFTER_MS, Peer
from dynamo_client._cluster.router import Router, first_linked
from dynamo_client._requests.arguments import as_context, as_flag, as_key, as_quorum
from dynamo_client._requests.batch.items import Findings, Found, Places
from dynamo_client._requests.batch.sub_batch import (
    IN_FLIGHT_ITEMS_MAX,
    Asker,
    InFlightLimit,
    SubBatch,
)
from dynamo_client._requests.coordinated import MARGIN_MS
from dynamo_client._requests.operations import (
    Handle,
    Operations,
    Place,
    Reads,
    Within,
    item_of,
    item_of_one,
    write_error,
)
from dynamo_client._requests.partial_decode import glance
from dynamo_client._requests.ttl import ttl_ms_of
from dynamo_client.codecs import RAW, encoded

FAILED_ROUNDS: Final = 3
"""After so many rounds in which a replica failed, what is left of a batch is read one by one."""
_NOBODY: Final = Failure(Code.NOT_SERVING, "no owner is linked")
_LOST_TO_FUTURE: Final = Failure(
    Code.WRITE_TOO_OLD, "the stored value has a future timestamp; write again", unknown=True
)
"""Sends a write on to `put`, which orders it after that value."""
_DONE: Final = (int, int, bytes, int)
"""The fields of a PutResponse."""

Written: TypeAlias = bytes | DynamoError
"""What a batch says of an item that was written: its context, or why there is none."""


class Write(NamedTuple):
    """One put of a batch."""

    key: Any
    value: Any
    context: Any = None
    sort_key: Any = b""
    ttl: Any = None
    """As for `Table.put`."""


class _Asked(NamedTuple):
    """What coordinators are asked."""

    kind: int
    places: Places
    items: list[Any]
    """Each as it stands in a message."""
    sizes: list[int]
    how: tuple[Any, ...]
    """What follows them there."""
    deadline_ms: float


class BatchOperations(Operations):
    """The operations of one client, one at a time or many."""

    def __init__(self, router: Router, reads: Reads) -> None:
        super().__init__(router, reads)
        self._room, self._asker = InFlightLimit(IN_FLIGHT_ITEMS_MAX), Asker(self._calls)

    async def get_batch(
        self, of: Handle, keys: Sequence[tuple[object, object]], r: object, within: Within
    ) -> list[Found]:
        """What R replicas have of each of these (key, sort key). Raises InvalidRequest for what is
        wrong before anything is asked; what becomes of an item stands in its place."""
        _check_count(len(keys))
        deadline_ms = within.deadline_ms or self.deadline_ms(within.timeout_ms)
        if not keys:
            return []
        places = self._places(of, keys)
        quorum = as_quorum("R", r, places.table)
        batch = Findings(of, places, r, deadline_ms)
        if self._reads == "server" or of.blocking_repair is not False:
            repair = as_flag("blocking_repair", of.blocking_repair)
            await self._ask_coordinators(batch, 0 if r is None else quorum, repair)
        else:
            todo = [*range(len(keys))]
            while todo and batch.failures < FAILED_ROUNDS:
                todo = await self._ask_replicas(batch, todo)
            self._clock.observe(batch.newest, self._calls.now_ms())
        alone = [place for place, found in enumerate(batch.found) if found is None]
        if alone:
            again = [self._get_alone(batch, place) for place in alone]
            for place, found in zip(alone, await asyncio.gather(*again), strict=True):
                batch.take(place, found, 0)
        return batch.found  # type: ignore[return-value]

    async def put_batch(
        self, of: Handle, writes: Sequence[Write], w: object, within: Within
    ) -> list[Written]:
        """The context after each write, or why there is none. Raises as `get_batch`."""
        _check_count(len(writes))
        deadline_ms = within.deadline_ms or self.deadline_ms(within.timeout_ms)
        if not writes:
            return []
        puts = self._puts_of(of, writes, w, deadline_ms)
        # Large values take several slots each, so at most BATCH_BYTES_MAX is in flight.
        slots = max(len(writes), sum(puts.sizes) * IN_FLIGHT_ITEMS_MAX // BATCH_BYTES_MAX)
        await self._enter(slots, deadline_ms)
        try:
            told = await self._ask_to_write(puts)
        finally:
            self._room.leave(slots)
        late = [place for place, answer in enumerate(told) if type(answer) is not bytes]
        if late:
            again = [self._put_alone(puts, at, told[at], w, writes[at].ttl) for at in late]
            for place, answer in zip(late, await asyncio.gather(*again), strict=True):
                told[place] = answer
        return told

    # reading

    async def _ask_replicas(self, batch: Findings, todo: list[int]) -> list[int]:
        """Ask R owners of each item, the first one for its record. Returns those to be asked again:
        whose records did not fit in an answer, or whose replica has failed."""
        portions = self._to_replicas(batch, todo)
        answers = await self._asker.answers_to(portions)
        return self._taken(batch, todo, [*zip(portions, answers, strict=True)])

    def _to_replicas(self, batch: Findings, todo: list[int]) -> list[SubBatch]:
        """Whom to ask for what. Items with the same owners are asked of the same ones."""
        whole: dict[Peer, list[int]] = {}
        brief: dict[Peer, list[int]] = {}
        router, places, missing = self._router, batch.places, batch.missing
        table = router.view.table_by_id(batch.of.table)  # it may have been altered since
        n, quorum = table.n, as_quorum("R", batch.r, table) + table.extra
        doubtful = self._doubtful() | batch.refusing
        # One replica alone is the first owner, who has single writes before the others.
        for alike in self._by_owners(places, todo, n, quorum > 1):
            partition = places.partitions[alike[0]]
            needed = quorum + router.extra(partition, n)
            asked = [peer for peer in router.owners(partition, n) if peer.link is not None]
            if len(asked) < needed:
                continue
            asked.sort(key=doubtful.__contains__)
            for place, peer in enumerate(asked[:needed]):
                (brief if place else whole).setdefault(peer, []).extend(alike)
            for at in alike:
                missing[at] = needed
        portions: list[SubBatch] = []
        for peer in {**whole, **brief}:
            portions += self._to_replica(batch, peer, brief.get(peer, []), whole.get(peer, []))
        return portions

    def _taken(
        self, batch: Findings, todo: list[int], told: list[tuple[SubBatch, Any]]
    ) -> list[int]:
        """Take in what the replicas say, each to its portion; the items to be asked for again."""
        again: set[int] = set()
        has_failed = False
        for portion, answer in told:
            if isinstance(answer, Failure):
                again.update(portion.items)
                has_failed = True
                if not answer.unknown:  # it answered, and refuses
                    self._router.suspect_ring()
            else:
                again.update(portion.items[len(answer.found) :])
                if answer.refused and portion.peer not in batch.refusing:
                    batch.refusing.add(portion.peer)
                    again.update(portion.items)
        batch.failures += has_failed
        for portion, answer in told:
            if not isinstance(answer, Failure):
                batch.take_records(portion.items, portion.body[0], answer.found, answer.refused)
        for portion, answer in told:
            if not isinstance(answer, Failure):
                batch.compare(portion.items[: portion.body[0]], answer.found)
        wall_ms, missing = self._clock.wall_ms(self._calls.now_ms()), batch.missing
        for place in todo:
            if missing[place] == 0 and place not in again:
                self._show(batch, place, wall_ms)
        return sorted(again)

    def _doubtful(self) -> set[Peer]:
        """Nodes that are asked only if there are too few others."""
        now_ms, peers = self._calls.now_ms(), self._router.links.peers.values()
        return {peer for peer in peers if peer.link is None or peer.is_suspect(now_ms)}

    def _to_replica(
        self, batch: Findings, peer: Peer, brief: list[int], whole: list[int]
    ) -> list[SubBatch]:
        """What one replica is asked: first for digests, which always fit in an answer."""
        places = brief + whole
        portions: list[SubBatch] = []
        for first in range(0, len(places), ITEMS_AT_ONCE_MAX):
            asked = places[first : first + ITEMS_AT_ONCE_MAX]
            keys = tuple([batch.keys[place] for place in asked])
            body = (min(max(len(brief) - first, 0), len(asked)), keys)
            kinds = (REPLICA_GETS, REPLICA_RECORDS)
            until = (batch.deadline_ms, SUSPECT_AFTER_MS)
            portions.append(SubBatch(self._calls, peer, kinds, body, asked, *until))
        return portions

    def _show(self, batch: Findings, place: int, wall_ms: int) -> None:
        """An item on which R replicas agree. What has siblings, or was never there, is merged like
        any other read."""
        key, data = batch.keys[place], batch.records[place]
        seen = None if data is None or batch.has_documents else glance(data)
        try:
            if data is not None and seen is not None:
                payload, stamp, end = seen
                if stamp > batch.newest:
                    batch.newest = stamp
                payload = None if end <= wall_ms else payload
                found = item_of_one(batch.codec, key, data, payload)
            else:
                read = QuorumRead(1)
                read.answers.append((NodeId(""), data))
                found = self._found(batch.places.at(place), batch.codec, key, read)
        except DynamoError as error:
            batch.take(place, error, 0)
        else:
            batch.take(place, found, 0 if data is None else len(data))

    async def _ask_coordinators(self, batch: Findings, quorum: int, repair: bool) -> None:
        """Nodes ask the replicas."""
        body = (quorum, batch.of.strict, repair)
        items = batch.places.pairs()
        gets = _Asked(BATCH_GET, batch.places, items, [0] * len(items), body, batch.deadline_ms)
        await self._enter(len(items), batch.deadline_ms)
        try:
            told = await self._coordinate(gets, [*range(len(items))])
        finally:
            self._room.leave(len(items))
        for place, raw in enumerate(told):
            answer = _parsed(raw, GET_RESPONSE)
            if isinstance(answer, Failure):
                if answer.code is Code.VALUE_TOO_LARGE:  # else it is read alone
                    batch.take(place, answer.error(), 0)
                continue
            try:
                found: Found = item_of(batch.of.codec, answer.payloads, answer.context)
            except DynamoError as error:
                found = error
            batch.take(place, found, sum([len(payload) for payload in answer.payloads]))

    async def _get_alone(self, batch: Findings, place: int) -> Found:
        at, within = batch.places.at(place), Within(0.0, batch.deadline_ms)
        try:
            return await self.get(batch.of, at.key, at.sort_key, batch.r, within)
        except DynamoError as error:
            return error

    # writing

    def _puts_of(
        self, of: Handle, writes: Sequence[Write], w: object, deadline_ms: float
    ) -> _Asked:
        """The writes, checked, each as an operation."""
        places = self._places(of, [(write.key, write.sort_key) for write in writes])
        if not places.are_distinct():
            raise InvalidRequest("an item stands twice in the batch: which value is the newer one?")
        id, codec, clock, now_ms = of.table, of.codec, self._clock, self._calls.now_ms()
        most = places.table.value_bytes_max or self._router.view.limits.value_bytes_max
        items: list[WriteOfBatch] = []
        sizes: list[int] = []
        for at, (_, value, context, _, ttl) in enumerate(writes):
            key, sort_key, payload = places.keys[at], places.sort_keys[at], encoded(codec, value)
            if len(payload) > most:
                self.check(places.at(at), payload)  # says so
            seen, operation = as_context(context), clock.operation(now_ms, 0, (id, key, sort_key))
            items.append((key, sort_key, seen, payload, operation, False, ttl_ms_of(ttl)))
            sizes.append(len(payload))
        if (size := sum(sizes)) > BATCH_BYTES_MAX:
            raise ValueTooLarge(f"the values have {size} bytes, a batch at most {BATCH_BYTES_MAX}")
        how = 0 if w is None else as_quorum("W", w, places.table), of.strict
        return _Asked(BATCH_PUT, places, items, sizes, how, deadline_ms)

    async def _ask_to_write(self, puts: _Asked) -> list[Any]:
        """Of each write its context, or a failure; one more coordinator may be asked."""
        every = [*range(len(puts.items))]
        told = await self._coordinate(puts, every)
        failed = self._take_contexts(puts, every, told)
        lost = [at for at in failed if self._has_another(puts.places.at(at), told[at])]
        if lost:
            for at in lost:
                puts.items[at] = _tried(puts.items[at], told[at])
            later = await self._coordinate(puts, lost)
            self._take_contexts(puts, lost, later)
            for at in lost:
                told[at] = _after(told[at], later[at])
        return told

    def _has_another(self, place: Place, failure: Failure) -> bool:
        """Whether a coordinator was lost or silent, or is full while another one may have room."""
        if failure.code is not Code.OVERLOADED:
            return failure.code in (Code.NOT_SERVING, Code.DEADLINE_EXCEEDED)
        owners, now_ms = self._router.owners(place.partition, place.table.n), self._calls.now_ms()
        return any(peer.link is not None and not peer.refuses(now_ms) for peer in owners)

    def _take_contexts(self, puts: _Asked, todo: list[int], told: list[Any]) -> list[int]:
        """Put a context or a failure in the place of each answer; where the failures are."""
        places = puts.places
        id, clock, now_ms = places.table.id, self._clock, self._calls.now_ms()
        failed: list[int] = []
        for at in todo:
            answer: tuple[Any, ...] = told[at]
            if has_types(answer, _DONE, _DONE) and answer[0] == PUT_RESPONSE:
                clock.wrote((id, places.keys[at], places.sort_keys[at]), answer[3], now_ms)
                told[at] = answer[2]
                if clock.has_items_ahead():
                    _, _, covered, _, operation, _, _ = puts.items[at]
                    if self._lost_to_future(places.at(at), operation, covered):
                        told[at] = _LOST_TO_FUTURE
            else:
                told[at] = _parsed(answer, PUT_RESPONSE)
                failed.append(at)
        return failed

    async def _put_alone(
        self, puts: _Asked, at: int, failure: Failure, w: object, ttl: Any
    ) -> Written:
        """Go on with a write that met trouble: the same operation, so that it is one write."""
        place, deadline_ms = puts.places.at(at), puts.deadline_ms
        _, _, covered, payload, operation, _, _ = puts.items[at]
        is_final = not failure.unknown and issubclass(ERRORS[failure.code], InvalidRequest)
        is_overloaded = is_transient_overload(failure)
        if is_overloaded:
            is_final = not await self._wait_to_retry(Backoff(at), deadline_ms)
        elif failure.code is Code.OVERLOADED:
            is_final = not self._calls.retries.spend()
        if is_final or self.left_ms(deadline_ms) <= 0:
            return write_error(failure, place, operation)
        of = Handle(place.table.id, RAW, place.strict, ttl=ttl)
        within, tried = Within(0.0, deadline_ms), (operation, failure.unknown)
        try:
            context = await self.put(
                of, place.key, place.sort_key, payload, covered, w, within, tried
            )
        except DynamoError as error:
            return error
        if is_overloaded:
            self._calls.retries.record_recovery()
        return context

    async def _wait_to_retry(self, backoff: Backoff, deadline_ms: float) -> bool:
        """Back off until the retry budget allows an attempt; return False at the deadline."""
        while not self._calls.retries.spend_or_probe(self._calls.now_ms()):
            # Another owner may have room, so one node's retry-after does not bind the item.
            pause_ms = backoff.next_pause_ms(0, self.left_ms(deadline_ms))
            if pause_ms is None or self._calls.failure is not None:
                return False
            await asyncio.sleep(pause_ms / 1000)
        return True

    # both

    def _places(self, of: Handle, keys: Sequence[tuple[object, object]]) -> Places:
        """`place` of each (key, sort key), with all that they have in common looked up once."""
        id, strict, view = of.table, of.strict, self._router.view
        table, partitions, limits = view.table_by_id(id), view.ring.partitions, view.limits
        key_bytes_max, sort_key_bytes_max = limits.key_bytes_max, limits.sort_key_bytes_max
        places = Places(table, strict)
        for whose, whose_sort in keys:
            key, sort_key = as_key(whose), as_key(whose_sort)
            if not 0 < len(key) <= key_bytes_max or len(sort_key) > sort_key_bytes_max:
                self.place(id, key, sort_key)  # says what is wrong
            places.keys.append(key)
            places.sort_keys.append(sort_key)
            places.partitions.append(partition_of(token_of(id, key), partitions))
        return places

    async def _coordinate(self, asked: _Asked, todo: list[int]) -> list[Any]:
        """What a linked owner says of each of these items, unparsed, or a failure; each in
        its place in the whole batch."""
        portions = self._to_coordinators(asked, todo)
        answers = await self._asker.answers_to(portions)
        return _by_item([_NOBODY] * len(asked.items), [*zip(portions, answers, strict=True)])

    def _to_coordinators(self, what: _Asked, todo: list[int]) -> list[SubBatch]:
        """Whom to ask for what. Writes with the same owners go to the least busy of them."""
        kind, places, items, sizes, how, deadline_ms = what
        calls, router, now_ms = self._calls, self._router, self._calls.now_ms()
        by_peer: dict[Peer, list[int]] = {}
        table, to_write = places.table, kind == BATCH_PUT
        # Where quorums need not meet, the first owner writes: it is the one whom readers ask.
        any_owner = to_write and table.r + (how[0] or table.w) > table.n
        for alike in self._by_owners(places, todo, table.n, any_owner):
            owners = [*router.owners(places.partitions[alike[0]], table.n)]
            if any_owner and router.view.rings.target is None:
                owners.sort(key=lambda each: (len(by_peer.get(each, ())), each.in_flight))
            peer = first_linked(owners, (), now_ms, to_write=to_write)
            if peer is not None:
                by_peer.setdefault(peer, []).extend(alike)
        left_ms = max(1, int(deadline_ms - now_ms - MARGIN_MS))
        head = (left_ms, router.view.ring.epoch, table.id)
        portions: list[SubBatch] = []
        for peer, mine in by_peer.items():
            for first, end in runs_of([sizes[number] for number in mine]):
                asked = mine[first:end]
                body = (*head, tuple([items[number] for number in asked]), *how)
                until = (deadline_ms, calls.patience_ms)
                portions.append(SubBatch(calls, peer, (kind, BATCH_RESPONSE), body, asked, *until))
        return portions

    def _by_owners(
        self, places: Places, todo: list[int], n: int, in_any_order: bool
    ) -> list[list[int]]:
        """Items that have the same owners, as many at a time as fill a message; `in_any_order` of
        preference, which makes fewer messages. While partitions move each is for itself."""
        router = self._router
        is_moving = router.view.rings.target is not None
        groups: dict[object, list[int]] = {}
        group_of: dict[object, list[int]] = {}
        for number in todo:
            partition = places.partitions[number]
            owners = router.owners(partition, n)
            exact: object = partition if is_moving else owners
            group = group_of.get(exact)
            if group is None:
                name = frozenset(owners) if in_any_order and not is_moving else exact
                group = group_of[exact] = groups.setdefault(name, [])
            group.append(number)
        return [
            items[first : first + ITEMS_AT_ONCE_MAX]
            for items in groups.values()
            for first in range(0, len(items), ITEMS_AT_ONCE_MAX)
        ]

    async def _enter(self, items: int, deadline_ms: float) -> None:
        """Wait until coordinators can be asked for so many items more. Raises Unavailable."""
        try:
            await self._room.enter(items, self.left_ms(deadline_ms) / 1000)
        except TimeoutError:
            message = "too many items of other batches are on their way"
            raise Failure(Code.DEADLINE_EXCEEDED, message).error() from None


def _check_count(items: int) -> None:
    if items > BATCH_ITEMS_MAX:
        raise InvalidRequest(f"the batch has {items} items, at most {BATCH_ITEMS_MAX}")


def _by_item(told: list[Any], answers: list[tuple[SubBatch, Any]]) -> list[Any]:
    """What coordinators have told, each item's in its place."""
    for portion, answer in answers:
        if isinstance(answer, Failure):
            for number in portion.items:
                told[number] = answer
            continue
        messages: tuple[Any, ...] = answer.answers
        for at, number in enumerate(portion.items):
            told[number] = messages[at]
    return told


def _parsed(answer: Any, kind: int) -> Any:
    """An item's answer of that kind, or its failure. Raises ProtocolViolation."""
    if isinstance(answer, Failure):
        return answer
    message = parse(answer)
    if isinstance(message, Failed):
        return failure_of(message)
    if message[0] != kind:
        raise ProtocolViolation(f"an answer of kind {message[0]} was not asked for")
    return message


def _tried(write: WriteOfBatch, failure: Failure) -> WriteOfBatch:
    """A write for its second attempt."""
    key, sort_key, context, payload, operation, _, ttl_ms = write
    return key, sort_key, context, payload, operation, failure.unknown, ttl_ms


def _after(before: Failure, answer: Any) -> Any:
    """A second answer, true about what the first attempt may have done."""
    if isinstance(answer, Failure):
        return answer._replace(unknown=answer.unknown or before.unknown)
    return answer
