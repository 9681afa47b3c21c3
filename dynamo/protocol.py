"""Protocol versions. One number covers the wire messages and the disk formats of a release.

Gate a new message on the version negotiated for its link: `Link.version` in a client,
`CoordinatorState.versions.links` in the core. Gate a new disk format, and anything that every
member must understand, on the cluster's active version, `CoordinatorState.protocol`. See
design/membership.md#rolling-upgrades.

A release raises the floor, and the gates at or below it are then deleted.
"""

from dataclasses import dataclass, field
from typing import Final

from dynamo.model.types import NodeId

PROTOCOL_10: Final = 10
PROTOCOL_11: Final = 11
PROTOCOL_12: Final = 12
PROTOCOL_13: Final = 13
PROTOCOL_14: Final = 14
PROTOCOL_15: Final = 15
PROTOCOL_16: Final = 16
PROTOCOL_17: Final = 17
PROTOCOL_18: Final = 18
PROTOCOL_19: Final = 19
PROTOCOL_MIN: Final = PROTOCOL_18
"""The floor: the last release's version. Older nodes and clients are refused, and an older store
is raised to it before its node serves (`dynamo_node.runtime.older_store`)."""
OLDEST_RELEASE: Final = "0.10.0"
"""The release that added PROTOCOL_MIN, for messages."""
PROTOCOL_MAX: Final = PROTOCOL_19
"""The newest version that this code supports."""

# Versions below the floor matter only to the reader of an older store.
UNRECORDED_PROTOCOL: Final = 9
"""The version of a store that has recorded none, as those of the first release."""
FIXED_FINGERPRINT_PROTOCOL: Final = 13
"""A store below this version has the fingerprint of the `limits` in cluster.yml."""

# The version that added each feature. Compare a version with these names, never with a number.
# Each comment says whose version decides: the link's, the cluster's, or both.
V_COMPRESSION: Final = 10  # cluster: compressed and encrypted values on disk
V_DIAGNOSTICS: Final = 10  # link: a node's report for `dynamo doctor`
V_EMPTY_PARTITIONS: Final = 10  # link: a scan's page skips empty partitions
V_FINALIZE: Final = 10  # link: nodes exchange and raise the active version
V_GROUPED_GETS: Final = 10  # cluster: one message confirms many records of a batch
V_IDEMPOTENCY_KEYS: Final = 10  # cluster: writes with the caller's idempotency key
V_MEMORY_PROMISES: Final = 10  # cluster: promises for absent registers skip the disk
V_PARTIAL_PAGES: Final = 10  # link: a rebuild's page may omit corrupt records
V_REGISTER_GC: Final = 10  # cluster: deleted strong items are removed
V_REGISTER_QUERIES: Final = 10  # link: queries and expiry reads of acceptors' states
V_REVISIONS: Final = 10  # cluster: epochs that change tables but keep the quorums
V_TLS_NODE_NAMES: Final = 10  # link: only these clients tie a certificate to a node's first worker
V_TRANSACTIONS: Final = 10  # cluster: transactional tables
V_USERS: Final = 10  # link: users, roles and the audit log
V_VIEW_MAJORITY: Final = 10  # link: only these clients take a majority's view as current

V_COMPOSITE_INDEXES: Final = 11  # cluster: index keys of several attributes
V_CONTINUOUS_BACKUP: Final = 11  # both: nodes serve their logs to an archiver
V_DISK_RESERVE: Final = 11  # cluster: strong writes that add no data pass on a full disk
V_INDEX_SCANS: Final = 11  # cluster: a scan of an index has the index's order
V_NODE_TRANSACTIONS: Final = 11  # both: nodes run transactions and maintain their tables
V_PACKED_ITEMS: Final = 11  # cluster: a compact encoding of transactional items
V_REGIONS: Final = 11  # both: clusters of several regions
V_RESIZE: Final = 11  # cluster: a table's N can change
V_RESTORE_EPOCHS: Final = 11  # cluster: a restore closes its tables
V_SKETCHES: Final = 11  # link: anti-entropy compares sketches
V_TOMBSTONE_RUNS: Final = 11  # cluster: queries of indexes and logs omit tombstones
V_USER_BACKUPS: Final = 11  # both: export and import of users, with hashed secrets
V_WORKERS: Final = 11  # cluster: several workers per node

V_BACKUP_REPORTS: Final = 12  # link: archivers report tables and trial restores
V_CLUSTER_TIME: Final = 12  # link: nodes exchange clock readings
V_FITNESS_PROBES: Final = 12  # link: probes of slow nodes
V_JOIN_CHECK: Final = 12  # link: a joining node confirms its epoch
V_KEEP_EXPIRY: Final = 12  # link: a strong put can keep the item's expiry
V_LOAD_REPORTS: Final = 12  # link: load by table and caller, and logging changes
V_OPTIONAL_FIELDS: Final = 12  # link: messages may end in optional fields
V_READ_TIMEOUTS: Final = 12  # link: a direct read carries its timeout
V_REGISTER_READS: Final = 12  # link: clients read strong items from their owners
V_REGISTER_REPAIR: Final = 12  # link: anti-entropy for strong tables
V_SHADOWED_TABLES: Final = 12  # cluster: a drop marks the transactional table of that name
V_STRONG_BATCHES: Final = 12  # both: several strong puts or Paxos requests per message
V_TABLE_BACKUP_JOBS: Final = 12  # cluster: every gateway can finish a job that awaits a backup
V_TABLE_CODECS: Final = 12  # cluster: a table records its codec

V_CATCH_UP_NOTICES: Final = 13  # link: an owner tells readers that it is catching up
V_CLOCK_HOLD: Final = 13  # both: nodes share and reload a hold on the cluster time
V_CONTENTION_NOTICES: Final = 13  # link: a node tells a client of contention
V_DROP_IN_CHANGE: Final = 13  # cluster: a table can be dropped during a ring change
V_FIELD_TYPES: Final = 13  # cluster: fields that hold a time, a UUID or a boolean
V_FOUNDING_LIMITS: Final = 13  # cluster: limits can differ from those at the first start
V_GC_NOTICES: Final = 13  # link: an owner reports the tombstones that it removed
V_LINK_TIME: Final = 13  # link: a peer keeps reporting its time
V_LOCAL_PASSES: Final = 13  # both: repair passes, also for GC, without regions
V_PAGE_PROOFS: Final = 13  # link: a rebuild's page carries GC vectors and floors
V_PENDING_CHANGES: Final = 13  # cluster: a ring change can pause, or outlive lost members
V_PROGRESS_MARKS: Final = 13  # link: peers witness a disk's progress
V_SPLIT_STATES: Final = 13  # cluster: a store saves large states in pieces

V_CONTINUATIONS: Final = 14  # both: table changes and restores during a ring change
V_DOCUMENT_EXPIRY: Final = 14  # cluster: TTL markers, and a check of all copies at expiry
V_DOCUMENT_LEASE: Final = 14  # cluster: the document lease, which only this version has
V_PARALLEL_BACKUPS: Final = 14  # cluster: snapshots have Merkle roots and several readers
V_REVERTED_DISKS: Final = 14  # link: a node announces that its disk was reverted
V_SAVED_POSITIONS: Final = 14  # cluster: a node saves a log position before offering it
V_STRIPPED_VALUES: Final = 14  # both: an expired value loses its payload
V_STRONG_INCREMENTS: Final = 14  # both: increments of strong items
V_TURNS: Final = 14  # link: contending writers queue at the coordinator

V_GET_AND_TOUCH: Final = 15  # link: one request reads an item and extends its TTL
V_HEDGED_PUTS: Final = 15  # link: a client may send a put to a second owner
V_ONE_ROUND_TOUCH: Final = 15  # cluster: a touch may skip its read
V_REWINDS: Final = 15  # cluster: the schema records returns to an earlier state
V_STRONG_EDITS: Final = 15  # both: `pop` and `expire` on strong items

V_BULK_HANDOVER: Final = 16  # cluster: a bulk change ends with a handover
V_INSTANT_REWINDS: Final = 16  # cluster: a rewind records that it was to one instant
V_MEMBER_LISTS: Final = 16  # both: nodes announce themselves, and join as a list
V_POLICY_TOMBSTONES: Final = 16  # cluster: removals from the policy leave tombstones
V_REQUEST_EXPIRY: Final = 16  # link: a request to one node carries its expiry
V_TABLE_REWINDS: Final = 16  # cluster: a forced change rewinds only the tables at risk
V_TOUCH_IDS: Final = 16  # both: a touch has an operation id

V_DIFFERENCE_SCANS: Final = 17  # link: a new owner asks only for what it lacks of a partition
V_FORCE_VIEWS: Final = 17  # cluster: `force` carries its dry run's view, and may amend a change
V_RING_HISTORY: Final = 17  # cluster: epochs carry their history, and reports name open streams

V_FOUNDING_FACTS: Final = 18  # link: a node tells a client what its fingerprint covers
V_MERGEABLE_PUTS: Final = 18  # both: a merge function raises the sibling limit
V_PARTIAL_READS: Final = 18  # both: tables and reads have a PR, and queries read hints
V_CHANGE_OUTLIVES_EVICTION: Final = 18  # cluster: a ring change can continue after an eviction
V_DISK_LOSS_REPORTS: Final = 18  # link: during a change, a member says that it has no vote
V_KEPT_LEAVERS: Final = 18  # link: `join` and `replace` can name a leaving member
V_HINT_HANDOVER: Final = 18  # link: a leaving member's hints may exceed the size limit
V_PUT_RECEIPTS: Final = 18  # cluster: a strong put leaves a receipt in its slot

V_REQUEST_CHECKS: Final = 19  # cluster: the id of an idempotency key also identifies its request
V_FORMER_TTLS: Final = 19  # cluster: a table remembers its earlier TTLs


@dataclass(slots=True)
class ProtocolVersions:
    """The versions that one node may use; `dynamo.membership.upgrade` updates them."""

    active: int = PROTOCOL_MAX
    """Every member supports this version and cannot be rolled back below it. Never decreases."""
    links: dict[NodeId, int] = field(default_factory=dict)
    """The version negotiated with each connected peer."""
