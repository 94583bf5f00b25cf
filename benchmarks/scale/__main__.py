"""Compares RewindDB with RethinkDB at production size: RETHINKDB=BINARY python -m benchmarks.scale [PART]

Without a part, it runs all of them with their default sizes. Both servers are measured in turns.
"""

import click

from benchmarks.scale.chat import chat
from benchmarks.scale.disk import disk
from benchmarks.scale.feeds import feeds
from benchmarks.scale.large_query import large_query


@click.group(commands=[large_query, disk, feeds, chat], invoke_without_command=True, help=__doc__)
@click.pass_context
def main(context: click.Context) -> None:
    if context.invoked_subcommand is None:
        for name, part in main.commands.items():
            click.echo(f"\n## {name}\n")
            context.invoke(part)


if __name__ == "__main__":
    main()
