"""Builds the output of `rewinddb backups`: the document that --json prints, and the text."""

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Final, NamedTuple

from rewinddb.cli.admin_client import AdminClient, Row
from rewinddb.cli.retention import format_retention
from rewinddb.cli.system_tables import VAULT_CONTENTS
from rewinddb.model.errors import ToolFailed
from rewinddb.model.text.formatting import format_size, format_time, plural

if TYPE_CHECKING:
    from rewinddb.cli.rows import LastCheck, ListedImage, StoredImage, VaultListing, VaultRow

_STATUS_FIELDS: Final = ("state", "error", "gap", "shipped_index", "required", "missing", "retention")


class ListedVault(NamedTuple):
    """A vault as the command shows it. At least one of the fields is set.

    Attributes:
        row: its row in `vaults`; None if it was given by URL.
        contents: None if it cannot be listed. The `error` of its row then says why.
    """

    row: VaultRow | None
    contents: VaultListing | None


def read_contents(client: AdminClient, name: str) -> VaultListing:
    """Has the server list one of its vaults. Raises ToolFailed."""
    if (contents := client.row(VAULT_CONTENTS, name)) is None:
        raise ToolFailed(f"The vault {name} has been removed.")
    return contents


def summarize_vault(listed: ListedVault) -> Row:
    """Returns the document for one vault."""
    vault, contents = listed
    if contents is None:
        assert vault is not None
        known = {name: vault[name] for name in ("name", "url", *_STATUS_FIELDS)}
        return {**known, "images": [], "restorable": [], "log": None, "damaged": []}
    summary: Row = {
        "name": None if vault is None else vault["name"],
        **{name: contents[name] for name in ("url", "cluster_id", "encrypted", "stored_bytes", "log")},
        "restorable": [
            {
                "first_log_index": span["first_index"],
                "last_log_index": span["last_index"],
                "first_time": format_time(span["first_ms"]),
                "last_time": format_time(span["last_ms"]),
            }
            for span in contents["ranges"]
        ],
        "histories": [
            {**_without(one, "last_ms"), "last_time": format_time(one["last_ms"])} for one in contents["histories"]
        ],
        "images": [{**_without(one, "time_ms"), "time": format_time(one["time_ms"])} for one in contents["images"]],
        "damaged": contents["damaged"],
    }
    if vault is not None:
        summary |= {name: vault[name] for name in (*_STATUS_FIELDS, "last_verification", "last_drill")}
    return summary


def _without(document: Mapping[str, object], field: str) -> Row:
    return {name: value for name, value in document.items() if name != field}


def format_vault(listed: ListedVault) -> Iterator[str]:
    vault, contents = listed
    located = contents or vault
    assert located is not None
    if vault is None:
        yield f"vault: {located['url']}"
    else:
        yield f"vault: {vault['name']} ({located['url']})"
        yield f"    status: {format_status(vault)}"
        yield f"    retention: {format_retention(vault['retention'])}"
    if contents is None:
        return
    yield from _format_contents(contents)
    if vault is not None:
        for check, label in ((vault["last_verification"], "verified"), (vault["last_drill"], "drill")):
            if check:
                yield f"    {label}: {format_check(check)}"
            elif contents["images"]:
                yield f"    {label}: not yet"
    for image in contents["images"]:
        yield from _format_image(image)


def _format_contents(contents: VaultListing) -> Iterator[str]:
    yield f"    encryption: {'yes' if contents['encrypted'] else 'none'}"
    yield f"    size: {format_size(contents['stored_bytes'])}"
    if contents["histories"]:
        yield "    MIXED: two servers wrote here; `restore --to latest` needs --history ID:"
    for history in contents["histories"]:
        images = f", base backups {', '.join(history['images'])}" if history["images"] else ""
        entries = f"entries {history['after_index'] + 1} to {history['last_index']}"
        yield f"        history: {history['history']}, {entries}, until {format_time(history['last_ms'])}{images}"
    for span in contents["ranges"]:
        times = f"{format_time(span['first_ms'])} to {format_time(span['last_ms'])}"
        yield f"    restorable: {times} (log index {span['first_index']} to {span['last_index']})"
    if not contents["ranges"] and (contents["damaged"] or any(image["damage"] for image in contents["images"])):
        yield "    restorable: no state of the whole server, because of the damage below"
    elif not contents["ranges"]:
        tables = "the tables in the base backups, and those created since" if contents["images"] else "nothing yet"
        yield f"    restorable: {tables}: there is no backup of the whole server"
    log = contents["log"]
    if log["slices"]:
        stored = f"{plural(log['slices'], 'segment')}, {format_size(log['bytes'])}"
        yield f"    log: entries {log['first_index']} to {log['last_index']}, {stored}"
    yield from (f"    DAMAGED: {damage['name']}: {damage['why']}" for damage in contents["damaged"])


def format_state(vault: VaultRow) -> str:
    """Words the `state` of a vault for a message. The field itself must not change, because scripts compare it."""
    return vault["state"].replace("a new image", "a new base backup")


def format_status(vault: VaultRow) -> str:
    """Formats the state of log archiving."""
    parts = [format_state(vault)]
    if vault["error"]:
        parts.append(vault["error"])
    if vault["shipped_index"] is not None:
        parts.append(f"log archived up to entry {vault['shipped_index']}")
    if vault["gap"] is not None:
        parts.append(f"lag {vault['gap']:.1f} s")
    if vault["missing"]:
        first, last = vault["missing"]
        parts.append(f"lacks entries {first} to {last}")
    return ", ".join(parts)


def format_check(check: LastCheck) -> str:
    parts = [check["time"], check["state"]]
    if check["depth"]:
        parts.append(f"depth {check['depth']}")
    if check["restore_seconds"] is not None:
        parts.append(f"restored in {check['restore_seconds']} s")
    if check["newer_images"]:
        parts.append(f"{plural(check['newer_images'], 'base backup')} since")
    if check["error"]:
        parts.append(check["error"])
    return ", ".join(parts)


def _format_image(image: ListedImage) -> list[str]:
    selection = ", ".join(image["selection"]) or "the whole server"
    lines = [
        f"    base backup: {image['image']}{'  (held)' if image['held'] else ''}",
        f"        of: {selection}, {plural(len(image['tables']), 'table')}, log index {image['log_index']}",
        f"        kind: {format_kind(image)}",
        f"        time: {format_time(image['time_ms'])}, taken in {image['seconds']:.1f} s",
        f"        rows: {image['rows']}, {format_size(image['bytes'])}, stored as {format_size(image['stored_bytes'])}",
    ]
    if image["index_bytes"]:
        lines[-1] += f", including {format_size(image['index_bytes'])} of index entries"
    for kept in image["kept_tables"]:
        name, size = f"{kept['db']}.{kept['table']}", format_size(kept["bytes"])
        lines.append(f"        also has the dropped table: {name}, {plural(kept['rows'], 'row')}, {size}")
    if image["parent"]:
        lines.append(f"        built in the vault from: {image['parent']}")
    if image["damage"]:
        lines.append(f"        DAMAGED: {image['damage']}")
    return lines


def format_kind(image: StoredImage | ListedImage) -> str:
    return f"incremental, depends on {image['depends_on']}" if image.get("depends_on") else "full"
