"""Options that several subcommands share, and parsers for their values."""

import csv
import os
import re
import shlex
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click
from click.core import ParameterSource

from rewinddb.cli.certificate_scope import TLS_CERT_VARIABLE, certificate_for
from rewinddb.cli.click_classes import ANY_TABLE, GENERAL, SERVER, PathArgument, SectionOption, TableAlias, TableType
from rewinddb.model.errors import BadSetting
from rewinddb.model.selection import TableName, parse_name
from rewinddb.model.text.digits import parse_port
from rewinddb.model.text.text_files import read_text
from rewinddb.model.text.user_paths import expand_home
from rewinddb.operating_system.control_groups import core_count
from rewinddb.operating_system.paths import is_dir

if TYPE_CHECKING:
    from rewinddb.dump.driver_client import ConnectionParams

Decorator = Callable[[Callable[..., Any]], Callable[..., Any]]

# Not REWINDDB_PASSWORD_FILE: that has a server's initial password, which may be outdated.
PASSWORD_FILE_VARIABLE: Final = "REWINDDB_CLIENT_PASSWORD_FILE"
DIRECTORY: Final = PathArgument(exists=True, file_okay=False, path_type=Path)
RECOVERY_TARGETS: Final = (
    "latest; 10m; 05:45; yesterday; 2026-03-01T12:00:00Z; index:N; before-drop:DB.TABLE; image:NAME."
)


def combine(*options: Decorator) -> Decorator:
    """Returns a decorator that adds all `options`, in this order."""

    def add(command: Callable[..., Any]) -> Callable[..., Any]:
        for option in reversed(options):
            command = option(command)
        return command

    return add


file_option = partial(click.option, type=PathArgument(), metavar="FILE")
_output_flag = partial(click.option, cls=SectionOption, section=GENERAL, is_flag=True, is_eager=True)
quiet_option = _output_flag("-q", "--quiet", help="Print errors only.")
json_option = _output_flag("--json", "as_json", help="Print one JSON document instead of text.")
output_options = combine(quiet_option, json_option)


def connection_options(port_flag: str) -> Decorator:
    """Returns a decorator that adds the connection options. `port_flag` names the option for the driver port."""
    server = partial(click.option, cls=SectionOption, section=SERVER)
    file = PathArgument(exists=True, dir_okay=False)
    return combine(
        server("-c", "--connect", metavar="HOST:PORT", help="Address and driver port. [localhost:28015]"),
        server(
            "--host-name",
            envvar="RETHINKDB_HOSTNAME",
            default="localhost",
            metavar="HOST",
            help="Address, if --connect is not given. [$RETHINKDB_HOSTNAME, else localhost]",
        ),
        server(
            port_flag,
            type=click.IntRange(1, 65535),
            envvar="RETHINKDB_DRIVER_PORT",
            default=28015,
            help="Driver port, if --connect has none. [$RETHINKDB_DRIVER_PORT, else 28015]",
        ),
        server(
            "-u",
            "--user",
            envvar="RETHINKDB_USER",
            default="admin",
            metavar="NAME",
            help="User to log in as. [$RETHINKDB_USER, else admin]",
        ),
        server("-p", "--password", "ask_password", is_flag=True, help="Prompt for the user's password."),
        server(
            "--password-file", type=file, help=f"Read the user's password from this file. [${PASSWORD_FILE_VARIABLE}]"
        ),
        server(
            "--tls-cert",
            type=file,
            help=f"Connect with TLS, and trust the certificates in this file. [${TLS_CERT_VARIABLE}]",
        ),
    )


client_options = combine(
    output_options, click.option("--debug", is_flag=True, hidden=True), connection_options("--driver-port")
)
_POSITIVE: Final = click.IntRange(1)
load_options = combine(
    click.option("--clients", type=_POSITIVE, default=8, help="Number of parallel connections. [8]"),
    click.option("--hard-durability", is_flag=True, expose_value=False, help="No effect: writes are always hard."),
    click.option("--force", is_flag=True, help="Load into existing tables too, replacing rows."),
    click.option("--keep-partial", is_flag=True, help="On failure, keep the partly loaded tables."),
    click.option("--no-secondary-indexes", is_flag=True, help="Do not create secondary indexes."),
    click.option("--shards", type=_POSITIVE, help="Shards of created tables. [1]"),
    click.option("--replicas", type=_POSITIVE, help="Replicas of created tables. [1]"),
    click.option("--batch-size", type=_POSITIVE, default=None, hidden=True),
    click.option("--writers-per-table", type=_POSITIVE, expose_value=False, hidden=True),
    click.option("--max-document-size", type=_POSITIVE, default=None, help="Maximum row size in bytes. [128 MiB]"),
    click.option("--max-nesting-depth", type=_POSITIVE, expose_value=False, help="Ignored; the limit is 900."),
)


def pop_connection_params(flags: dict[str, Any]) -> ConnectionParams:
    from rewinddb.dump.driver_client import ConnectionParams

    host, port = flags.pop("host_name"), flags.pop("driver_port")
    connect = flags.pop("connect")
    if connect:
        if "(" in connect:
            raise click.UsageError("-c takes the server's HOST:PORT. To run one query, use `rewinddb query QUERY`.")
        host, colon, port_text = connect.strip().rpartition(":")
        if not colon:
            host, port_text = connect.strip(), str(port)
        port = parse_port(port_text)
        if port is None:
            raise click.UsageError(f"Invalid 'host:port' format: {connect}")
        host = host.strip("[]") or "localhost"
    password_file = flags.pop("password_file")
    password = read_password(password_file) if password_file else None
    source = f"{password_file} (--password-file)" if password_file else ""
    user = flags.pop("user")
    if flags.pop("ask_password") and password is None:
        password = click.prompt(f"Password for `{user}`", hide_input=True, err=True)
    named = os.environ.get("RETHINKDB_HOSTNAME", "localhost"), os.environ.get("RETHINKDB_DRIVER_PORT")
    if password is None and (host, str(port)) == named:  # `branch run` sets all three; other servers have their own
        password = os.environ.get("RETHINKDB_PASSWORD")
        source = "" if password is None else "$RETHINKDB_PASSWORD"
    if password is None and (file := _readable(PASSWORD_FILE_VARIABLE, os.environ.get(PASSWORD_FILE_VARIABLE, ""))):
        password, source = read_password(file), f"{file} (${PASSWORD_FILE_VARIABLE})"
    tls_cert, tls_source = flags.pop("tls_cert"), "--tls-cert"
    if not tls_cert:
        tls_cert, tls_source = _readable(TLS_CERT_VARIABLE, certificate_for(host, port)), f"${TLS_CERT_VARIABLE}"
    return ConnectionParams(host, port, user, password, tls_cert, source, tls_source)


def _readable(variable: str, value: str) -> str | None:
    file = expand_home(value)
    if file and (not os.access(file, os.R_OK) or is_dir(Path(file))):
        raise BadSetting(f"{variable} names {file}, which is not a readable file.", "Correct or unset the variable.")
    return file or None


def environment_without_login() -> dict[str, str]:
    """Returns the environment for commands on a temporary server, which has neither a password nor TLS."""
    return {**os.environ, PASSWORD_FILE_VARIABLE: "", TLS_CERT_VARIABLE: ""}


where_option = click.option(
    "--where",
    multiple=True,
    metavar="[DB.TABLE:]FIELD=VALUE",
    help="Only the rows with this value, such as those of one customer. A row must meet one of the conditions.",
)


def _parse_tags(context: click.Context, option: click.Parameter, texts: tuple[str, ...]) -> dict[str, str] | None:
    tags: dict[str, str] = {}
    for name, separator, value in (text.partition("=") for text in texts):
        if not separator:
            raise click.BadParameter(f"{name!r} is not of the form NAME=VALUE.")
        if tags.setdefault(name, value) != value:
            raise click.BadParameter(f"No write has two values of {name!r}. Run the command once for each.")
    return tags or None


tag_option = click.option(
    "--tag",
    "tags",
    multiple=True,
    metavar="NAME=VALUE",
    callback=_parse_tags,
    help="Only the writes of queries with this tag, such as those of one request. Several must all match.",
)


def same_server(*words: object) -> str:
    """Formats a command for the user to paste, with the connection options that the current one was given."""
    context, options = click.get_current_context(silent=True), []
    for param in () if context is None else context.command.params:
        assert context is not None and param.name is not None
        is_given = context.get_parameter_source(param.name) == ParameterSource.COMMANDLINE
        if is_given and getattr(param, "section", None) == SERVER:
            value = context.params[param.name]
            options += [param.opts[0]] if value is True else [param.opts[0], str(value)]
    end = words.index("--") if "--" in words else len(words)
    return shlex.join(["rewinddb", *map(str, words[:end]), *options, *map(str, words[end:])])


def read_password(file: str) -> str:
    """Returns the text of a file without its final line break."""
    text = read_text(file)
    content = text.rstrip()
    return content + re.split(r"[\r\n]", text[len(content) :], maxsplit=1)[0]


def pop_load_options(flags: dict[str, Any]) -> dict[str, Any]:
    """Removes the options of `load_options` from `flags` and returns them as fields of `LoadOptions`."""
    create = {key: flags.pop(key) for key in ("shards", "replicas")}
    loading: dict[str, Any] = {
        "clients": flags.pop("clients"),
        "force": flags.pop("force"),
        "keep_partial": flags.pop("keep_partial"),
        "with_indexes": not flags.pop("no_secondary_indexes"),
        "create": {key: value for key, value in create.items() if value is not None},
    }
    for flag, name in (("batch_size", "batch_rows"), ("max_document_size", "row_bytes_max")):
        if (value := flags.pop(flag)) is not None:
            loading[name] = value
    return loading


def table_option(*other_names: str, kind: TableType | None = None) -> Decorator:
    """Adds `--table`, which also has the names of RethinkDB's tools. With a `kind`, errors suggest tables."""
    text = "Only this table or database; may be repeated."
    return click.option("--table", *other_names, "selected", type=kind, multiple=True, metavar="DB[.TABLE]", help=text)


def table_argument(name: str, metavar: str, *, nargs: int = 1, kind: TableType = ANY_TABLE) -> Decorator:
    """Adds a first argument that names tables, and `--table` as another way to give it."""
    return combine(
        click.argument(name, type=kind, nargs=nargs, metavar=metavar),
        click.option(
            "--table",
            "table_alias",
            cls=TableAlias,
            multiple=True,
            expose_value=False,
            metavar="DB.TABLE",
            help="The table, in place of the argument.",
        ),
    )


export_option = partial(table_option, "-e", "--export")
import_option = partial(table_option, "-i", "--import")
read_options = combine(
    click.option("--clients", type=_POSITIVE, default=3, help="Number of tables read in parallel. [3]"),
    click.option("--read-outdated", is_flag=True, help="Read this server's own data, without a quorum."),
)


rename_option = click.option(
    "--as",
    "renames",
    multiple=True,
    metavar="[FROM=]NAME",
    help="Restore under another name. FROM is needed to choose among several tables or databases.",
)
archive_options = combine(
    click.option(
        "-f",
        "--file",
        type=PathArgument(allow_dash=True),
        metavar="FILE",
        help="Archive to write; - is standard output. [rethinkdb_dump_DATE.tar.gz]",
    ),
    export_option(),
    click.option("--overwrite-file", is_flag=True, help="Overwrite the archive if it exists."),
    click.option("--compress", type=click.Choice(["gz", "zst", "none"]), help="Compression. [by file name, else gz]"),
    click.option("--level", type=click.IntRange(0, 22), help="Compression level."),
    click.option("--threads", type=click.IntRange(1), default=core_count(), help="Number of compression threads."),
)


def parse_table_option(text: str) -> TableName:
    name = parse_name(text)
    if name.table is None:
        raise BadSetting(f"Invalid --table option: {text}")
    return name


def parse_field_names(text: str | None) -> tuple[str, ...] | None:
    """Splits a comma-separated list without trimming. A name that contains a comma is quoted as in CSV."""
    if text == "":
        raise BadSetting("The list of field names is empty.", "Name the fields, or leave out the option.")
    if not text or '"' not in text:
        return tuple(text.split(",")) if text else None
    try:
        return tuple(next(csv.reader([text], strict=True)))
    except (csv.Error, StopIteration) as error:
        raise BadSetting(f"Invalid quoting in the field names: {text}", 'Quote them as in CSV: id,"a, b"') from error


def parse_delimiter(text: str | None) -> str:
    delimiter = "\t" if text == "\\t" else text or ","
    if len(delimiter) != 1 or delimiter in '"\r\n':
        raise BadSetting(f"Specify exactly one character for the --delimiter option, and no quote: {text!r}")
    return delimiter
