"""`dynamo-shop up`: check the directory and ports, then supervise the shop's processes."""

import asyncio
import errno
import json
import os
from pathlib import Path
from typing import NamedTuple

from dynamo.toolkit.process.files import lock_directory, write_atomically
from dynamo.toolkit.process.ports import probe_port
from dynamo.toolkit.process.programs import Supervised
from dynamo.toolkit.process.restarts import RestartPolicy
from dynamo.toolkit.process.signals import StopSignalHandler
from dynamo.toolkit.process.spares import NODE_MODULES, fork_spares
from dynamo.toolkit.process.streams import protect_standard_streams
from dynamo.toolkit.process.supervisor import Supervisor
from dynamo_shop.domain.errors import CannotServe
from dynamo_shop.domain.stripe_settings import read_stripe_account, read_stripe_settings
from dynamo_shop.runtime.peers import Peers
from dynamo_shop.security.credentials import VARIABLE, Credentials
from dynamo_shop.security.provisioning import create_store_users, issue_certificates
from dynamo_shop.services.payment.stripe.api import import_library
from dynamo_shop.tools.local.cluster import prepare_cluster
from dynamo_shop.tools.local.plan import HOST, ShopLayout
from dynamo_shop.tools.local.provider_choice import check_provider
from dynamo_shop.tools.local.reporter import ShopReporter
from dynamo_shop.tools.local.seed_data import seed_demo
from dynamo_shop.tools.local.staff import STAFF_EMAIL, load_or_create_password, seed_staff
from dynamo_shop.tools.local.store import StoreProgram

STOP_TIMEOUT_S = 20.0
"""Per stage. Must exceed the time that `dynamo-node up` gives its own nodes."""


class UpOptions(NamedTuple):
    """The options of `dynamo-shop up`."""

    layout: ShopLayout
    stock: int | None = None
    ready_file: Path | None = None
    verbose: bool = False


def up(options: UpOptions) -> int:
    """Run until a stop signal and return the exit status. Raises CannotServe, PeerFailed."""
    protect_standard_streams()
    layout, stripe = options.layout, read_stripe_settings(os.environ)
    if stripe:
        import_library()
    names = [program.name for stage in layout.stages() for program in stage]
    programs = {name: layout.node_names if name == "store" else () for name in names}
    with (
        fork_spares(programs, NODE_MODULES),
        lock_directory(layout.directory / "up.lock", "`dynamo-shop up`", CannotServe),
    ):
        for port in layout.ports():
            _require_free(port, layout)
        check_provider(layout.directory, stripe.account if stripe else None)
        layout.run.mkdir(exist_ok=True)
        for old in layout.run.iterdir():
            old.unlink()
        os.environ.pop(VARIABLE, None)
        if layout.secure:
            os.environ[VARIABLE] = str(layout.credentials)  # the child processes inherit it
            issue_certificates(Credentials(layout.credentials))
        reporter = ShopReporter(layout, options.verbose)
        if layout.seeds:
            asyncio.run(prepare_cluster(layout, on_creating=reporter.on_creating_tables))
        return asyncio.run(_run(options, reporter))


async def _run(options: UpOptions, reporter: ShopReporter) -> int:
    layout = options.layout
    policy = RestartPolicy(startup_attempts=3)
    store: Supervised = StoreProgram(layout)
    stages = [[store if each.name == store.name else each for each in at] for at in layout.stages()]
    supervisor = Supervisor(stages, reporter, policy, stop_timeout_s=STOP_TIMEOUT_S)

    async def on_stage_ready(index: int) -> None:
        if layout.secure and index == 0:
            credentials, seeds = Credentials(layout.credentials), ",".join(layout.nodes)
            await create_store_users(credentials, seeds, layout.store_admin)

    async def on_started() -> None:
        if layout.regions:
            write_atomically(layout.regions_file, ",".join(layout.regions) + "\n")
        file = layout.staff_password
        new_password = "" if file.exists() else load_or_create_password(file)
        async with Peers(layout.shop) as peers:
            await seed_demo(peers, options.stock)
            has_staff = await seed_staff(peers, file)
        if options.ready_file is not None:
            write_atomically(options.ready_file, json.dumps(_describe(layout), indent=2) + "\n")
        reporter.print_banner(has_staff, read_stripe_account(os.environ), new_password)

    StopSignalHandler(supervisor.stop, reporter.on_stopping).install()
    try:
        return await supervisor.run(on_started, on_stage_ready)
    finally:
        if options.ready_file is not None:
            options.ready_file.unlink(missing_ok=True)


def _describe(layout: ShopLayout) -> dict[str, object]:
    """Return the content of the ready file."""
    return {
        "pid": os.getpid(),
        "shop": layout.shop,
        "gateway": f"http://{layout.gateway}",
        "staff_email": STAFF_EMAIL,
        "staff_password_file": str(layout.staff_password),
        "apart": {name: layout.apart_at(name) for name in layout.apart},
        "vault": layout.vault,
        "provider": layout.provider,
        "smtp": layout.smtp,
        "seeds": layout.nodes,
        "metrics": layout.metrics(),
        "mails": str(layout.mails),
        "run": str(layout.run),
        "credentials": str(layout.credentials) if layout.secure else None,
    }


def _require_free(port: int, layout: ShopLayout) -> None:
    try:
        probe_port(HOST, port)
    except OSError as error:
        in_use = error.errno == errno.EADDRINUSE
        problem = "is in use" if in_use else f"cannot be used: {error.strerror}"
        remedy = "choose other ports with --port"
        if in_use and port == layout.store_port and not layout.store.exists():
            remedy += f", or use the cluster that runs there with --seeds {HOST}:{port}"
        raise CannotServe(f"port {port} {problem}; {remedy}") from None
