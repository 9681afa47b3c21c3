"""Command lines as people write them: numbers below 0, and what to do about an unknown option."""

import re
from itertools import takewhile
from typing import Any

from typer.core import TyperCommand, TyperGroup


class Commands(TyperGroup):
    """All commands. Who gives one an option that it has not is told where that would belong."""

    def invoke(self, ctx: Any) -> Any:
        """Run the command. Raises what it raises, `NoSuchOption` with advice."""
        try:
            return super().invoke(ctx)
        except Exception as error:
            if type(error).__name__ == "NoSuchOption":  # click's, or typer's own copy of it
                self._advise(error)
            raise

    def _advise(self, error: Any) -> None:
        name = error.option_name
        if any(name in each.opts for each in self.params):
            error.message += f"; it goes before the command: {self.name} {name} …"
            error.possibilities = None
        elif not error.possibilities:
            error.message += "; a KEY or VALUE that begins with - goes after --"


class Changes(TyperGroup):
    """`dynamo member`: who leaves out whether a change is to be shown or done is told both."""

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        """The command that is meant, and its arguments."""
        plan = self.get_command(ctx, "plan")
        if isinstance(plan, TyperGroup) and args[0] in plan.commands:
            path, change = ctx.command_path, args[0]
            ctx.fail(
                f"`{path} plan {change}` shows what would move, `{path} commit {change}` does it"
            )
        return super().resolve_command(ctx, args)


class TakesNumbers(TyperCommand):
    """A command whose arguments may be numbers below 0: `dynamo put cart k -1`."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """No option begins with a digit. But once unknown ones are let through, one that is
        misspelt would be written as a value, so they are looked for here."""
        said = [*takewhile(lambda arg: arg != "--", args)]
        if any(re.match(r"-[0-9.]", arg) for arg in said):
            known = {"--help", *(name for each in self.params for name in each.opts)}
            for arg in said:
                if arg.startswith("--") and arg.partition("=")[0] not in known:
                    ctx.fail(f"No such option: {arg}")
            ctx.ignore_unknown_options = True
        return super().parse_args(ctx, args)
