"""The cases of restores and continuous backups."""

from dynamo_client import backups, connect
from dynamo_client.backups.continuous.node_logs import NodeLogs, report_trial, stop_archive
from dynamo_client.backups.restoring import closed_table, restorer
from scenarios.late_attempts.schedule import Case, Site, Step


async def _put(site: Site) -> None:
    await site.db.table("lww").put("k", 1)


async def _delete(site: Site) -> None:
    await site.db.table("lww").delete("k")


async def _snapshot(site: Site) -> None:
    await backups.snapshot(site.db, site.folder / "copy")


async def _restore(site: Site) -> None:
    await backups.restore(site.db, site.folder / "copy", discard_existing=True, skip_users=True)


async def _restore_table(site: Site) -> None:
    await backups.restore_table(site.db, site.folder / "copy", "lww", overwrite=True)


async def _begin_restore(site: Site) -> None:
    await restorer._close(site.db, "another", site.db.ring().epoch)


async def _begin_table_restore(site: Site) -> None:
    await closed_table.close_tables(site.db, ("lww",), "another", is_new=False)


def _archive(problem: str = "") -> Step:
    """Run an archiver for two restore points. Its lease ends when it disconnects."""

    async def step(site: Site) -> None:
        async with connect(site.simulation.cluster.config.nodes[0].seed) as db:
            logs, nodes = NodeLogs(db, "archive", lambda _: ("", 0, 0)), db.view().rings.members
            for _ in range(2):
                await site.settle()
                await logs.mark(db.view(), nodes)
                await logs.report_tables(dict.fromkeys(nodes, (problem, (), (), False)), 60_000)
        await site.settle()

    return step


async def _stop_archive(site: Site) -> None:
    await stop_archive(site.db, "archive")


def _report_trial(failure: str) -> Step:
    return lambda s: report_trial(s.db, "archive", failure, 60_000)


_SAVED = [_put, _snapshot]
_AFTER_RESTORE = {"delete": _delete, "next restore": _begin_restore}
_AFTER_TABLE = {"delete": _delete, "next restore": _begin_table_restore}

CASES = [
    Case("mark restored", lambda s: backups.mark_restored(s.db), {"put": _put}),
    *(
        Case(request, _restore, _AFTER_RESTORE, earlier=_SAVED, needs_all=True)
        for request in (
            "begin restore",
            "load restore",
            "end restore",
            "BeginRestore",
            "PutRestored",
        )
    ),
    Case(
        "abort restore",
        lambda s: backups.abort_restore(s.db),
        {"next restore": _begin_restore},
        [_begin_restore],
        needs_all=True,
    ),
    Case("begin table restore", _restore_table, _AFTER_TABLE, _SAVED),
    Case("end table restore", _restore_table, _AFTER_TABLE, _SAVED),
    Case("FollowLog", _archive(), {"stop": _stop_archive}, is_per_node=True),
    Case("MarkLog", _archive(), {"stop": _stop_archive, "next": _archive()}, is_per_node=True),
    Case("ReportTables", _archive("behind"), {"report": _archive()}, is_per_node=True),
    Case("StopArchive", _stop_archive, {"follow": _archive()}, [_archive()], is_per_node=True),
    Case("ReportTrial", _report_trial(""), {"failure": _report_trial("corrupt")}, is_per_node=True),
]
