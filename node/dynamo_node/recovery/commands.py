"""`dynamo-node verify` and `dynamo-node recover`."""

from collections.abc import Callable
from functools import partial
from operator import itemgetter
from pathlib import Path
from typing import Annotated

import typer

from dynamo.config import WORKER_DIRECTORY
from dynamo.encryption.errors import KeyUnavailable
from dynamo.encryption.key_file import load_keyring
from dynamo.encryption.keyring import Keyring
from dynamo.errors import DynamoError
from dynamo.storage.files import DirectoryInUse
from dynamo.storage.offline import Findings, verify_store
from dynamo_node.local.secure import key_path
from dynamo_node.recovery.quarantine import is_store, list_stores, list_unchecked
from dynamo_node.runtime.directory import CannotStart, is_owned

Directory = Annotated[
    Path,
    typer.Argument(
        metavar="DIR",
        exists=True,
        file_okay=False,
        help="A stopped node's data directory, or a directory that contains several.",
    ),
]
KeyFile = Annotated[
    Path | None,
    typer.Option(
        metavar="FILE",
        help="The key file of an encrypted node; by default that of `up`, beside its directory.",
    ),
]


def verify(directory: Directory, key_file: KeyFile = None) -> None:
    """Check every page, checksum and log entry of a stopped node. Changes no data.

    Covers the items of every table, hints and metadata, for each worker. Quarantined stores
    (damaged-N) are checked and listed too. Exit status: 0 the current stores are healthy, 1 one is
    damaged, missing or in use, or its key is missing, 2 wrong usage.
    """
    _run_on_nodes(directory, key_file, _verify_node)


def recover(
    directory: Directory,
    merge_all: Annotated[
        bool,
        typer.Option(
            "--all",
            help="Also merge partitions that were rebuilt since, stores of an earlier membership "
            "and recovered-N stores. Deleted items may reappear.",
        ),
    ] = False,
    despite_deletes: Annotated[
        bool,
        typer.Option(
            "--despite-deletes",
            help="Merge the items that had one replica, even if they may have been deleted since. "
            "Deleted items of those tables may reappear, also ones that an earlier run returned. "
            "Delete them again only after `damaged-N` has become `recovered-N`.",
        ),
    ] = False,
    key_file: KeyFile = None,
) -> None:
    """Merge quarantined data (damaged-N) back into a stopped node; salvage a damaged store.

    Newer writes are kept and nothing is deleted. Whatever is left out is listed by table. Stop all
    affected nodes, recover each, then start them. Exit status: 0 done, 1 some data could not be
    recovered, 2 wrong usage.
    """
    _run_on_nodes(
        directory,
        key_file,
        partial(_recover_node, merge_all=merge_all, despite_deletes=despite_deletes),
    )


def _run_on_nodes(
    directory: Path, key_file: Path | None, action: Callable[[Path, Keyring | None], bool]
) -> None:
    nodes = [directory] if is_store(directory) else sorted(filter(is_store, directory.iterdir()))
    if not nodes:
        raise typer.BadParameter(
            f"{directory} holds no node data; pass a node's data directory", param_hint="DIR"
        )
    if key_file is None and (beside := key_path(_find_node(nodes[0].resolve()).parent)).exists():
        key_file = beside
    stores = [each for node in nodes for each in (node, *_list_workers(node))]
    try:
        keyring = None if key_file is None else load_keyring(key_file)
        succeeded = [action(store, keyring) for store in stores]
    except (DirectoryInUse, DynamoError) as error:
        raise CannotStart(str(error)) from error
    raise typer.Exit(0 if all(succeeded) else 1)


def _find_node(store: Path) -> Path:
    is_worker = store.name.startswith(WORKER_DIRECTORY) and is_owned(store.parent)
    return store.parent if is_worker else store


def _list_workers(node: Path) -> list[Path]:
    found = filter(is_store, node.glob(f"{WORKER_DIRECTORY}*"))
    return sorted(found, key=lambda path: (len(path.name), path.name))


def _verify_node(root: Path, keyring: Keyring | None) -> bool:
    # Imported late, like the recovery: they load the core, which the other commands do not need.
    from dynamo_node.recovery.verify import check_store, find_missing

    checked, quarantined = check_store(root, keyring), list_stores(root)
    missing = find_missing(root, keyring)
    if checked.findings.records or checked.findings.problems or not missing:
        _print_findings(root, checked.findings)
        typer.echo(f"  checked {checked.contents}")
    for line in missing:
        typer.echo(line)
    for store in quarantined:
        try:
            _print_findings(store, verify_store(str(store), keyring))
        except KeyUnavailable as error:
            typer.echo(f"{store}: not checked: {error}")
    for store in list_unchecked(root):
        typer.echo(f"{store}: not checked: the node does not use it")
    if quarantined or checked.findings.problems:
        typer.echo(f"to restore the readable data, run: dynamo-node recover {root}")
    return not (checked.findings.problems or missing)


def _recover_node(root: Path, keyring: Keyring | None, **options: bool) -> bool:
    from dynamo_node.recovery.recover import recover_node
    from dynamo_node.recovery.verify import find_missing

    report = recover_node(root, keyring=keyring, **options)
    missing = find_missing(root, keyring)
    for line in missing:
        typer.echo(f"{line}; it cannot be recovered")
    if not (report.sources or missing):
        typer.echo(f"{root}: healthy, nothing to recover")
    for source in report.sources:
        _print_findings(source.path, source.findings)
        must_keep = source.conflicts or any(each.has_only_copies for each in report.sources)
        advice = "KEEP this copy" if must_keep else "delete this copy after checking the data"
        if not must_keep and any(each.pending for each in report.sources):
            advice = "KEEP this copy until the node has renamed it to recovered-N"
        typer.echo(f"  merged {source.merged:,} records; {advice}")
        for table in source.conflicts:
            typer.echo(f"  table {table} was not recovered: it conflicts with the current tables")
        for name, reason, count in sorted(source.omitted, key=itemgetter(0)):
            typer.echo(f"  skipped {count:,} records{name and f' of {name}'}: {reason.value}")
        if source.pending:
            names = ", ".join(sorted(table.name for table in source.pending.values()))
            typer.echo(f"  the node reinstates the items of {names} from this copy once it runs")
        if source.has_audit_log:
            typer.echo("  skipped the audit log: it cannot be merged into another")
    if report.partitions_missing:
        typer.echo(
            f"{root}: {report.partitions_missing} partitions will be rebuilt from other replicas; "
            "if too few are intact, `dynamo member force` keeps what was recovered "
            "and gives up the rest"
        )
    return not missing and not any(
        each.conflicts or each.findings.problems or each.has_only_copies for each in report.sources
    )


def _print_findings(path: Path, findings: Findings) -> None:
    verdict = "DAMAGED" if findings.problems else "healthy"
    typer.echo(f"{path}: {verdict}, {findings.records:,} readable records")
    for problem in findings.problems:
        typer.echo(f"  {problem}")
    if unlisted := findings.problem_count - len(findings.problems):
        typer.echo(f"  and {unlisted:,} more problems")
