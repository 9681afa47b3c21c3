"""`dynamo-node certs`: create a CA, and certificates for nodes and clients."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from dynamo.config import builtin
from dynamo.errors import InvalidCertificate
from dynamo.toolkit.terminal import escape_controls
from dynamo_node.config.loader import load
from dynamo_node.runtime.directory import CannotStart

if TYPE_CHECKING:
    from dynamo.wire.certificates import CertificateDirectory

certs_app = typer.Typer(
    name="certs",
    help="Create, renew and list TLS certificates.",
    no_args_is_help=True,
    rich_markup_mode=None,
)

Directory = Annotated[Path, typer.Option("--dir", help="The certificate directory.")]
Days = Annotated[int, typer.Option(min=1, max=36_500, help="Days of validity.")]
Force = Annotated[bool, typer.Option("--force", help="Renew certificates that exist.")]

_CERTS = Path("certs")


@certs_app.command()
def init(
    config: Annotated[
        Path | None,
        typer.Option(help="Take the nodes from this file. [default: those in --dir, or n1 to n3]"),
    ] = None,
    directory: Directory = _CERTS,
    force: Force = False,
) -> None:
    """Create what is missing: the CA, each node's certificate and the client root.

    The directory's certificates that expire within 30 days are renewed, as are node certificates
    without the host name nodes.dynamo.internal.
    """
    nodes = (builtin() if config is None else load(config)).nodes
    with _open(directory) as certificates:
        has_nodes = any(each.role == "node" for each in certificates.find_holders().values())
        created = certificates.initialize(() if has_nodes and not config else nodes, force=force)
        created += certificates.renew(force=force, skip=created)
        _warn_of_other_files(certificates)
    for file in created:
        _print(f"created {file}")
    if not created:
        _print(f"{directory} is up to date")


@certs_app.command()
def renew(directory: Directory = _CERTS) -> None:
    """Renew every node and client certificate in the directory for a year, with new keys."""
    with _open(directory) as certificates:
        renewed = certificates.renew(force=True)
        _warn_of_other_files(certificates)
    if not renewed:
        raise CannotStart(f"{directory} has no node or client certificate to renew; check --dir")
    for file in renewed:
        _print(f"renewed {file} and {file.with_suffix('.key')}")


@certs_app.command()
def create_ca(
    directory: Directory = _CERTS,
    days: Days = 3650,
    rotate: Annotated[
        bool, typer.Option("--rotate", help="Sign with a new CA, and still trust the old ones.")
    ] = False,
) -> None:
    """Create the certificate authority."""
    with _open(directory) as certificates:
        file = certificates.create_ca(days, rotate=rotate)
    _print(f"created {file}; copy it to every node and client, and keep ca.key private")


@certs_app.command()
def retire_ca(directory: Directory = _CERTS) -> None:
    """Finish a rotation: stop trusting every CA but the newest."""
    with _open(directory) as certificates:
        count = certificates.retire_old_cas()
    _print(f"removed {count} from {certificates.ca}; copy it to every node and client")


@certs_app.command()
def create_node(
    names: Annotated[
        list[str], typer.Argument(metavar="NAME...", help="Node names; `*` is valid for any node.")
    ],
    host: Annotated[
        list[str] | None,
        typer.Option(help="A host name or IP address that gRPC and HTTP clients use; repeatable."),
    ] = None,
    directory: Directory = _CERTS,
    days: Days = 365,
    force: Force = False,
) -> None:
    """Create a certificate and key for each node."""
    with _open(directory) as certificates:
        for name in names:
            files = certificates.create_node(name, host or (), days, force=force)
            _print(f"created {files.cert} and {files.key}")


@certs_app.command()
def create_client(
    name: Annotated[str, typer.Argument(metavar="NAME", help="The user's name.")],
    directory: Directory = _CERTS,
    days: Days = 365,
    force: Force = False,
) -> None:
    """Create a certificate and key for a client."""
    with _open(directory) as certificates:
        files = certificates.create_client(name, days, force=force)
    _print(f"created {files.cert} and {files.key}")


@certs_app.command(name="list")
def list_certificates(
    directory: Directory = _CERTS,
    as_json: Annotated[bool, typer.Option("--json", help="Print the result as JSON.")] = False,
) -> None:
    """Show each certificate's holder, expiry and hosts."""
    with _open(directory) as certificates:
        summaries = certificates.summarize()
    if as_json:
        rows = [{**row._asdict(), "expires": row.expires.isoformat()} for row in summaries]
        typer.echo(json.dumps({"certificates": rows}))
        return
    table = [("file", "role", "name", "expires", "hosts")]
    table += [(s.file, s.role, s.name, f"{s.expires:%F}", " ".join(s.hosts)) for s in summaries]
    widths = [max(map(len, column)) for column in zip(*table, strict=True)]
    for cells in table:
        _print("  ".join(map(str.ljust, cells, widths, strict=False)).rstrip())


def _warn_of_other_files(certificates: "CertificateDirectory") -> None:
    for file in certificates.list_other_files():
        warning = f"skipped {file}: name it node.NAME.crt or client.NAME.crt after its holder"
        typer.echo(escape_controls(warning), err=True)


def _print(line: str) -> None:
    typer.echo(escape_controls(line))


@contextmanager
def _open(path: Path) -> Iterator["CertificateDirectory"]:
    from dynamo.wire.certificates import CertificateDirectory  # `run` need not load X.509 code.

    try:
        yield CertificateDirectory(path)
    except InvalidCertificate as error:
        raise CannotStart(str(error)) from None
