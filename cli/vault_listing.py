"""What vaults hold, for people and for scripts: the verb `backups`, as `pgbackrest info` tells it.

One rule: pure text. The same document is printed as JSON or as lines.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from rewinddb.backup.vaults.recovery_target import format_time
from rewinddb.cli.admin_client import FAILED, SUCCESSFUL
from rewinddb.dump.progress import plural

UNITS: Final = ("B", "KB", "MB", "GB", "TB", "PB")
STEP: Final = 1000


def size(count: float) -> str:
    """12.3 MB"""
    unit = 0
    while count >= STEP and unit < len(UNITS) - 1:
        count /= STEP
        unit += 1
    return f"{count:.0f} {UNITS[unit]}" if unit == 0 else f"{count:.1f} {UNITS[unit]}"


def summarize_vault(
    contents: Mapping[str, Any], vault: Mapping[str, Any] | None, tasks: Sequence[Mapping[str, Any]]
) -> dict[str, Any]:
    """One vault of the catalog. contents: backup.inventory; vault: its row; tasks: rows of `backup_tasks`."""
    found: dict[str, Any] = {
        "name": None if vault is None else vault["name"],
        "url": contents["url"],
        "cluster_id": contents["cluster_id"],
        "encrypted": contents["encrypted"],
        "stored_bytes": contents["stored_bytes"],
        "log": contents["log"],
        "restorable": [
            {
                "first_log_index": part["first_index"],
                "last_log_index": part["last_index"],
                "first_time": format_time(part["first_ms"]),
                "last_time": format_time(part["last_ms"]),
            }
            for part in contents["ranges"]
        ],
        "histories": [
            {
                **{name: value for name, value in one.items() if name != "last_ms"},
                "last_time": format_time(one["last_ms"]),
            }
            for one in contents.get("histories", ())
        ],
        "images": [_summarize_image(image) for image in contents["images"]],
        "damaged": contents["damaged"],
    }
    if vault is not None:
        found |= {name: vault[name] for name in ("state", "error", "gap", "shipped_index", "required", "missing")}
        found["last_verification"] = _last_check(tasks, "verify", vault, found["images"])
        found["last_drill"] = _last_check(tasks, "drill", vault, found["images"])
    return found


def summarize_unreachable_vault(vault: Mapping[str, Any], why: str) -> dict[str, Any]:
    """A vault that could not be read, as an entry of the catalog."""
    shown = {name: vault[name] for name in ("name", "url", "state", "gap", "shipped_index", "required", "missing")}
    return {**shown, "error": why, "images": [], "restorable": [], "log": None, "damaged": []}


def _summarize_image(image: Mapping[str, Any]) -> dict[str, Any]:
    shown = {name: value for name, value in image.items() if name != "time_ms"}
    return {**shown, "time": format_time(image["time_ms"])}


def _last_check(
    tasks: Sequence[Mapping[str, Any]], kind: str, vault: Mapping[str, Any], images: Sequence[Mapping[str, Any]]
) -> dict[str, Any] | None:
    """The last proof of what a vault holds. None if all images that it covered are gone."""
    name, added = vault["name"], str(vault.get("added") or "")
    done = [task for task in tasks if task["task"] == kind and name in task["vaults"] and task["finished"]]
    if not done:
        return None
    newest = max(done, key=lambda task: str(task["finished"]))
    proven = [image for image in images if image["time"] <= newest["finished"]]
    if newest["finished"] < added or not proven:
        return None
    result = (newest["result"] or {}).get(name) or {}
    is_good = bool(result) and not result.get("problems")  # the task may have failed in another vault
    return {
        "time": newest["finished"],
        "state": SUCCESSFUL if is_good else FAILED,
        "depth": newest["depth"] if kind == "verify" else None,
        "problems": len(result.get("problems") or ()),
        "error": None if is_good else newest["error"],
        "restore_seconds": result.get("restore_seconds"),
        "newer_images": len(images) - len(proven),
    }


def format_vault(found: Mapping[str, Any]) -> list[str]:
    """One vault of the catalog as text."""
    title = found["url"] if found["name"] is None else f"{found['name']} ({found['url']})"
    lines = [f"vault: {title}"]
    if "state" in found:
        lines.append(f"    status: {_format_status(found)}")
    if found["log"] is None:
        return lines
    lines.append(f"    encryption: {'yes' if found['encrypted'] else 'none'}")
    lines.append(f"    size: {size(found['stored_bytes'])}")
    if found.get("histories"):
        lines.append("    MIXED: two servers wrote here; `restore --to latest` needs --history ID:")
    for one in found.get("histories", ()):
        images = f", images {', '.join(one['images'])}" if one["images"] else ""
        entries = f"entries {one['after_index'] + 1} to {one['last_index']}"
        lines.append(f"        history: {one['history']}, {entries}, until {one['last_time']}{images}")
    for part in found["restorable"]:
        span = f"{part['first_time']} to {part['last_time']}"
        lines.append(f"    restorable: {span} (log index {part['first_log_index']} to {part['last_log_index']})")
    if not found["restorable"]:
        known = "what the images hold, and what was made since" if found["images"] else "nothing yet"
        lines.append(f"    restorable: {known}: there is no image of the whole server")
    log = found["log"]
    if log["slices"]:
        held = f"{log['slices']} slices, {size(log['bytes'])}"
        lines.append(f"    log: entries {log['first_index']} to {log['last_index']}, {held}")
    lines += [f"    DAMAGED: {damage['name']}: {damage['why']}" for damage in found["damaged"]]
    for kind, what in (("last_verification", "verified"), ("last_drill", "drill")):
        if found.get(kind):
            lines.append(f"    {what}: {_format_check(found[kind])}")
        elif "state" in found and found["images"]:
            lines.append(f"    {what}: not yet")
    for image in found["images"]:
        lines += _format_image(image)
    return lines


def _format_status(found: Mapping[str, Any]) -> str:
    parts = [str(found["state"])]
    if found["error"]:
        parts.append(str(found["error"]))
    if found["shipped_index"] is not None:
        parts.append(f"log shipped up to entry {found['shipped_index']}")
    if found["gap"] is not None:
        parts.append(f"gap {found['gap']:.1f} s")
    if found["missing"]:
        first, last = found["missing"]
        parts.append(f"lacks entries {first} to {last}")
    return ", ".join(parts)


def _format_check(proof: Mapping[str, Any]) -> str:
    words = [str(proof["time"]), str(proof["state"])]
    if proof["depth"]:
        words.append(f"depth {proof['depth']}")
    if proof["restore_seconds"] is not None:
        words.append(f"restored in {proof['restore_seconds']} s")
    if proof["newer_images"]:
        words.append(f"{plural(proof['newer_images'], 'image', 'images')} since")
    if proof["error"]:
        words.append(str(proof["error"]))
    return ", ".join(words)


def _format_image(image: Mapping[str, Any]) -> list[str]:
    what = ", ".join(image["selection"]) or "the whole server"
    tables = len(image["tables"])
    lines = [
        f"    image: {image['image']}{'  (held)' if image.get('held') else ''}",
        f"        of: {what}, {tables} {'table' if tables == 1 else 'tables'}, log index {image['log_index']}",
        f"        time: {image['time']}, taken in {image['seconds']:.1f} s",
        f"        rows: {image['rows']}, {size(image['bytes'])}, stored as {size(image['stored_bytes'])}",
    ]
    if image["parent"]:
        lines.append(f"        made from: {image['parent']} and the log")
    return lines
