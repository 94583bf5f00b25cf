"""The output of `rewinddb status`, from rows of the system table `members`."""

from rewinddb.cli.members import cluster_problems, format_issues, format_members, vault_warnings


def member(member_id, **fields):
    return {
        "id": member_id,
        "name": f"s{member_id}",
        "address": f"host:{member_id}",
        "role": "voter",
        "wanted": "voter",
        "is_leader": False,
        "health": "ok",
        "log": {"last": 7, "committed": 7, "applied": 6},
        "lag_entries": 1,
        "version": "0.1.0",
        **fields,
    }


def test_status_warns_unless_a_vault_is_known_to_be_off_the_disk():
    near, unknown, far = (
        {"name": "a", "state": "ok", "storage": one, "storage_warning": None} for one in ("data_disk", None, "remote")
    )
    assert [len(list(vault_warnings(vaults))) for vaults in ([], [near], [unknown], [near, far])] == [1, 1, 1, 0]
    assert "No vault protects" in next(vault_warnings([{**far, "state": "awaiting backup"}]))


def with_quorum(rows, state, reachable):
    quorum = {"state": state, "voters": 3, "reachable": reachable, "needed": 2, "spare": max(reachable - 2, 0)}
    return [{**row, "quorum": quorum} for row in rows]


def test_failed_drill_is_a_warning():
    vault = {"name": "a", "state": "ok", "storage": "remote", "storage_warning": None, "restore_problem": "it failed"}
    assert "it failed" in next(vault_warnings([vault]))


def test_healthy_cluster_has_no_problems():
    rows = [member(1, is_leader=True), member(2), member(3)]
    assert list(cluster_problems(rows, rows[0], has_leader=True)) == []
    assert [line.split()[:4] for line in format_members(rows)[1:]] == [
        ["1", "s1", "host:1", "leader"],
        ["2", "s2", "host:2", "voter"],
        ["3", "s3", "host:3", "voter"],
    ]


def test_unreachable_member_and_remaining_quorum_are_reported():
    rows = [member(1, is_leader=True), member(2), member(3, health="unreachable", log=None, lag_entries=None)]
    unreachable, quorum = cluster_problems(with_quorum(rows, "available", 2), rows[0], has_leader=True)
    assert "s3" in unreachable and "2 of 3" in quorum
    assert format_members(rows)[3].split() == ["3", "s3", "host:3", "voter", "unreachable", *"-----", "0.1.0"]


def test_optional_columns_are_omitted_on_a_narrow_terminal():
    rows = [member(1, is_leader=True, free_disk_bytes=75 << 30, longest_stall_ms=12.0)]
    assert "VERSION" in format_members(rows)[0] and format_members(rows, 200) == format_members(rows)
    header, line = format_members(rows, 60)
    assert len(line) <= 60 and header.split()[:5] == ["ID", "NAME", "ADDRESS", "ROLE", "HEALTH"]


def test_isolated_server_reports_its_staleness_and_the_remedy():
    rows = [member(1, health="unreachable"), member(2, leader_heard_ms_ago=12_340), member(3, health="unreachable")]
    _, staleness, remedy, *_ = cluster_problems(with_quorum(rows, "lost", 1), rows[1], has_leader=False)
    assert "s2" in staleness and "12.3 s" in staleness
    assert "--as-new-cluster" in remedy


def test_new_cluster_is_not_suggested_during_an_election():
    rows = [member(1, health="unreachable"), member(2), member(3)]
    assert "--as-new-cluster" not in " ".join(
        cluster_problems(with_quorum(rows, "electing", 2), rows[1], has_leader=False)
    )


def test_clock_skew_is_reported():
    rows = [member(1, is_leader=True), member(2, clock_ahead_ms=-7_200_300), member(3, clock_ahead_ms=900)]
    [problem] = cluster_problems(rows, rows[0], has_leader=True)
    assert "s2" in problem and "7200 s behind" in problem


def test_issues_are_limited_per_type_with_critical_ones_first():
    def issue(kind, text, critical=True):
        return {"type": kind, "critical": critical, "description": text}

    tables = [issue("table_availability", f"Table {n}\nis gone.") for n in range(8)]
    lines = list(format_issues([issue("backup_too_old", "Old.", critical=False), *tables]))
    assert (len(lines), lines[0], lines[6]) == (7, "Critical: Table 0 is gone.", "Warning: Old.")
    assert "3 more" in lines[5] and "table_availability" in lines[5]
    assert "current_issues" in next(format_issues(None))
