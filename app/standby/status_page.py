"""The start page of a standby, which has no console. It omits error messages, since it needs no login."""

from html import escape
from typing import Final

from rewinddb.app.standby.control import StandbyStatus
from rewinddb.app.standby.files import State
from rewinddb.model.text.formatting import format_duration

PAGE: Final = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta http-equiv="refresh" content="5">
<title>RewindDB standby: {state}</title>
<style>
:root {{ color-scheme: light dark; font: 16px/1.5 system-ui, sans-serif }}
main {{ max-width: 44rem; margin: 3rem auto; padding: 0 1rem }}
dl {{ display: grid; grid-template-columns: max-content 1fr; gap: .4rem 1.5rem }}
dt {{ font-weight: 600 }}
dd {{ margin: 0; overflow-wrap: anywhere }}
code {{ font: .9em ui-monospace, monospace; white-space: nowrap }}
.good {{ color: light-dark(#1a7447, #63c795) }}
.bad {{ color: light-dark(#b8232f, #ff8f8f) }}
</style>
<main>
<h1>RewindDB standby</h1>
<p role="status"><strong class="{tone}">{state} ({health})</strong><br>{meaning}</p>
<dl>{rows}</dl>
<p>This server is a standby. It serves no queries until <code>rewinddb standby promote</code> is run.
<code>rewinddb standby status</code> shows the details.</p>
</main>
</html>
"""

_MEANINGS: Final[dict[State, str]] = {
    "restoring": "It is starting, or loading a base backup.",
    "following": "It applies the writes that the cluster archives in the vault.",
    "lagging": "It has fallen behind, or the cluster has stopped writing to the vault.",
    "failing": "It has met an error or makes no progress, and keeps trying.",
    "stopped": "No process is following the vault.",
    "promoting": "It is becoming an ordinary server.",
    "promoted": "It has become an ordinary server.",
}


def status_page(status: StandbyStatus) -> str:
    facts = {
        "Lag": None if status.lag_seconds is None else format_duration(status.lag_seconds, nearest=True),
        "Delay": format_duration(status.delay_seconds) if status.delay_seconds else None,
        "Vault": status.vault,
        "Cluster ID": status.cluster_id,
        "Last scrub": status.scrubbed,
        "Last entry": None if status.log_index is None else f"log index {status.log_index:,}, of {status.time}",
    }
    rows = "".join(f"<dt>{name}</dt><dd>{escape(value)}</dd>" for name, value in facts.items() if value is not None)
    tone, health = ("good", "healthy") if status.healthy else ("bad", "not healthy")
    return PAGE.format(state=status.state, tone=tone, health=health, meaning=_MEANINGS[status.state], rows=rows)
