"""Every command that the source suggests to users exists, with the options that it is given."""

import re
from pathlib import Path

import click
import pytest

import rewinddb
from rewinddb.cli.main import main

SUGGESTION = re.compile(r"`rewinddb ([a-z][^`{\"\n]*)")


def options_of(words):
    """Follows the subcommands in `words`, and returns the options of the last."""
    command, context = main, click.Context(main)
    for word in words:
        if not isinstance(command, click.Group) or word.startswith("-"):
            break
        command = command.get_command(context, word)
        assert command is not None, f"`rewinddb {' '.join(words)}`: there is no subcommand {word}"
    params = command.make_context(None, [], resilient_parsing=True).command.get_params(context)
    return {"--help", *(name for param in params for name in (*param.opts, *param.secondary_opts))}


@pytest.mark.slow
def test_suggested_commands_and_options_exist():
    packages = [path for path in Path(rewinddb.__file__).parent.iterdir() if path.is_dir()]
    sources = [file.read_text() for package in packages for file in package.rglob("*.py")]
    suggestions = {found for source in sources for found in SUGGESTION.findall(source)}
    assert "vault update --help" in suggestions
    for words in map(str.split, sorted(suggestions)):
        assert {word for word in words if re.fullmatch("--?[a-z][a-z-]*", word)} <= options_of(words), words
