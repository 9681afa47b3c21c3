"""What `dynamo doctor` predicts for the loss of a node, compared with stopping that node."""

from random import Random
from typing import Any

from dynamo_bench.chaos.lifecycle.events.event import Event
from dynamo_bench.chaos.lifecycle.events.membership import SAFE_N, can_lose_a_node, fetch_n
from dynamo_bench.chaos.lifecycle.load import TableLoad
from dynamo_bench.chaos.lifecycle.missed_writes import MissedWrites
from dynamo_bench.chaos.lifecycle.scenario import Scenario
from dynamo_bench.chaos.lifecycle.waiting import Violation

ANY_VERDICT = (0, 1, 5)


async def predict_loss(scenario: Scenario, rng: Random) -> str:
    """Kill a node. Once restarted, it must fetch the strong items that it missed without a read."""
    cluster, name = scenario.cluster, rng.choice(scenario.cluster.members)
    replicas = await fetch_n(scenario)
    losses = (await cluster.operator.run("doctor", statuses=ANY_VERDICT)).get("losses", [])
    of_node = [loss for loss in losses if (loss["kind"], loss["nodes"]) == ("node", [name])]
    of_host = [
        loss for loss in losses if loss["kind"] == "host" and {*loss["nodes"]} == {*cluster.members}
    ]
    expectations = (
        (name, of_node, "destroyed", {table for table, n in replicas.items() if n == 1}),
        (name, of_node, "unwritable", {table for table, n in replicas.items() if n < SAFE_N}),
        ("the machine of all nodes", of_host, "destroyed", set(replicas)),
    )
    for subject, found, effect, expected in expectations:
        if not found:
            raise Violation(f"doctor does not say what the loss of {subject} would do")
        if (predicted := _list_tables(found[0], effect)) != expected:
            raise Violation(
                f"doctor says that the loss of {subject} leaves {sorted(predicted)} {effect}; "
                f"with N = {replicas}, expected {sorted(expected)}"
            )

    async def verify_if_unaffected(table: TableLoad) -> None:
        if replicas[table.name] >= SAFE_N:
            await table.verify()

    missed = MissedWrites(cluster)
    await missed.create()
    await cluster.nodes[name].kill()
    await scenario.for_each_table(verify_if_unaffected)
    await missed.write()
    await cluster.start_nodes(name)
    await cluster.wait_for_nodes()
    await missed.verify()
    return f"of {name}"


def _list_tables(loss: dict[str, Any], effect: str) -> set[str]:
    return {table for impact in loss["impacts"] if impact[effect] for table in impact["tables"]}


EVENTS = (Event("predict-loss", predict_loss, can_lose_a_node),)
