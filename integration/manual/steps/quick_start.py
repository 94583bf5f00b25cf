"""Test steps for docs/quick-start.md."""

# %% Undo a wrong update: after block 2
conn = r.connect()  # for `guide`, since the page has started its own server
guide.replace("undo 8", f"undo {guide.last_query_id()}")

# %% Restore from a vault: after block 2
guide.main.stop()  # Ctrl-C
