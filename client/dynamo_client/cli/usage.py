"""Argument parsing: negative numbers, and advice for common mistakes."""

import re
from dataclasses import fields
from itertools import islice, takewhile
from typing import Any

from typer.core import TyperCommand, TyperGroup

from dynamo.config import TableConfig

_SETTINGS = frozenset(each.name for each in fields(TableConfig))


class RootGroup(TyperGroup):
    """Accepts `--json` after a command too, and adds advice to "no such option" errors."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Move `--json` to the front, unless it is an option's value or follows `--`."""
        command: Any = self
        words, ordered = iter(args), list[str]()
        for word in words:
            ordered.insert(0 if word == "--json" else len(ordered), word)
            if word == "--":
                ordered += words
            elif not word.startswith("-"):
                command = getattr(command, "commands", {}).get(word, command)
            elif any(word in each.opts and not each.is_flag for each in command.params):
                ordered += islice(words, 1)
        return super().parse_args(ctx, ordered)

    def invoke(self, ctx: Any) -> Any:
        try:
            return super().invoke(ctx)
        except Exception as error:
            if type(error).__name__ == "NoSuchOption":  # click's, or typer's own copy of it
                self._advise(error)
            raise

    def _advise(self, error: Any) -> None:
        name = error.option_name
        is_table_command = error.ctx.command_path.endswith(("table create", "table alter"))
        if any(name in each.opts for each in self.params):
            error.message += f"; it goes before the command: {self.name} {name} …"
            error.possibilities = None
        elif is_table_command and (setting := name.lstrip("-").replace("-", "_")) in _SETTINGS:
            error.message += f"; give a table's settings as FIELD=VALUE: {setting}=…"
            error.possibilities = None
        elif not error.possibilities:
            error.message += "; a KEY or VALUE that begins with - goes after --"


class MemberGroup(TyperGroup):
    """Suggests `plan` or `commit` for a command such as `dynamo member join`."""

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        plan = self.get_command(ctx, "plan")
        if isinstance(plan, TyperGroup) and args[0] in plan.commands and not ctx.resilient_parsing:
            path, change = ctx.command_path, args[0]
            ctx.fail(
                f"`{path} plan {change}` shows what would move, `{path} commit {change}` does it"
            )
        return super().resolve_command(ctx, args)


class NumericArgumentsCommand(TyperCommand):
    """A command that accepts negative numbers as arguments: `dynamo put cart k -1`."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Allow unknown options, but reject misspelled long ones, which would become values."""
        leading = [*takewhile(lambda arg: arg != "--", args)]
        if any(re.match(r"-[0-9.]", arg) for arg in leading):
            known = {"--help", *(name for each in self.params for name in each.opts)}
            for arg in () if ctx.resilient_parsing else leading:  # resilient: shell completion
                if arg.startswith("--") and arg.partition("=")[0] not in known:
                    ctx.fail(f"No such option: {arg}")
            ctx.ignore_unknown_options = True
        return super().parse_args(ctx, args)
