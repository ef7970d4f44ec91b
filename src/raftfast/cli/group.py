"""The class of commands that have subcommands."""

from __future__ import annotations

import click

__all__ = ["Group"]


class Group(click.Group):
    """Prints its help on standard error and exits with 2 if it gets no arguments. Versions of click differ in that."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if not args and not ctx.resilient_parsing:  # a shell that completes a command parses resiliently
            click.echo(ctx.get_help(), err=True)
            ctx.exit(2)
        return super().parse_args(ctx, args)
