"""The output of `dynamo-shop up`.

The processes log JSON, which is forwarded unchanged to a file or with --verbose. A terminal shows
only warnings and errors, as text.
"""

import json
from pathlib import Path

from rich.text import Text

from dynamo.toolkit.process.reporter import Reporter, locate_command, shorten_path
from dynamo_shop.domain.stripe_settings import StripeAccount
from dynamo_shop.tools.local.plan import DEFAULT_DIRECTORY, DEFAULT_PORT, ShopLayout
from dynamo_shop.tools.local.staff import STAFF_EMAIL

_QUIET = ("debug", "info")


class ShopReporter(Reporter):
    """Prints the startup banner and filters the processes' logs."""

    def __init__(self, layout: ShopLayout, verbose: bool) -> None:
        super().__init__("dynamo-shop up")
        self._layout = layout
        self._verbose = verbose or not self._err.is_terminal
        self._is_stopping = False

    def on_output(self, name: str, line: str) -> None:
        if self._verbose:
            super().on_output(name, line)
        elif not self._is_stopping and (text := format_warning(line)):
            super().on_output(name, text)

    def on_stopping(self) -> None:
        """Hide further warnings: lost connections are expected from now on."""
        self._is_stopping = True
        super().on_stopping()

    def on_creating_tables(self, count: int) -> None:
        self._out.print(Text(f"Creating {count} tables in the cluster at {self._layout.seeds[0]}."))

    def print_banner(
        self, has_staff: bool, stripe: StripeAccount | None = None, new_password: str = ""
    ) -> None:
        """Print the addresses and some commands to try. Only a terminal shows `new_password`."""
        layout, command = self._layout, locate_command("dynamo-shop")
        if layout.secure:
            command += f" --credentials {shorten_path(layout.credentials)}"
        flags = "" if layout.port == DEFAULT_PORT else f" --address {layout.shop}"
        if layout.directory != DEFAULT_DIRECTORY.absolute():
            flags += f" --data {shorten_path(layout.directory)}"
        first, *others = layout.nodes
        lines = [(layout.shop, "all services (gRPC)")]
        lines += [(layout.apart_at(name), f"{name} (separate process)") for name in layout.apart]
        lines.append((layout.vault, "card vault"))
        use = "; only for payments from before Stripe" if stripe else ""
        lines.append((layout.provider, f"payment provider (simulated{use})"))
        if layout.mail_server:
            lines.append((f"{layout.mail_server} ", "mail server"))
        else:
            mails = shorten_path(layout.mails)
            lines.append((layout.smtp, f"mail sink, saving to {mails}; --smtp sends emails"))
        saved = shorten_path(layout.webhooks)
        lines.append((layout.webhook_sink, f"SMS and push sink, saving to {saved}"))
        if layout.seeds:
            lines.append((f"{first} ", "store: the running cluster, which Ctrl-C does not stop"))
        elif layout.regions:
            lines.append(
                (first, f"store, with {len(layout.nodes)} nodes in {', '.join(layout.regions)}")
            )
        else:
            lines.append((first, f"store, with {' and '.join(others)}"))
        self._out.print(Text(f"shop is ready; data is in {shorten_path(layout.directory)}", "bold"))
        for address, description in lines:
            self._out.print(Text.assemble((f"  {address:<17}", "cyan"), description))
        url = f"http://{layout.gateway}"
        self._out.print(Text.assemble("storefront  ", (f"{url}/", "bold cyan")))
        self._out.print(f"  API       {url}/openapi.json and /graphql", markup=False)
        staff = (
            f"sign in as {STAFF_EMAIL}; the password is in {shorten_path(layout.staff_password)}"
        )
        if not has_staff:
            staff = f"register, then run {command} roles EMAIL staff --address {layout.shop}"
        self._out.print(Text(f"  staff     {staff}"))
        if has_staff and new_password and self._out.file.isatty():
            self._out.print(Text(f"  password  {new_password} (shown only this once)"))
        self._out.print(Text(f"  setup     {url}/staff/setup"))
        if stripe:
            mode = "live" if stripe.is_live else "test"
            self._out.print(f"  payments  Stripe, {mode} mode; webhook at /api/webhooks/stripe")
        else:
            self._out.print(Text.assemble("try  ", (f"{command} demo{flags}", "bold")))
        seeds = (
            ""
            if first == ShopLayout(DEFAULT_PORT, layout.directory).nodes[0]
            else f" --seeds {first}"
        )
        if layout.secure:
            ca, cert = (
                shorten_path(Path(str(each)))
                for each in (layout.store_admin.ca, layout.store_admin.cert)
            )
            seeds += f" --tls-ca {ca} --tls-cert {cert}"
        status = f"{locate_command('dynamo')}{seeds} status"
        self._out.print(Text.assemble("try  " if stripe else "     ", (status, "bold")))
        self._out.print("Press Ctrl-C to stop.")


def format_warning(text: str) -> str | None:
    """Format a log line for a terminal, or return None if it is below warning level."""
    before, brace, rest = text.partition("{")
    try:
        fields = json.loads(brace + rest)
        event, level = fields.pop("event"), fields.pop("level")
    except ValueError, KeyError, TypeError, AttributeError:
        return text or None
    if level in _QUIET:
        return None
    fields.pop("timestamp", None)
    details = ", ".join(f"{name}: {value}" for name, value in fields.items())
    return f"{before}{event}" + (f" ({details})" if details else "")
