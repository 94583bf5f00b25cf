"""Test steps for docs/audit-log.md."""

# %% Audit log: after block 2
wait_until(lambda: "sales" in Path("audit.log").read_text(), "the line")
