"""Compares RewindDB with RethinkDB. Each command starts a temporary server. NAMES select files, as in `geo times`."""

import sys
import tempfile
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import click

from integration.kit.readers import BY_READERS
from integration.kit.rethinkdb_process import BINARY, RethinkDB
from integration.reql.conformance import corpus, polyglot, polyglot_files, recorded, web_server
from integration.reql.conformance.report import print_reports, run_files
from rewinddb.app.server_process import COMMAND, ServerProcess


@contextmanager
def _rewinddb(settings, command=COMMAND):
    """Yields the port of a new server, which must log no traceback and stop cleanly."""
    with tempfile.TemporaryDirectory() as directory:
        config = Path(directory, "settings.yaml")
        config.write_text(settings)
        with ServerProcess(Path(directory, "data"), "--config", str(config), command=command) as server:
            yield server.port
            if server.stop() or "Traceback" in server.output:
                raise click.ClickException(f"The server failed:\n{server.output}")


@contextmanager
def _rethinkdb():
    if not BINARY:
        raise click.UsageError("The environment variable RETHINKDB must name RethinkDB's binary.")
    with tempfile.TemporaryDirectory() as directory:
        server = RethinkDB(Path(directory, "reference_server"))
        try:
            yield server.port
        finally:
            server.kill()


def _select(directory, names):
    paths, selected = list(directory.rglob("*.yaml")), set()
    for name in names or [""]:
        if not (found := [path for path in paths if name in str(path.relative_to(directory))]):
            raise click.UsageError(f"{directory} has no file *{name}*.yaml.")
        selected.update(found)
    return sorted(selected)


def _run_queries(run, server, names):
    files = [corpus.load(path) for path in _select(recorded.QUERIES, names)]
    with server as port, web_server.serve() as urls:
        has_passed = print_reports(run_files(partial(run, port=port, urls=urls), files))
    sys.exit(not has_passed)


@click.group(help=__doc__)
def main():
    pass


@main.command()
@click.argument("names", nargs=-1)
@click.option("--readers", is_flag=True, help="Let reader processes serve all connections.")
def check(names, readers):
    """Compare RewindDB's answers with the recorded ones."""
    settings = "reql: {http_enabled: true, http_private_addresses: true}"
    _run_queries(recorded.check_file, _rewinddb(settings, BY_READERS if readers else COMMAND), names)


@main.command()
@click.argument("names", nargs=-1)
def record(names):
    """Record the answers of the binary that RETHINKDB names."""
    _run_queries(recorded.record_file, _rethinkdb(), names)


@main.command("polyglot")
@click.argument("directory", type=click.Path(exists=True, file_okay=False, path_type=Path))
@click.argument("names", nargs=-1)
@click.option("--rethinkdb", is_flag=True, help="Test the binary that RETHINKDB names, to check exceptions.yaml.")
def run_polyglot(directory, names, rethinkdb):
    """Run RethinkDB's suite: test/rql_test/src in its checkout."""
    paths = filter(polyglot_files.is_for_python, _select(directory, names))
    files = [polyglot_files.load(path, path.relative_to(directory).as_posix()) for path in paths]
    with _rethinkdb() if rethinkdb else _rewinddb("reql: {http_enabled: false}") as port:
        has_passed = print_reports(run_files(partial(polyglot.run_file, port=port), files))
    sys.exit(not has_passed)


if __name__ == "__main__":
    main()
