"""gRPC handlers for `shop.v1.ExperimentService`; see experiment.proto.

    shop_experiment   "experiments"                           -> every experiment
    shop_exposure     experiment/created/shard; visitor id    -> first exposure and conversion

An exposure's key has the experiment's creation time, so a reused id starts empty.
"""

import asyncio
import zlib
from collections import Counter
from contextlib import suppress
from functools import partial

from dynamo_client import Conflict
from dynamo_protos.shop import experiment_pb2, experiment_pb2_grpc, privacy_pb2
from dynamo_protos.shop.events_pb2 import Event
from dynamo_protos.shop.experiment_pb2 import Experiment, ExperimentRequest, Experiments, Exposure
from dynamo_shop.domain.errors import NotFound
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.json_messages import build_user_record
from dynamo_shop.runtime import events
from dynamo_shop.runtime.calls import read_rpc, slow_write_rpc, write_rpc
from dynamo_shop.runtime.clients.consent import has_opted_out
from dynamo_shop.runtime.failures import after_first_write
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.services.experiment.logic import (
    assign,
    check_experiment,
    index_experiments,
    put_experiment,
    summarize,
)
from dynamo_shop.store.messages import decode_message, encode_message
from dynamo_shop.store.policies import Policy, PolicyTable
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.util.concurrency import for_each
from dynamo_shop.util.deadline import Deadline

EXPERIMENTS = TableSpec("shop_experiment", "strong")
EXPOSURES = TableSpec("shop_exposure", "strong", {"ttl": "90d"})

SHARDS = 16
"""Partition keys per experiment. Changing it hides stored exposures."""
COUNTED_MAX = 100_000
"""Exposures that GetResults reads. Raising it makes the call slower."""
PACE_S = 2.0


class ExperimentService(experiment_pb2_grpc.ExperimentServiceServicer):
    def __init__(self, host: ServiceHost) -> None:
        self.calls, self._host = host.calls, host
        table = host.tables.strong(EXPERIMENTS.name)
        self._experiments = Policy(
            PolicyTable(table), "experiments", Experiments(), index_experiments
        )
        self._exposures = host.tables.strong(EXPOSURES.name)

    @write_rpc
    async def PutExperiment(self, request: Experiment, timeout_ms: float) -> Experiment:
        check_experiment(request)
        put = partial(put_experiment, experiment=request, now_ms=self._host.wall_ms())
        stored = await self._experiments.edit(put, timeout_ms)
        return index_experiments(stored)[request.experiment_id]

    @slow_write_rpc
    async def DeleteExperiment(self, request: ExperimentRequest, timeout_ms: float) -> Experiments:
        """Delete the exposures first, because erasure finds only those of listed experiments."""
        id, deadline = request.experiment_id, Deadline(timeout_ms)
        check_id("experiment_id", id)

        def stop(stored: Experiments) -> None:
            if known := index_experiments(stored).get(id):
                known.running = False

        def remove(stored: Experiments) -> None:
            if known := index_experiments(stored).get(id):
                stored.experiments.remove(known)

        async def empty(key: str) -> None:
            async for entry in self._exposures.query(key, timeout_ms=deadline.left_ms()):
                sort_key = entry.sort_key
                await self._exposures.delete(key, sort_key=sort_key, timeout_ms=deadline.left_ms())

        stopped = await self._experiments.edit(stop, timeout_ms)
        with after_first_write():
            if experiment := index_experiments(stopped).get(id):
                await for_each([_build_key(experiment, n) for n in range(SHARDS)], empty, SHARDS)
            return await self._experiments.edit(remove, deadline.left_ms())

    @read_rpc
    async def ListExperiments(
        self, request: experiment_pb2.ListExperimentsRequest, timeout_ms: float
    ) -> Experiments:
        return await self._experiments.read(timeout_ms)

    @write_rpc
    async def Expose(self, request: experiment_pb2.ExposeRequest, timeout_ms: float) -> Exposure:
        id, visitor_id, deadline = request.experiment_id, request.visitor_id, Deadline(timeout_ms)
        check_id("experiment_id", id)
        check_id("visitor_id", visitor_id)
        peers, experiment = self._host.peers, (await self._experiments.get(timeout_ms)).get(id)
        if not (experiment and experiment.running) or await has_opted_out(
            peers, visitor_id, deadline
        ):
            return Exposure(experiment_id=id)
        exposure, _ = await self._read(experiment, visitor_id, deadline)
        if not exposure.variant:
            variant, now_ms = assign(experiment, visitor_id), self._host.wall_ms()
            exposure = Exposure(experiment_id=id, variant=variant, first_ms=now_ms)
            event_id = f"{_locate(experiment, visitor_id)}/{visitor_id}"
            event = events.build_event("experiment.exposed", visitor_id, exposure, event_id)
            await events.publish(peers, events.CLICKS, [event], deadline.left_ms())
            await self._write(experiment, visitor_id, exposure, 0, deadline)
        return exposure

    @read_rpc
    async def GetResults(
        self, request: ExperimentRequest, timeout_ms: float
    ) -> experiment_pb2.ExperimentResults:
        id, deadline = request.experiment_id, Deadline(timeout_ms)
        check_id("experiment_id", id)
        experiment = index_experiments(await self._experiments.read(timeout_ms)).get(id)
        if experiment is None:
            raise NotFound(f"no experiment has the id {id!r}")
        visitors, conversions, limit = Counter[str](), Counter[str](), COUNTED_MAX // SHARDS

        async def count(shard: int) -> bool:
            key, rows = _build_key(experiment, shard), 0
            async for entry in self._exposures.query(
                key, limit=limit, timeout_ms=deadline.left_ms()
            ):
                exposure, rows = decode_message(Exposure, entry.value), rows + 1
                visitors[exposure.variant] += 1
                conversions[exposure.variant] += exposure.converted
            return rows == limit

        are_full = await asyncio.gather(*map(count, range(SHARDS)))
        results = await asyncio.to_thread(summarize, experiment, visitors, conversions)
        results.truncated = any(are_full)
        return results

    @read_rpc
    async def ExportUserData(
        self, request: privacy_pb2.UserDataRequest, timeout_ms: float
    ) -> privacy_pb2.UserData:
        check_id("user_id", request.user_id)
        deadline, data = Deadline(timeout_ms), privacy_pb2.UserData()
        for experiment in (await self._experiments.read(timeout_ms)).experiments:
            exposure, version = await self._read(experiment, request.user_id, deadline)
            if version:
                data.records.append(build_user_record("exposure", exposure))
        return data

    @write_rpc
    async def EraseUserData(
        self, request: privacy_pb2.UserDataRequest, timeout_ms: float
    ) -> privacy_pb2.Erasure:
        id, deadline = request.user_id, Deadline(timeout_ms)
        check_id("user_id", id)
        for experiment in (await self._experiments.read(timeout_ms)).experiments:
            key = _locate(experiment, id)
            await self._exposures.delete(key, sort_key=id, timeout_ms=deadline.left_ms())
        return privacy_pb2.Erasure()

    async def work(self) -> None:
        kinds = ("order.confirmed",)
        await events.consume(self._host, events.ORDERS, "experiment", self._convert, kinds, PACE_S)

    async def _convert(self, event: Event) -> None:
        deadline = Deadline(events.TIMEOUT_MS)
        for experiment in (await self._experiments.get(events.TIMEOUT_MS)).values():
            if not experiment.running:
                continue
            order = events.read_order_change(event).order
            exposure, version = await self._read(experiment, order.user_id, deadline)
            is_first = version and not exposure.converted and exposure.first_ms <= order.placed_ms
            if is_first and not await has_opted_out(self._host.peers, order.user_id, deadline):
                exposure.converted = True
                await self._write(experiment, order.user_id, exposure, version, deadline)

    async def _read(
        self, experiment: Experiment, visitor_id: str, deadline: Deadline
    ) -> tuple[Exposure, int]:
        """Return the exposure and its version, which is 0 if there is none."""
        key = _locate(experiment, visitor_id)
        item = await self._exposures.get(key, sort_key=visitor_id, timeout_ms=deadline.left_ms())
        return decode_message(Exposure, item.get()), item.version

    async def _write(
        self,
        experiment: Experiment,
        visitor_id: str,
        exposure: Exposure,
        version: int,
        deadline: Deadline,
    ) -> None:
        with suppress(Conflict):  # another call made the same change, or the user was erased
            await self._exposures.put(
                _locate(experiment, visitor_id),
                encode_message(exposure),
                if_version=version,
                sort_key=visitor_id,
                timeout_ms=deadline.left_ms(),
            )


def _locate(experiment: Experiment, visitor_id: str) -> str:
    return _build_key(experiment, zlib.crc32(visitor_id.encode()) % SHARDS)


def _build_key(experiment: Experiment, shard: int) -> str:
    return f"{experiment.experiment_id}/{experiment.created_ms}/{shard}"


SERVICE = Service(
    name="experiment",
    grpc_names=("shop.v1.ExperimentService",),
    make=ExperimentService,
    register=experiment_pb2_grpc.add_ExperimentServiceServicer_to_server,
    tables=(EXPERIMENTS, EXPOSURES),
    uses=("events", "user"),
    work=ExperimentService.work,
)
