"""The start page of a standby, which has no console. It omits error messages, since it needs no login."""

from __future__ import annotations

from html import escape
from typing import Final

from rewinddb.app.standby.control import StandbyStatus
from rewinddb.model.formatting import format_duration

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
</style>
<main>
<h1>RewindDB standby</h1>
<dl>{rows}</dl>
<p>This server is a standby. It serves no queries until <code>rewinddb standby promote</code> is run.
<code>rewinddb standby status</code> shows the details.</p>
</main>
</html>
"""


def status_page(status: StandbyStatus) -> str:
    facts = {
        "State": f"{status.state} ({'healthy' if status.healthy else 'not healthy'})",
        "Lag": None if status.lag_seconds is None else f"{status.lag_seconds:.1f} s",
        "Delay": format_duration(status.delay_seconds) if status.delay_seconds else None,
        "Vault": status.vault,
        "Cluster": status.cluster_id,
        "Applied": None if status.log_index is None else f"log index {status.log_index} ({status.time})",
    }
    rows = "".join(f"<dt>{name}</dt><dd>{escape(value)}</dd>" for name, value in facts.items() if value is not None)
    return PAGE.format(state=status.state, rows=rows)
