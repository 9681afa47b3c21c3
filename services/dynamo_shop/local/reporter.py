"""What `up` tells: where everything is, what to try, and then only what went wrong.

The processes log JSON. To a file, or with --verbose, all of it is passed on as it is; a person at a
terminal gets warnings, as sentences.
"""

import json
import shutil
import sys
from pathlib import Path

from rich.text import Text

from dynamo.terminal.console import SafeConsole
from dynamo_shop.local.plan import DEFAULT_DIRECTORY, DEFAULT_PORT, ShopLayout

_QUIET = ("debug", "info")


class Teller:
    """Speaks to whoever started the shop."""

    def __init__(self, plan: ShopLayout, verbose: bool) -> None:
        self._plan = plan
        self._out = SafeConsole(soft_wrap=True)
        self._err = SafeConsole(stderr=True, soft_wrap=True)
        self._tells_all = verbose or not self._err.is_terminal
        self._is_stopping = False

    def say(self, text: str) -> None:
        """A sentence of `up` itself."""
        self._err.print(Text(f"dynamo-shop up: {text}"))

    def line(self, name: str, text: str) -> None:
        """What a process wrote."""
        told = text if self._tells_all else None if self._is_stopping else warning(text)
        if told is not None:
            self._err.print(Text(f"{name} | {told}"))

    def stopping(self) -> None:
        """From now on what ends is meant to."""
        self._is_stopping = True
        self.say("stopping; again to kill")

    def greet(self) -> None:
        """Where everything is, and what to try next."""
        plan, command = self._plan, _command("dynamo-shop")
        where = "" if plan.port == DEFAULT_PORT else f" --address {plan.shop}"
        if plan.directory != DEFAULT_DIRECTORY.absolute():
            where += f" --data {_shown(plan.directory)}"
        first, *others = plan.nodes
        lines = [(plan.shop, "the shop: all services, over gRPC")]
        lines += [(plan.apart_at(name), f"{name}, also on its own") for name in plan.apart]
        lines.append((plan.vault, "the card vault: numbers stay there"))
        lines.append((plan.provider, "the payment provider, simulated"))
        lines.append((plan.smtp, f"mails; they stay in {_shown(plan.mails)}"))
        lines.append((first, f"the store, with {' and '.join(others)}"))
        self._out.print(Text(f"the shop is open; its data is in {_shown(plan.directory)}", "bold"))
        for address, what in lines:
            self._out.print(Text.assemble((f"  {address:<17}", "cyan"), what))
        self._out.print(Text.assemble("try  ", (f"{command} demo{where}", "bold")))
        seeds = "" if plan.port == DEFAULT_PORT else f" --seeds {first}"
        status = f"{_command('dynamo')}{seeds} status"
        self._out.print(Text.assemble("     ", (status, "bold")))
        self._out.print("Ctrl-C stops it.")


def warning(text: str) -> str | None:
    """A line of a process as a person wants it; None: it is of no interest now."""
    before, brace, rest = text.partition("{")
    try:
        facts = json.loads(brace + rest)
        event, level = facts.pop("event"), facts.pop("level")
    except (ValueError, KeyError, TypeError, AttributeError):
        return text or None
    if level in _QUIET:
        return None
    facts.pop("timestamp", None)
    details = ", ".join(f"{name}: {value}" for name, value in facts.items())
    return f"{before}{event}" + (f" ({details})" if details else "")


def _command(name: str) -> str:
    """A command as this shell would find it."""
    beside = Path(sys.executable).with_name(name)
    return name if shutil.which(name) or not beside.exists() else _shown(beside)


def _shown(path: Path) -> str:
    """A path as short as it can be said here."""
    here = Path.cwd()
    return str(path.relative_to(here) if path.is_relative_to(here) else path)
