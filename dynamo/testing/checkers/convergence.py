"""Check that replicas converge without read repair (P3)."""

from collections.abc import Iterable, Iterator

from dynamo.model.keys import partition_of_key, table_of_key
from dynamo.model.types import ItemKey, NodeId
from dynamo.records.fingerprint import fingerprint
from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.cluster.store import Violation


def replicas_agree(cluster: Cluster, items: Iterable[ItemKey]) -> bool:
    """Return whether all owners of each item hold records with the same fingerprint."""
    return all(len(set(hashes)) == 1 for hashes in _read_fingerprints(cluster, items))


def list_corrupt_records(cluster: Cluster) -> list[tuple[NodeId, ItemKey]]:
    """List the members' corrupt records that have not been repaired.

    A node that has left serves nothing and repairs nothing; it rejoins only with an empty disk.
    """
    return [(machine.name, key) for machine in cluster.members() for key in machine.disk.damaged]


def check_trees(cluster: Cluster) -> None:
    """Raise Violation unless every node's Merkle trees match its store."""
    for name, machine in cluster.machines.items():
        if machine.is_dead:
            continue
        process = machine.process
        assert process is not None, "every node is up"
        assert process.kernel is not None, "every node has started"
        try:
            process.kernel.validate_store()
        except AssertionError as error:
            raise Violation(f"{name}: {error}") from error


def _read_fingerprints(cluster: Cluster, items: Iterable[ItemKey]) -> Iterator[list[int]]:
    for item in items:
        n = cluster.table(table_of_key(item)).placement
        owners = cluster.topology.ring.preference_list(partition_of_key(item), n)
        processes = [cluster.machines[owner].process for owner in owners]
        yield [
            -1 if process is None else fingerprint(item, process.store.engine.get(item))
            for process in processes
        ]
