"""A call of dynamo-kv beside its equivalent in Redis."""

from collections.abc import Callable
from typing import Any, NamedTuple

from dynamo_bench.performance.other_stores.adapter import TIMEOUT_S
from dynamo_bench.performance.other_stores.redis import REPLICAS, NotReplicated


class Pair(NamedTuple):
    ours: Callable[[], object]
    redis: Callable[[], object]


def write_replicated(redis: Any, *command: object) -> Any:
    """Return the result of a command once a replica has it."""
    pipeline = redis.pipeline(transaction=False).execute_command(*command)
    result, replicas = pipeline.wait(REPLICAS, round(TIMEOUT_S * 1000)).execute()
    if replicas < REPLICAS:
        raise NotReplicated(str(command[1]))
    return result
