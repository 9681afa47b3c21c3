"""Bugs in the detection of a cloned disk."""

from dynamo.kernel.handshake import Handshake
from dynamo.repair.recovery import lineage
from mutations.mutation import SMALL, Mutation

_CLONES = SMALL._replace(tracks=2, kinds=("flapping",), clone_after_ms=1.0)

MUTATIONS = {
    "copy accepted beside its original": Mutation(
        "A copy takes over a running member's links, and the member then looks rolled back.",
        ((Handshake, "_is_twin", lambda *_: False),),
        _CLONES,
        seed=1,
    ),
    "copied cluster's starts ignored": Mutation(
        "A clone's node replaces an unlinked member, and can report intact disks as rolled back.",
        ((lineage, "knows_other_start", lambda *_: False),),
        _CLONES,
    ),
    "copy believed at any address": Mutation(
        "A clone's node passes for a witness of a rollback.",
        ((Handshake, "_is_at_known_address", lambda *_: True),),
        _CLONES,
    ),
}
