"""What `rewinddb status` says of rows of the table `members`."""

from rewinddb.cli.members import _cluster_problems, _format_issues, _format_members


def row(member_id, **more):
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
        **more,
    }


def test_nothing_is_wrong_with_a_group_that_is_well():
    rows = [row(1, is_leader=True), row(2), row(3)]
    assert list(_cluster_problems(rows, True, rows[0])) == []
    lines = list(_format_members(rows))
    assert [line.split()[:4] for line in lines[1:]] == [
        ["1", "s1", "host:1", "leader"],
        ["2", "s2", "host:2", "voter"],
        ["3", "s3", "host:3", "voter"],
    ]


def test_a_lost_member_is_named_and_what_that_means():
    rows = [row(1, is_leader=True), row(2), row(3, health="unreachable", log=None, lag_entries=None)]
    lost, left = _cluster_problems(rows, True, rows[0])
    assert lost == "Member 3 (s3): unreachable."
    assert left.startswith("2 of 3 voters are there")
    assert list(_format_members(rows))[3].split() == [
        "3",
        "s3",
        "host:3",
        "voter",
        "unreachable",
        "-",
        "-",
        "-",
        "-",
        "-",
        "0.1.0",
    ]


def test_a_narrow_terminal_gets_the_columns_that_matter():
    rows = [row(1, is_leader=True, free_disk_bytes=75 << 30, longest_stall_ms=12.0)]
    assert "VERSION" in next(_format_members(rows)) and list(_format_members(rows, 200)) == list(_format_members(rows))
    header, line = _format_members(rows, 60)
    assert len(line) <= 60 and header.split()[:5] == ["ID", "NAME", "ADDRESS", "ROLE", "HEALTH"]


def test_a_server_that_is_cut_off_says_how_old_its_answers_are():
    rows = [row(1, health="unreachable"), row(2, leader_heard_ms_ago=12_340), row(3, health="unreachable")]
    problems = list(_cluster_problems(rows, False, rows[1]))
    assert problems[0].startswith("No member leads")
    assert problems[1] == "Member 2 (s2) heard of a leader 12.3 s ago: so old are its answers."


def test_a_clock_that_is_off_is_told():
    rows = [row(1, is_leader=True), row(2, clock_ahead_ms=-7_200_300), row(3, clock_ahead_ms=900)]
    (problem,) = _cluster_problems(rows, True, rows[0])
    assert problem.startswith("Member 2 (s2): its clock is 7200 s behind the leader's.")


def test_alarms_are_a_line_each_but_not_thousands():
    def issue(kind, text, critical=True):
        return {"type": kind, "critical": critical, "description": text}

    tables = [issue("table_availability", f"Table {n}\nis gone.") for n in range(8)]
    lines = list(_format_issues([issue("backup_too_old", "Old.", critical=False), *tables]))
    assert lines[0] == "Critical: Table 0 is gone."
    assert lines[5:] == ["Critical: 3 more of type table_availability; --json shows all.", "Warning: Old."]
    assert "may not read" in next(_format_issues(None))
