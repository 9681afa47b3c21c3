"""A valid sample of every kind of message."""

from typing import Any

from dynamo.messages import anti_entropy as x
from dynamo.messages import (
    archive,
    catch_up,
    diagnostics,
    fitness,
    passes,
    shipping,
    topics,  # noqa: F401 (declares every message)
    transactions,
    turns,
)
from dynamo.messages import batch as b
from dynamo.messages import gossip as d
from dynamo.messages import kv as m
from dynamo.messages import membership as c
from dynamo.messages import query as q
from dynamo.messages import region_health as health
from dynamo.messages import register_reads as direct
from dynamo.messages import security as a
from dynamo.messages import snapshot as s
from dynamo.messages import stream as w
from dynamo.messages import strong as p
from dynamo.messages import ttl as e
from dynamo.messages import versions as v
from dynamo.messages.hints import HINT_BATCH, HINT_BATCH_STORED, HintBatch, HintBatchStored

KEY = b"\x00\x01\x00\x00\x00\x01k\x00\x01"
FLOORS = ((1, 3, (1 << 64) - 1),)
LINK: v.LinkFields = ((1, 3, "n1"), 5, None, (b"4", None), (1, 2, "n1"))
STRONG_WRITE = (b"k", b"", -1, b"v", b"o" * 20, 0)
PREPARE = (p.PREPARE_REQUEST, 3, KEY, (1, 2, "n1/a 1"))
PROMISE = (p.ACCEPTOR_STATE_RESPONSE, 3, (1, 1, "n1/a 1"), b"value", True)
ACCEPT = (p.ACCEPT_REQUEST, 4, KEY, (1, 2, "n1/a 1"), b"value", 3)
SAMPLES: list[Any] = [
    m.Put(m.PUT, 1, 1000, 1, 1, b"k", b"", None, b"v", b"o" * 20, 0),  # type: ignore[arg-type]
    m.Put(m.PUT, 1, 1000, 1, 1, b"k", b"", b"c", None, b"o" * 20, 2),  # type: ignore[arg-type]
    m.Put(m.MERGEABLE_PUT, 1, 1000, 1, 1, b"k", b"", b"c", None, b"o" * 20, 0),  # type: ignore[arg-type]
    m.Get(m.GET, 2, 0, 0, 1, b"k", b"s", 3),  # type: ignore[arg-type]
    m.OutcomeRequest(m.OUTCOME_REQUEST, 3, 0, 0, 1, b"k", b"", b"o" * 20),  # type: ignore[arg-type]
    m.RepairRequest(m.REPAIR_REQUEST, KEY),  # type: ignore[arg-type]
    m.ClusterRequest(m.CLUSTER_REQUEST, 4),
    m.StatusRequest(m.STATUS_REQUEST, 5),
    diagnostics.DiagnosticsRequest(diagnostics.DIAGNOSTICS_REQUEST, 5, 150, False),
    diagnostics.DiagnosticsResponse(diagnostics.DIAGNOSTICS_RESPONSE, 5, {}),
    diagnostics.RegionalStatusRequest(diagnostics.REGIONAL_STATUS_REQUEST, 5, "eu"),
    diagnostics.LoadRequest(diagnostics.LOAD_REQUEST, 5, 10, "cart", "eu", True),
    diagnostics.LoadResponse(diagnostics.LOAD_RESPONSE, 5, {"seconds": 10.0}),
    diagnostics.ConfigureLog(diagnostics.CONFIGURE_LOG, 5, "debug", 20),
    passes.CatchUpQuery(passes.CATCH_UP_QUERY, 5, 1, "eu1"),
    passes.CatchUpTrees(passes.CATCH_UP_TREES, 5, True, ((1, 3),)),
    passes.ComparePass(passes.COMPARE_PASS, 5, 1, False, passes.CHILDREN, ((1, 3, 0, 9),)),
    passes.PassDiffers(
        passes.PASS_DIFFERS, 5, {1: 2}, ((1, 3, 0, bytes(4)),), FLOORS, ((1, 3, {"n1/a": 9}),)
    ),
    passes.PullItems(passes.PULL_ITEMS, 5, 1, False, 1, 3, b"\x01", b"", KEY, bytes(14), False),
    passes.FetchItems(passes.FETCH_ITEMS, 5, 1, False, 1, 3, (KEY,)),
    passes.PulledItems(passes.PULLED_ITEMS, 5, {}, ((KEY, b"record"),), ((KEY, b"header"),), KEY),
    passes.PassDeclined(passes.PASS_DECLINED, 5),
    passes.RegisterPass(passes.REGISTER_PASS, (passes.PASS_DECLINED, 5)),
    transactions.TransactionRequest(transactions.TRANSACTION_REQUEST, 5, 1000, b"body"),
    transactions.TransactionResponse(transactions.TRANSACTION_RESPONSE, 5, "", b"body"),
    m.CompactRequest(m.COMPACT_REQUEST, 5),
    m.RequestExpired(m.REQUEST_EXPIRED, 5),
    m.ReplicaPut(m.REPLICA_PUT, 6, KEY, b"record", b""),  # type: ignore[arg-type]
    m.ReplicaGet(m.REPLICA_GET, 7, KEY, None),  # type: ignore[arg-type]
    m.ReplicaGet(m.REPLICA_GET, 7, KEY, b"digest"),  # type: ignore[arg-type]
    m.DifferenceScan(m.DIFFERENCE_SCAN, 8, 65535, b"", ((3, b"\0" * 8, b""),)),
    m.RefillScan(m.REFILL_SCAN, 8, 65535, b""),
    m.RegisterScan(m.REGISTER_SCAN, 8, 65535, b"", (1, 9)),
    m.ReplicaScan(m.REPLICA_SCAN, 8, 65535, b""),  # type: ignore[arg-type]
    m.HintPut(m.HINT_PUT, 8, KEY, b"record", b"", "n2"),  # type: ignore[arg-type]
    m.HintPut(m.HINT_HANDOVER, 8, KEY, b"record", b"", "n2"),  # type: ignore[arg-type]
    m.PutResponse(m.PUT_RESPONSE, 9, b"c", 5),  # type: ignore[arg-type]
    m.GetResponse(m.PARTIAL_GET_RESPONSE, 10, (b"a",), b"c", 5),  # type: ignore[arg-type]
    m.GetResponse(m.GET_RESPONSE, 10, (b"a", b"b"), b"c", 5),  # type: ignore[arg-type]
    m.Failed(m.FAILED, 11, 1, "why", 2, 1, 3, (("n1", "gone"),), True, 0),
    m.OutcomeResponse(m.OUTCOME_RESPONSE, 12, "applied"),
    m.ClusterResponse(m.CLUSTER_RESPONSE, 13, (1,), (), (), {"n1": ("h", 1)}, 5, ()),
    m.StatusResponse(m.STATUS_RESPONSE, 14, {}),
    m.ReplicaStored(m.REPLICA_STORED, (1, 2), True),
    m.ReplicaMerged(m.REPLICA_MERGED, 15, b"record"),
    m.ReplicaSame(m.REPLICA_SAME, 16),
    m.ReplicaRecord(m.REPLICA_RECORD, 17, None),
    m.ReplicaRecord(m.REPLICA_RECORD, 17, b"record"),
    m.ReplicaDigest(m.REPLICA_DIGEST, 17, b"digest"),
    m.ReplicaRefused(m.REPLICA_REFUSED, 18, "rebuilding"),
    m.ReplicaPage(m.REPLICA_PARTIAL_PAGE, 19, (), True, True),
    m.ReplicaPage(m.REPLICA_PAGE, 19, ((KEY, b"record"),), True, False, FLOORS),  # type: ignore[arg-type]
    x.ReadSketch(x.READ_SKETCH, 21, 7, 3),
    x.TreeSketch(x.TREE_SKETCH, 21, bytes(8192), (KEY,) * 16),
    x.AntiEntropyRequest(x.ANTI_ENTROPY_REQUEST, 23),
    b.BatchPut(b.BATCH_PUT, 1, 9, 1, 1, ((b"k", b"", None, b"v", b"o", False, 0),), 0),  # type: ignore[arg-type]
    b.BatchGet(b.BATCH_GET, 1, 9, 1, 1, ((b"k", b""),), 0),  # type: ignore[arg-type]
    b.ContentionNotice(b.CONTENTION_NOTICE, 0),
    b.BatchResponse(b.BATCH_RESPONSE, 1, ((m.PUT_RESPONSE, 1, b"c", 5, 0),)),
    b.ReplicaGets(b.REPLICA_GETS, 1, 1, (KEY, KEY)),  # type: ignore[arg-type]
    b.CopyGets(b.COPY_GETS, 1, 1, (KEY, KEY), 2, ("n3",), 5),  # type: ignore[arg-type]
    b.ReplicaPuts(b.REPLICA_PUTS, 1, ((KEY, b"record", b""),)),  # type: ignore[arg-type]
    b.ReplicaPutsStored(b.REPLICA_PUTS_STORED, 1, True, (0,), (1,)),
    HintBatch(HINT_BATCH, 1, ((KEY, b"record"),), False),  # type: ignore[arg-type]
    HintBatchStored(HINT_BATCH_STORED, 1, 1, (0,), (1,), False, 5),
    b.ReplicaRecords(b.REPLICA_RECORDS, 1, (None, b"record"), (0,)),
    direct.RegisterGets(direct.REGISTER_GETS, 1, direct.BALLOTS, (KEY, KEY), 1),  # type: ignore[arg-type]
    direct.RegisterVotes(
        direct.REGISTER_VOTES, 1, (None, (1, 2, "n1/a 1")), (0, 3), (None, b"v"), (0, 9)
    ),
    d.Probe(d.PROBE, 20, 3, 1),
    d.ProbeFor(d.PROBE_FOR, 21, "n3"),  # type: ignore[arg-type]
    d.GossipPush(d.GOSSIP_PUSH, 1, 1 << 63, (("n3", 3, 1),)),  # type: ignore[arg-type]
    d.ProbeResponse(d.PROBE_RESPONSE, 22, 3),
    d.ProbedFor(d.PROBED_FOR, 23, "n3", 3),  # type: ignore[arg-type]
    d.GossipPull(d.GOSSIP_PULL, 1, 0, (), 5),
    d.ClockRequest(d.CLOCK_REQUEST, 5),
    d.ClockResponse(d.CLOCK_RESPONSE, 5, 7, 7, True),
    d.ClockHold(d.CLOCK_HOLD, 5, ((7, 3),)),
    p.StrongPut(p.STRONG_PUT, 1, 0, 0, 9, b"k", b"", -1, None, b"o" * 20, True, 0),  # type: ignore[arg-type]
    p.StrongPut(p.STRONG_PUT, 1, 0, 0, 9, b"k", b"", 0, b"v", b"o" * 20, False, 9000),  # type: ignore[arg-type]
    p.StrongReceived(p.STRONG_RECEIVED, 2),
    turns.TurnRequest(turns.TURN_REQUEST, 2, 9, b"k", b"", 100),  # type: ignore[arg-type]
    turns.TurnResponse(turns.TURN_RESPONSE, 2, turns.QUEUED),
    turns.TurnUpdate(turns.TURN_UPDATE, 2, 0),
    p.StrongPrepare(p.STRONG_PREPARE, 9, b"k", b""),  # type: ignore[arg-type]
    p.StrongCount(p.STRONG_COUNT, 2, 0, 0, 9, b"k", b""),  # type: ignore[arg-type]
    p.StrongGet(p.STRONG_GET, 2, 0, 0, 9, b"k", b""),  # type: ignore[arg-type]
    p.StrongIncrement(p.STRONG_INCREMENT, 2, 0, 0, 9, b"k", b"", *p.Increment(1), 0, bytes(20)),
    p.StrongPop(p.STRONG_POP, 2, 0, 0, 9, b"k", b"", 3, bytes(20)),
    p.StrongExpire(p.STRONG_EXPIRE, 2, 0, 0, 9, b"k", b"", b"b", b"a", b"c", 9000, bytes(20)),
    p.StrongTouch(p.STRONG_TOUCH, 2, 0, 0, 9, b"k", b"", -1, 9000),  # type: ignore[arg-type]
    p.StrongResponse(p.STRONG_RESPONSE, 1, 1, 5, None, True),
    p.StrongResponse(p.STRONG_RESPONSE, 1, 2, 5, b"v", False),
    p.PrepareRequest(p.PREPARE_REQUEST, 3, KEY, (1, 2, "n1/a 1")),  # type: ignore[arg-type]
    p.AcceptRequest(p.ACCEPT_REQUEST, 4, KEY, (1, 2, "n1/a 1"), b"value", 3),  # type: ignore[arg-type]
    p.PrepareRequest(p.RESERVE_PREPARE, 3, KEY, (1, 2, "n1/a 1")),  # type: ignore[arg-type]
    p.AcceptRequest(p.RESERVE_ACCEPT, 4, KEY, (1, 2, "n1/a 1"), b"value", 3),  # type: ignore[arg-type]
    p.AcceptRequest(p.JOINER_ACCEPT, 4, KEY, (1, 2, "n1/a 1"), b"value", 3),  # type: ignore[arg-type]
    p.AcceptorStateRequest(p.ACCEPTOR_STATE_REQUEST, 5, KEY, 1, (0, 0, "")),  # type: ignore[arg-type]
    p.AcceptorStateResponse(p.ACCEPTOR_STATE_RESPONSE, 5, (1, 2, "n1/a 1"), None),
    p.AcceptorStateResponse(p.ACCEPTOR_STATE_RESPONSE, 5, (1, 2, "n1/a 1"), b"value"),
    p.Accepted(p.ACCEPTED, 4),
    p.StrongPuts(p.STRONG_PUTS, 1, 0, 0, 9, (STRONG_WRITE,)),  # type: ignore[arg-type]
    p.PrepareBatch(p.PREPARE_BATCH, (PREPARE, PREPARE)),
    p.PromiseBatch(p.PROMISE_BATCH, (PROMISE, PROMISE)),
    p.AcceptBatch(p.ACCEPT_BATCH, (ACCEPT, ACCEPT)),
    p.AcceptedBatch(p.ACCEPTED_BATCH, (4, 5)),
    p.BallotRejected(p.BALLOT_REJECTED, 4, 7),
    c.EpochMessage(c.EPOCH_MESSAGE, 0, (1, (1, "n1", "a"))),
    c.VoteLost(c.VOTE_LOST),
    c.EpochReport(c.EPOCH_REPORT, 2, "a", (("copies from n1", b"\x00\x07\x00\x08"),), 3, False),
    c.ClientEpoch(c.CLIENT_EPOCH, 2),
    c.AdminRequest(c.ADMIN_REQUEST, 24, "leave", 1, ("n1",)),
    c.AdminResponse(c.ADMIN_RESPONSE, 24, "won", 2, "epoch 2 is decided: leave n1"),
    c.TopologyRequest(c.TOPOLOGY_REQUEST, 25),
    shipping.Shipment(shipping.SHIPMENT, 1, ((KEY, b"record", b""),), (0,), False),
    shipping.ShipmentStored(shipping.SHIPMENT_STORED, 1, (0,), (1,), ((KEY, b"record"),)),
    shipping.CopiesStored(shipping.COPIES_STORED, 1, (0,), (1,), ((KEY, b"record"),)),
    shipping.ShippingReport(
        shipping.SHIPPING_REPORT,
        1,
        (("us", 5),),
        (),
        (("us", 4),),
        (),
        (("n2", 7),),
        False,
        6,
        ("n3",),
    ),
    shipping.Watermark(shipping.WATERMARK, 5, 4),
    shipping.HandoffRequest(shipping.HANDOFF_REQUEST, 1, 2, ("n1",)),
    shipping.PullRequest(shipping.PULL_REQUEST, 1, 2, ("n1",)),
    shipping.CatchUpResponse(shipping.CATCH_UP_RESPONSE, 1),
    catch_up.CatchUpWatch(catch_up.CATCH_UP_WATCH, 0),
    catch_up.CatchUpNotice(catch_up.CATCH_UP_NOTICE, 0, (1, 2)),
    fitness.FitnessProbe(fitness.FITNESS_PROBE, 25),
    fitness.FitnessReport(fitness.FITNESS_REPORT, 25, 3, True),
    health.RegionProbe(health.REGION_PROBE, 25),
    health.RegionHealth(health.REGION_HEALTH, 25, 3, True, (0, 1700)),
    c.AnnounceNode(c.ANNOUNCE_NODE, 25, ("n9", "", "a", 1.0, "127.0.0.1", 7408, "", 1), False, 1),
    c.ConfirmEpoch(c.CONFIRM_EPOCH, 25),
    c.EpochConfirmed(c.EPOCH_CONFIRMED, 25),
    c.JoinQuery(c.JOIN_QUERY, 25, 3),
    c.DiskLost(c.DISK_LOST, True, False),
    c.DiskReverted(c.DISK_REVERTED, True),
    c.ProgressMark(c.PROGRESS_MARK, 1 << 41, 3),
    c.JoinAnswer(c.JOIN_ANSWER, 25),
    c.EpochQuery(c.EPOCH_QUERY, 25),
    c.EpochAnswer(c.EPOCH_ANSWER, 25, 3),
    c.ProtocolState(c.PROTOCOL_STATE, 9, 10),
    c.NewEpoch(c.NEW_EPOCH, 0, 7),
    c.TopologyResponse(c.TOPOLOGY_RESPONSE, 25, b"topology"),
    e.Touch(e.TOUCH, 26, 0, 0, 1, b"k", b"", 60_000, 2),  # type: ignore[arg-type]
    e.GetAndTouch(e.GET_AND_TOUCH, 26, 0, 0, 1, b"k", b"", 60_000, 2, 0),  # type: ignore[arg-type]
    e.ConfirmTouch(e.CONFIRM_TOUCH, 26, bytes(20)),
    e.TouchResponse(e.TOUCH_RESPONSE, 26, True),
    x.StableVectorRequest(x.STABLE_VECTOR_REQUEST, 24, ((1, 3, 5, {"n1/a": 9}, {}),)),  # type: ignore[arg-type]
    x.StableVectorResponse(x.STABLE_VECTOR_RESPONSE, 24, ((1, 3, 0, {"n1/a": 9}, {"n1/a": 7}),)),  # type: ignore[arg-type]
    q.Query(q.QUERY, 26, 1000, 1, KEY[:6], KEY, True, 10, 0),  # type: ignore[arg-type]
    q.QueryKeys(q.QUERY_KEYS, 26, 1000, 1, KEY[:6], KEY, True, 10),  # type: ignore[arg-type]
    q.QueryResponse(q.QUERY_RESPONSE, 26, ((KEY, (b"a", b"b"), b"c"),), KEY, 5),  # type: ignore[arg-type]
    q.QueryResponse(q.QUERY_RESPONSE, 26, (), KEY, 5, {KEY: 7}),  # type: ignore[arg-type, dict-item]
    q.QueryResponse(q.PARTIAL_QUERY_RESPONSE, 26, (), KEY, 5, {}),  # type: ignore[arg-type]
    q.HintQuery(q.HINT_QUERY, 27, KEY[:6], KEY, False),  # type: ignore[arg-type]
    q.EmptyCheck(q.EMPTY_CHECK, 27, 1, 1, (3, 4)),  # type: ignore[arg-type]
    q.EmptyCount(q.EMPTY_COUNT, 27, 2),
    p.TombstoneCheck(p.TOMBSTONE_CHECK, 27, 1, ((KEY, (1, 2, "n1")),)),
    p.TombstonesHeld(p.TOMBSTONES_HELD, 27, (KEY,)),
    p.RemoveTombstones(p.REMOVE_TOMBSTONES, 1, ((KEY, (1, 2, "n1")),)),
    q.RegisterQuery(q.REGISTER_QUERY, 27, KEY[:6], KEY, False, 10, b"", 1),  # type: ignore[arg-type]
    q.ReplicaQuery(q.REPLICA_QUERY, 27, KEY[:6], KEY, False, 10, b""),  # type: ignore[arg-type]
    q.ReplicaRange(q.REPLICA_RANGE, 27, ((KEY, b"record"),), True),  # type: ignore[arg-type]
    a.PolicyCommand(a.POLICY_COMMAND, 1, "create role", ("shop",)),
    a.PolicyQuery(a.POLICY_QUERY, 1),
    a.PolicyExport(a.POLICY_EXPORT, 1, True),
    a.PolicyImport(a.POLICY_IMPORT, 1, b"policy"),
    a.WhoAmI(a.WHO_AM_I, 1),
    a.SigningKeyRequest(a.SIGNING_KEY_REQUEST, 1, "DK", "20260101/local/dynamodb"),
    a.DenialReport(a.DENIAL_REPORT, 1, (("ann", "10.0.0.1:5000", "GetItem", "no access"),), 0),
    a.PolicyResponse(a.POLICY_RESPONSE, 1, "done", "", {"unconfirmed": ()}),
    a.PolicyVersion(a.POLICY_VERSION, (("n1/a 1 0", 2),)),
    a.PolicyFetch(a.POLICY_FETCH),
    a.PolicyState(a.POLICY_STATE, b"policy"),
    a.AuditRequest(a.AUDIT_REQUEST, 1, "actions", 0),
    a.AuditPage(a.AUDIT_PAGE, 1, 1, (b"{}",), 1, b"hash", ("n2",)),
    a.AuditHeads(a.AUDIT_HEADS, (("actions", 1, b"hash"),), ()),
    archive.FollowLog(archive.FOLLOW_LOG, 1, "s3://bucket", "archiver"),
    archive.MarkLog(archive.MARK_LOG, 1, "s3://bucket", "archiver", archive.HOLD, "n1/a", 7, -1),
    archive.StopArchive(archive.STOP_ARCHIVE, 1, "s3://bucket"),
    archive.ReportTables(archive.REPORT_TABLES, 1, "s3://bucket", "", ("cards",), (), False, 9),
    archive.ReportTrial(archive.REPORT_TRIAL, 1, "s3://bucket", "damaged", 9),
    archive.LogPosition(archive.LOG_POSITION, 1, "archiver", True, "n1/a", 9, "n1/a", 1, 0),
    archive.ReadLog(archive.READ_LOG, 1, "n1/a", 7, 9, (1,)),
    archive.LogPage(archive.LOG_PAGE, 1, ((KEY, b"record"),), 9, True),
    s.BeginSnapshot(s.BEGIN_SNAPSHOT, 28),
    s.SnapshotBegun(s.SNAPSHOT_BEGUN, 28, 1, "n1/a", 0, ("n2",)),  # type: ignore[arg-type]
    s.ReadSnapshot(s.READ_SNAPSHOT, 29, b"", KEY),  # type: ignore[arg-type]
    s.SelectTables(s.SELECT_TABLES, 29, (1, 2)),  # type: ignore[arg-type]
    s.SnapshotPage(s.SNAPSHOT_PAGE, 29, ((KEY, b"record"),), True, 0),  # type: ignore[arg-type]
    s.JoinSnapshot(s.JOIN_SNAPSHOT, 29, bytes(16)),
    s.SurveySnapshot(s.SURVEY_SNAPSHOT, 29, KEY, bytes(8)),
    s.SnapshotSurvey(
        s.SNAPSHOT_SURVEY, 29, ((b"", (1,), bytes(10)),), (KEY[:6],), KEY, 0, bytes(8)
    ),
    s.HashSnapshot(s.HASH_SNAPSHOT, 29, b"", KEY, KEY, (1,)),
    s.SnapshotHashes(s.SNAPSHOT_HASHES, 29, (KEY,), bytes(8), KEY, 0),
    s.FetchSnapshot(s.FETCH_SNAPSHOT, 29, (KEY,)),
    s.BeginRestore(s.BEGIN_RESTORE, 30, b"snapshot", ("n1/a",)),  # type: ignore[arg-type]
    s.PutRestored(s.PUT_RESTORED, 31, 1, ((KEY, b"record"),)),  # type: ignore[arg-type]
    s.Restored(s.RESTORED, 32, True),
    s.RestoreAccess(s.RESTORE_ACCESS, "token"),
    s.OccupancyRequest(s.OCCUPANCY_REQUEST, 33),
    s.OccupancyResponse(s.OCCUPANCY_RESPONSE, 33, "cart"),
    s.DigestsRequest(s.DIGESTS_REQUEST, 33),
    s.DigestsResponse(s.DIGESTS_RESPONSE, 33, ((7, 3, 1 << 63),), 0),
    w.Watch(w.WATCH, 28, 1000, 1, b""),  # type: ignore[arg-type]
    w.WatchResponse(w.WATCH_RESPONSE, 28, (KEY,), b"cursor", 3),  # type: ignore[arg-type]
    w.ChangesRequest(w.CHANGES_REQUEST, 29, 1, "n1/a", 1 << 40, 100),  # type: ignore[arg-type]
    w.ChangesResponse(w.CHANGES_RESPONSE, 29, (KEY,), "n1/a", 1 << 40, 3, True),  # type: ignore[arg-type]
    w.ChangesResponse(w.CHANGES_RESPONSE, 29, (KEY,), "n1/a", 1, 3, True, ((1, 2, "n1"),)),  # type: ignore[arg-type]
    w.RepairQuery(w.REPAIR_QUERY, 29, 1 << 32),
    w.RepairAnswer(w.REPAIR_ANSWER, 29, True),
    v.StrongVersions(v.STRONG_VERSIONS, 30, 0, 0, 9, b"k", b"", b"", (0, 0, ""), (1, 2, "n1")),  # type: ignore[arg-type]
    v.VersionsResponse(v.VERSIONS_RESPONSE, 30, ((1, b"v"), (2, None)), (1, 2, "n1"), False),
    v.ReplicaVersionsRequest(v.REPLICA_VERSIONS_REQUEST, 31, KEY, 1, "n1/a", 1 << 40, (0, 0, "")),  # type: ignore[arg-type]
    v.ReplicaVersionsResponse(
        v.REPLICA_VERSIONS_RESPONSE, 31, (1, 3, "n1"), (1, 4, "n1"), (LINK,), True, False
    ),
    x.TombstonesCollected(x.TOMBSTONES_COLLECTED, 1, 3, {"n1/a": 9}, 7, ((b"k" * 9, b"digest"),)),
    x.GcSafetyRequest(x.GC_SAFETY_REQUEST, 25, 3, ((1, 3, ("n1/a",)),)),  # type: ignore[arg-type]
    x.GcSafetyResponse(x.GC_SAFETY_RESPONSE, 25, ((1, 3, {"n1/a": 9}),)),  # type: ignore[arg-type]
]
