"""Command-line options shared by the RethinkDB-compatible tools, validated before a command starts."""

from __future__ import annotations

import csv
import re
from collections.abc import Callable
from functools import partial
from typing import Any

import click

from rewinddb.cli.click_classes import GENERAL, SERVER, PathArgument, SectionOption
from rewinddb.control_groups import core_count
from rewinddb.model.digits import parse_port
from rewinddb.model.errors import BadSetting
from rewinddb.model.selection import TableName, parse_name
from rewinddb.model.text_files import read_text

Command = Callable[..., Any]


quiet_option = click.option(
    "-q", "--quiet", cls=SectionOption, section=GENERAL, is_flag=True, help="Print errors only."
)
json_option = click.option(
    "--json",
    "as_json",
    cls=SectionOption,
    section=GENERAL,
    is_flag=True,
    help="Print one JSON document in place of the text.",
)


def client_options(command: Command) -> Command:
    """Adds the connection and output options of RethinkDB's tools."""
    hidden = click.option("--debug", is_flag=True, hidden=True)
    return quiet_option(json_option(hidden(connection_options("--driver-port")(command))))


def connection_options(port_flag: str) -> Callable[[Command], Command]:
    """Returns a decorator that adds the connection options. `port_flag` names the option for the driver port."""
    server = partial(click.option, cls=SectionOption, section=SERVER)
    file = PathArgument(exists=True, dir_okay=False)
    flags = [
        server("-c", "--connect", metavar="HOST:PORT", help="Its address and driver port. [localhost:28015]"),
        server(
            "--host-name",
            envvar="RETHINKDB_HOSTNAME",
            default="localhost",
            metavar="HOST",
            help="Its address, without --connect. [$RETHINKDB_HOSTNAME, else localhost]",
        ),
        server(
            port_flag,
            type=click.IntRange(1, 65535),
            envvar="RETHINKDB_DRIVER_PORT",
            default=28015,
            help="Its driver port, where --connect names none. [$RETHINKDB_DRIVER_PORT, else 28015]",
        ),
        server(
            "-u",
            "--user",
            envvar="RETHINKDB_USER",
            default="admin",
            metavar="NAME",
            help="User to log in as. [$RETHINKDB_USER, else admin]",
        ),
        server("-p", "--password", "ask_password", is_flag=True, help="Ask for the user's password."),
        server("--password-file", type=file, help="Read the user's password from this file."),
        server("--tls-cert", type=file, help="Connect with TLS, and trust the certificates in this file."),
    ]

    def add(command: Command) -> Command:
        for flag in reversed(flags):
            command = flag(command)
        return command

    return add


def load_options(command: Command) -> Command:
    """Adds the write options of `restore` and `import`."""
    number = click.IntRange(1)
    flags = [
        click.option("--clients", type=number, default=8, help="Connections that write. [8]"),
        click.option("--hard-durability", is_flag=True, help="Write with hard durability: slower."),
        click.option("--force", is_flag=True, help="Import even into tables that exist, replacing rows."),
        click.option("--keep-partial", is_flag=True, help="If it fails, keep the tables with the rows that were read."),
        click.option("--no-secondary-indexes", is_flag=True, help="Do not create secondary indexes."),
        click.option("--shards", type=number, help="Shards of created tables. [1]"),
        click.option("--replicas", type=number, help="Replicas of created tables. [1]"),
        click.option("--batch-size", type=number, default=None, hidden=True),
        click.option("--writers-per-table", type=number, default=None, hidden=True),
        click.option("--max-document-size", type=number, default=None, help="Largest row in bytes. [128 MiB]"),
        click.option("--max-nesting-depth", type=number, default=None, help="Accepted; the limit is 900."),
    ]
    for flag in reversed(flags):
        command = flag(command)
    return command


def pop_connection_params(flags: dict[str, Any]) -> Any:
    """Removes the connection options from `flags` and returns them as a `ConnectionParams`."""
    from rewinddb.dump.driver_client import ConnectionParams

    host, port = flags.pop("host_name"), flags.pop("driver_port")
    connect = flags.pop("connect")
    if connect:
        host, colon, port_text = connect.strip().rpartition(":")
        if not colon:
            host, port_text = connect.strip(), str(port)
        port = parse_port(port_text)
        if port is None:
            raise click.UsageError(f"Invalid 'host:port' format: {connect}")
        host = host.strip("[]") or "localhost"
    password_file = flags.pop("password_file")
    password = re.sub(r"[\r\n]\s*\Z", "", read_text(password_file)) if password_file else None
    user = flags.pop("user")
    if flags.pop("ask_password") and password is None:
        password = click.prompt(f"Password for `{user}`", hide_input=True, err=True)
    return ConnectionParams(host, port, user, password, flags.pop("tls_cert"))


def pop_load_options(flags: dict[str, Any]) -> dict[str, Any]:
    """Removes the options of `load_options` from `flags` and returns them as fields of `LoadOptions`."""
    create = {key: flags.pop(key) for key in ("shards", "replicas")}
    loading: dict[str, Any] = {
        "clients": flags.pop("clients"),
        "durability": "hard" if flags.pop("hard_durability") else "soft",
        "force": flags.pop("force"),
        "keep_partial": flags.pop("keep_partial"),
        "with_indexes": not flags.pop("no_secondary_indexes"),
        "create": {key: value for key, value in create.items() if value is not None},
    }
    for flag, name in (("batch_size", "batch_rows"), ("max_document_size", "row_bytes_max")):
        if (value := flags.pop(flag)) is not None:
            loading[name] = value
    flags.pop("writers_per_table")
    flags.pop("max_nesting_depth")
    return loading


def clients_option(default: int, text: str) -> Callable[[Command], Command]:
    return click.option("--clients", type=click.IntRange(1), default=default, help=f"{text} [{default}]")


export_option = click.option(
    "-e",
    "--export",
    "wanted",
    multiple=True,
    metavar="DB|DB.TABLE",
    help="Only this database or table; may be repeated.",
)
import_option = click.option(
    "-i",
    "--import",
    "wanted",
    multiple=True,
    metavar="DB|DB.TABLE",
    help="Only this database or table; may be repeated.",
)
outdated_option = click.option("--read-outdated", is_flag=True, help="Read in mode outdated, where there are no views.")


def archive_options(command: Command) -> Command:
    """Adds the options that select the tables, the archive file and its compression."""
    flags = [
        click.option(
            "-f",
            "--file",
            type=PathArgument(allow_dash=True),
            metavar="FILE",
            help="Archive to write; - is standard output. [rethinkdb_dump_DATE.tar.gz]",
        ),
        export_option,
        click.option("--overwrite-file", is_flag=True, help="Overwrite the archive if it exists."),
        click.option(
            "--compress", type=click.Choice(["gz", "zst", "none"]), help="Codec. [by the file's name, else gz]"
        ),
        click.option("--level", type=click.IntRange(0, 22), help="Compression level of the codec."),
        click.option("--threads", type=click.IntRange(1), default=core_count(), help="Threads that compress."),
    ]
    for flag in reversed(flags):
        command = flag(command)
    return command


def parse_table_option(text: str) -> TableName:
    name = parse_name(text)
    if name.table is None:
        raise BadSetting(f"Invalid --table option: {text}")
    return name


def parse_field_names(text: str | None) -> tuple[str, ...] | None:
    """Splits a comma-separated list without trimming. A name that contains a comma is quoted as in CSV."""
    if not text or '"' not in text:
        return tuple(text.split(",")) if text else None
    try:
        return tuple(next(csv.reader([text], strict=True)))
    except (csv.Error, StopIteration) as error:
        raise BadSetting(f"The quotes in these names cannot be meant: {text}", 'Such names are: id,"a, b"') from error


def parse_delimiter(text: str | None) -> str:
    delimiter = "\t" if text == "\\t" else text or ","
    if len(delimiter) != 1 or delimiter in '"\r\n':
        raise BadSetting(f"Specify exactly one character for the --delimiter option, and no quote: {text!r}")
    return delimiter
