"""Builds and formats the output of `rewinddb backups`. The text is derived from the document that --json prints."""

from typing import TYPE_CHECKING, Final

from rewinddb.cli.admin_client import Row
from rewinddb.cli.retention import format_retention
from rewinddb.model.text.formatting import format_size, format_time, plural

if TYPE_CHECKING:
    from rewinddb.cli.rows import LastCheck, StoredImage, VaultRow

_STATUS_FIELDS: Final = ("state", "error", "gap", "shipped_index", "required", "missing", "retention")


def summarize_vault(contents: Row, vault: VaultRow | None) -> Row:
    """Returns the document for one vault.

    Args:
        contents: the vault's inventory, as in the system table `vault_contents`.
        vault: its row in `vaults`; None if it was given by URL.
    """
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
        "histories": [_with_iso_time(history, "last_ms", "last_time") for history in contents.get("histories", ())],
        "images": [_with_iso_time(image, "time_ms", "time") for image in contents["images"]],
        "damaged": contents["damaged"],
    }
    if vault is not None:
        summary |= {name: vault[name] for name in _STATUS_FIELDS}
        summary |= {name: vault.get(name) for name in ("last_verification", "last_drill")}
    return summary


def summarize_unreachable_vault(vault: VaultRow, error: str) -> Row:
    summary = {name: vault[name] for name in ("name", "url", *_STATUS_FIELDS)}
    return {**summary, "error": error, "images": [], "restorable": [], "log": None, "damaged": []}


def _with_iso_time(document: Row, ms_field: str, iso_field: str) -> Row:
    others = {name: value for name, value in document.items() if name != ms_field}
    return {**others, iso_field: format_time(document[ms_field])}


def format_vault(summary: Row) -> list[str]:
    title = summary["url"] if summary["name"] is None else f"{summary['name']} ({summary['url']})"
    lines = [f"vault: {title}"]
    if "state" in summary:
        lines.append(f"    status: {format_status(summary)}")
        lines.append(f"    retention: {format_retention(summary['retention'])}")
    if summary["log"] is None:
        return lines
    lines.append(f"    encryption: {'yes' if summary['encrypted'] else 'none'}")
    lines.append(f"    size: {format_size(summary['stored_bytes'])}")
    if summary.get("histories"):
        lines.append("    MIXED: two servers wrote here; `restore --to latest` needs --history ID:")
    for history in summary.get("histories", ()):
        images = f", base backups {', '.join(history['images'])}" if history["images"] else ""
        entries = f"entries {history['after_index'] + 1} to {history['last_index']}"
        lines.append(f"        history: {history['history']}, {entries}, until {history['last_time']}{images}")
    for span in summary["restorable"]:
        times = f"{span['first_time']} to {span['last_time']}"
        lines.append(f"    restorable: {times} (log index {span['first_log_index']} to {span['last_log_index']})")
    if not summary["restorable"] and (summary["damaged"] or any(image.get("damage") for image in summary["images"])):
        lines.append("    restorable: no state of the whole server, because of the damage below")
    elif not summary["restorable"]:
        tables = "the tables in the base backups, and those created since" if summary["images"] else "nothing yet"
        lines.append(f"    restorable: {tables}: there is no backup of the whole server")
    log = summary["log"]
    if log["slices"]:
        stored = f"{plural(log['slices'], 'segment')}, {format_size(log['bytes'])}"
        lines.append(f"    log: entries {log['first_index']} to {log['last_index']}, {stored}")
    lines += [f"    DAMAGED: {damage['name']}: {damage['why']}" for damage in summary["damaged"]]
    for field, label in (("last_verification", "verified"), ("last_drill", "drill")):
        if summary.get(field):
            lines.append(f"    {label}: {format_check(summary[field])}")
        elif "state" in summary and summary["images"]:
            lines.append(f"    {label}: not yet")
    for image in summary["images"]:
        lines += _format_image(image)
    return lines


def format_state(vault: VaultRow | Row) -> str:
    """Words the `state` of a vault for a message. The field itself must not change, because scripts compare it."""
    return str(vault["state"]).replace("a new image", "a new base backup")


def format_status(vault: VaultRow | Row) -> str:
    """Formats the state of log archiving, from a row of `vaults` or a vault's summary."""
    parts = [format_state(vault)]
    if vault["error"]:
        parts.append(str(vault["error"]))
    if vault["shipped_index"] is not None:
        parts.append(f"log archived up to entry {vault['shipped_index']}")
    if vault["gap"] is not None:
        parts.append(f"lag {vault['gap']:.1f} s")
    if vault["missing"]:
        first, last = vault["missing"]
        parts.append(f"lacks entries {first} to {last}")
    return ", ".join(parts)


def format_check(check: LastCheck) -> str:
    parts = [str(check["time"]), str(check["state"])]
    if check["depth"]:
        parts.append(f"depth {check['depth']}")
    if check["restore_seconds"] is not None:
        parts.append(f"restored in {check['restore_seconds']} s")
    if check["newer_images"]:
        parts.append(f"{plural(check['newer_images'], 'base backup')} since")
    if check["error"]:
        parts.append(str(check["error"]))
    return ", ".join(parts)


def _format_image(image: Row) -> list[str]:
    selection = ", ".join(image["selection"]) or "the whole server"
    lines = [
        f"    base backup: {image['image']}{'  (held)' if image.get('held') else ''}",
        f"        of: {selection}, {plural(len(image['tables']), 'table')}, log index {image['log_index']}",
        f"        kind: {format_kind(image)}",
        f"        time: {image['time']}, taken in {image['seconds']:.1f} s",
        f"        rows: {image['rows']}, {format_size(image['bytes'])}, stored as {format_size(image['stored_bytes'])}",
    ]
    if image.get("index_bytes"):
        lines[-1] += f", including {format_size(image['index_bytes'])} of index entries"
    for kept in image.get("kept_tables", ()):
        name, size = f"{kept['db']}.{kept['table']}", format_size(kept["bytes"])
        lines.append(f"        also has the dropped table: {name}, {plural(kept['rows'], 'row')}, {size}")
    if image["parent"]:
        lines.append(f"        built in the vault from: {image['parent']}")
    if image.get("damage"):
        lines.append(f"        DAMAGED: {image['damage']}")
    return lines


def format_kind(image: StoredImage | Row) -> str:
    return f"incremental, depends on {image['depends_on']}" if image.get("depends_on") else "full"
