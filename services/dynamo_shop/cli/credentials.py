"""The `credentials` command."""

import asyncio
from pathlib import Path
from typing import Annotated

import typer

from dynamo_client import Tls
from dynamo_shop.cli.options import DEFAULT_SEEDS, Seeds
from dynamo_shop.security.credentials import Credentials
from dynamo_shop.security.provisioning import create_store_users, issue_certificates


def credentials(
    directory: Annotated[Path, typer.Argument(help="Directory for the files; created if missing.")],
    seeds: Seeds = DEFAULT_SEEDS,
) -> None:
    """Create each service's certificate, tables and store user.

    Needs a secured cluster, and its admin's certificate in DYNAMO_TLS_CA and DYNAMO_TLS_CERT.
    Repeat it after an upgrade, and within a year to renew the certificates.
    """
    admin = Tls.from_environment()
    if admin is None:
        raise typer.BadParameter("set DYNAMO_TLS_CA and DYNAMO_TLS_CERT to the store admin's files")
    asyncio.run(create_store_users(Credentials(directory), seeds, admin))
    issue_certificates(Credentials(directory))
    typer.echo(f"run each process as: dynamo-shop --credentials {directory} COMMAND")
