"""`rewinddb query` and `rewinddb shell` against a real server."""

import json
import os
import pty
import select
import signal
import subprocess
import time

import pytest
from rethinkdb import r

from integration import DEADLINE_S
from integration.kit.cli import run_cli
from integration.kit.vaults import SYSTEM
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND
from rewinddb.dump import driver_client

ROWS = [{"id": 1, "name": "=Ann", "at": r.epoch_time(1.5)}, {"id": 2, "tags": ["a", "b\n"]}]
ENDLESS = "r.range(10**10).filter(lambda n: n < 0).count()"


@pytest.fixture
def shop(server):
    with server.connect() as conn:
        r.db_create("shell").run(conn)
        conn.use("shell")
        r.table_create("people").run(conn)
        r.table("people").insert(ROWS).run(conn)
        yield conn
        r.db_drop("shell").run(conn)


def words(server, command, *flags):
    return [command, "-c", f"127.0.0.1:{server.port}", "--db", "shell", *flags]


def query(server, *flags, expect=0):
    result = run_cli(*words(server, "query", *flags), expect=expect)
    return result.stderr if expect else result.stdout


def endless_jobs(conn):
    return SYSTEM.table("jobs").filter(r.row["info"]["query"].default("").match("^r.range")).count().run(conn)


def test_formats(server, shop):
    text = 'r.table("people").order_by(index="id")'
    rows = [{**ROWS[0], "at": "1970-01-01T00:00:01.500Z"}, ROWS[1]]
    assert json.loads(query(server, "--json", text)) == rows
    assert list(map(json.loads, query(server, "--format", "ndjson", text).splitlines())) == rows
    assert query(server, "--format", "csv", text).splitlines() == [
        "id,at,name,tags",
        "1,1970-01-01T00:00:01.500Z,=Ann,",
        '2,,,"[""a"",""b\\n""]"',
    ]
    assert ",'=Ann," in query(server, "--spreadsheet", text)
    assert [line.split() for line in query(server, text).splitlines()] == [
        ["id", "at", "name", "tags"],
        ["1", rows[0]["at"], "=Ann"],
        ["2", '["a",', '"b\\n"]'],
        ["(2", "rows)"],
    ]
    assert query(server, 'r.table("people").count()') == query(server, 'r.table("people").count().run(conn)') == "2\n"
    groups = json.loads(query(server, "--json", 'r.table("people").group("id").count()'))
    assert groups == [{"group": 1, "reduction": 1}, {"group": 2, "reduction": 1}]


def test_field_names_are_plain_text(server, shop):
    assert query(server, r'{"[b]x[/b]": 1, "[/s]\x1b": 2}').split() == [r"[/s]\u001b", "[b]x[/b]", "2", "1"]


@pytest.mark.parametrize("suffix", ["", ".run()"])
def test_time_outside_the_calendar_is_printed(server, shop, suffix):
    text = f"r.expr([r.epoch_time(0), r.epoch_time(2e12)]){suffix}"
    assert json.loads(query(server, "--json", text)) == ["1970-01-01T00:00:00.000Z", "r.epoch_time(2000000000000)"]


def test_stream_within_a_value_is_printed_whole(server, shop):
    assert json.loads(query(server, "--json", "r.range(50).run(profile=True)"))["value"] == list(range(50))
    assert "changefeed" in query(server, '[r.table("people").changes().run()]', expect=2)


def test_table_counts_generated_keys(server, shop):
    text = 'r.table("people").insert([{}] * 300)'
    assert "300 keys" in (table := query(server, text)) and len(table) < 300
    assert len(json.loads(query(server, "--json", text))["generated_keys"]) == 300


def test_csv_has_the_fields_of_late_rows(server, shop):
    text = 'r.range(1000).map(lambda n: r.branch(n == 999, {"b": n}, {"a": n}))'
    lines = query(server, "--format", "csv", text).splitlines()
    assert (lines[0], lines[-1], len(lines)) == ("a,b", ",999", 1001)


@pytest.mark.parametrize(
    ("text", "code", "message"),
    [
        ('r.table("peple")', 1, "does not exist"),
        ('r.table("people").insert({"id": 1})', 1, "Duplicate primary key"),
        ('r.table("people").get_all(1, {index: "a"})', 1, "Python driver's syntax"),
        ('r.table("people").filter(x => x)', 2, "not valid Python"),
        ('(lambda write: write)(r.table("people").delete())', 2, "Add .run()"),
        ('r.range(100000).map(lambda n: r.branch(n < 90000, n, r.error("late")))', 1, "late"),
    ],
)
def test_failure_sets_the_exit_code(server, shop, text, code, message):
    assert message in query(server, "-q", text, expect=code)
    assert r.table("people").count().run(shop) == 2


def test_past_and_branch_leave_the_present_alone(server, shop):
    past = f"index:{SYSTEM.table('recovery_targets').get('latest')['log_index'].run(shop)}"
    SYSTEM.table("branches").insert({"name": "shell", "keep_passwords": True}).run(shop)
    r.table("people").get(2).delete().run(shop)
    assert query(server, "--at", past, 'r.table("people").count()') == "2\n"
    query(server, "--at", past, 'r.table("people").delete().run()', expect=1)
    assert json.loads(query(server, "--branch", "shell", "--json", 'r.table("people").delete()'))["deleted"] == 2
    assert "shel" in query(server, "--branch", "shel", "1", expect=1)
    assert r.table("people").count().run(shop) == 1
    SYSTEM.table("branches").get("shell").delete().run(shop)


def test_password_of_a_branch(server, shop):
    SYSTEM.table("users").insert({"id": "clerk", "password": "a long password"}).run(shop)
    run_cli("branch", "run", "-c", f"127.0.0.1:{server.port}", "--require-use", "--", *COMMAND, "query", "r.now()")
    SYSTEM.table("branches").insert({"name": "locked"}).run(shop)
    assert "--branch-password-file" in query(server, "--branch", "locked", "1", expect=1)
    SYSTEM.table("branches").get("locked").delete().run(shop)


def test_stalled_branch_is_waited_for(server, shop):
    branch = SYSTEM.table("branches").get("slow")
    SYSTEM.table("branches").insert({"name": "slow", "keep_passwords": True}).run(shop)
    assert query(server, "--branch", "slow", "1") == "1\n"
    pid = branch["pid"].run(shop)
    os.kill(pid, signal.SIGSTOP)
    command = [*COMMAND, *words(server, "query", "--branch", "slow", 'r.table("people").count()')]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        notice = process.stderr.readline()
        os.kill(pid, signal.SIGCONT)
        assert (process.stdout.read(), process.wait(DEADLINE_S)) == ("2\n", 0), notice
    assert "Waiting up to 20 seconds" in notice
    branch.delete().run(shop)


def test_login_that_times_out_is_repeated(server, shop, monkeypatch):
    monkeypatch.setattr(driver_client, "CONNECT_TIMEOUT_S", 1e-6)
    assert query(server, 'r.table("people").count()') == "2\n"


def test_interrupt_cancels_the_query(server, shop):
    with subprocess.Popen([*COMMAND, *words(server, "query", ENDLESS)], stderr=subprocess.PIPE) as process:
        wait_until(lambda: endless_jobs(shop))
        process.send_signal(signal.SIGINT)
        assert process.wait(DEADLINE_S) == 1
    wait_until(lambda: not endless_jobs(shop))


def test_script_stops_at_its_first_error(server, shop):
    script = 't = r.table("people")\nt.insert(\n  {"id": 3})["inserted"]\nt.nope()\nt.delete()\n'
    done = subprocess.run([*COMMAND, *words(server, "shell")], input=script, capture_output=True, text=True)
    assert (done.returncode, done.stdout) == (1, "1\n")
    assert r.table("people").count().run(shop) == 3


def test_open_pipe_gets_each_answer(server, shop):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen([*COMMAND, *words(server, "shell")], text=True, **pipes) as process:

        def send(text):
            process.stdin.write(text)
            process.stdin.flush()
            return process.stdout.readline()

        assert send('t = r.table("people")\nprint("ready")\nif False:\n    pass\n\n') == "ready\n"
        assert send('    t.delete()\nfirst = t.insert({"id": 1}).run()\nt.count()\n') == "2\n"
        assert send('first["errors"]\nsecond = t.insert({"id": 2}).run()\n') == "1\n"
        assert send("t.delete()\n") == ""
        assert process.wait(DEADLINE_S) == 1 and "Line 10: 1 write failed" in process.stderr.read()
    assert r.table("people").count().run(shop) == 2


class Terminal:
    def __init__(self, command, home):
        self._fd, child = pty.openpty()
        environment = {**os.environ, "HOME": str(home), "TERM": "xterm", "PROMPT_TOOLKIT_NO_CPR": "1"}
        environment |= {"COLUMNS": "80", "LINES": "24", "PAGER": "sed s/^/paged:/"}
        self.process = subprocess.Popen(command, stdin=child, stdout=child, stderr=child, env=environment)
        os.close(child)
        self._unread = ""
        self.enter("")

    def enter(self, keys, expected=""):
        """Sends keys, and waits for `expected` and then for a new prompt, which enables bracketed paste."""
        self.type(keys, expected)
        self.type("", "\x1b[?2004h")

    def type(self, keys, expected):
        """Sends keys, and reads the output up to `expected`."""
        os.write(self._fd, keys.encode())
        deadline = time.monotonic() + DEADLINE_S
        while expected not in self._unread:
            assert select.select([self._fd], [], [], max(deadline - time.monotonic(), 0))[0], self._unread
            self._unread += os.read(self._fd, 4096).decode()
        self._unread = self._unread[self._unread.index(expected) + len(expected) :]

    def quit(self):
        os.write(self._fd, b"\\q\n")
        assert self.process.wait(DEADLINE_S) == 0
        os.close(self._fd)


def test_shell_describes_tables_and_times_queries(server, shop):
    r.table("people").index_create("tags", multi=True).run(shop)
    r.table("people").index_wait().run(shop)
    r.table("people").insert({"id": 3, "name": None}).run(shop)

    def shell(text, *flags, expect=0):
        return run_cli(*words(server, "shell", "--json", *flags), stdin=text, expect=expect)

    assert json.loads(shell("\\dt").stdout) == [{"name": "people", "rows": 3}]
    assert [tuple(row.values()) for row in json.loads(shell("\\d shell.people").stdout)] == [
        ("primary key", "id", ""),
        ("index", "tags", "multi, ready"),
        ("field", "at", "time, in 1 of 3 sampled rows"),
        ("field", "id", "number, in 3 of 3 sampled rows"),
        ("field", "name", "null or string, in 2 of 3 sampled rows"),
        ("field", "tags", "array, in 1 of 3 sampled rows"),
    ]
    assert "tags" in shell("\\d people", "--at", "latest").stdout
    assert "does not exist" in shell("\\d nobody", expect=1).stderr
    timed = shell("r.expr(1)\n\\timing\nr.expr(2)\n\\timing off\nr.expr(3)")
    assert (timed.stdout.split(), timed.stderr.count("Time: ")) == (["1", "2", "3"], 1)


def test_shell_completes_field_names(server, shop, tmp_path):
    r.table("people").get(2).update({'odd"\n': 42}).run(shop)
    terminal = Terminal([*COMMAND, *words(server, "shell")], tmp_path)
    terminal.type('r.table("people").filter({"i\t', 'd"')
    terminal.type(': 2}).sum("od\t', 'n"')
    terminal.enter(")\r", "42\r\n")
    terminal.quit()


def test_shell_completes_cancels_and_remembers(server, shop, tmp_path):
    terminal = Terminal([*COMMAND, *words(server, "shell")], tmp_path)
    terminal.type('r.table("peo\t', 'ple"')
    terminal.type(").cou\t", "nt")
    terminal.enter("()\r", "2\r\n")
    terminal.type(f"{ENDLESS}\r", "count()")
    wait_until(lambda: endless_jobs(shop))
    terminal.process.send_signal(signal.SIGINT)
    terminal.enter("", "Cancelled.")
    wait_until(lambda: not endless_jobs(shop))
    terminal.enter('r.expr({"password": "hunter"}).count()\r', "1\r\n")
    terminal.enter("(40 +\r2)\r", "42\r\n")
    terminal.quit()
    history = tmp_path / ".rewinddb_history"
    assert history.read_text().splitlines() == ['r.table("people").count()', ENDLESS, "(40 +", "\t2)", "\\q"]
    assert history.stat().st_mode & 0o077 == 0

    terminal = Terminal([*COMMAND, *words(server, "shell")], tmp_path)
    terminal.type("1234", "4")  # the history has loaded by then
    terminal.type("\x10\x10", "2)")  # Ctrl-P recalls an input
    terminal.enter("\r", "42\r\n")
    terminal.quit()


@pytest.mark.parametrize("paste", ["\x1b[200~{}\x1b[201~\r", "{}\r"], ids=["bracketed", "unmarked"])
def test_paste_is_parsed_whole(server, shop, tmp_path, paste):
    terminal = Terminal([*COMMAND, *words(server, "shell")], tmp_path)
    terminal.enter(paste.format('if False:\r\tpass\r\r\tr.table("people").delete()\r6 * 7'), "42\r\n")
    terminal.enter(paste.format('r.table("people").delete()\r)'), "Nothing was run")
    terminal.enter(paste.format('    r.table("people").delete()'), "unexpected indent")
    terminal.enter('wipe = r.table("people").delete()\r', "never sent")
    assert r.table("people").count().run(shop) == 2
    terminal.enter("wipe.run()\r", "deleted")
    assert r.table("people").count().run(shop) == 0
    terminal.quit()


@pytest.mark.not_deployed("it uses its server's process")
def test_terminal_gets_fitting_results_and_survives_a_stalled_server(server, shop, tmp_path):
    terminal = Terminal([*COMMAND, *words(server, "shell")], tmp_path)
    terminal.enter('r.expr({"a": "x" * 50, "b": "y" * 50})\r', f"a  {'x' * 50}\r\nb  {'y' * 50}\r\n")
    terminal.enter("r.range(30)\r", "paged:(30 rows)")
    terminal.enter("\x1b[200~r.range(9)\r  .filter(r.row > 1)  # seven\r  .count()\x1b[201~\r", "7\r\n")
    terminal.type('r.table("peo', "peo")
    os.kill(server.pid, signal.SIGSTOP)
    try:
        terminal.type("\t", "")
        time.sleep(0.2)  # a key that follows at once would make the Tab part of a paste
        terminal.enter("\x03", "Cancelled.")
        terminal.quit()
    finally:
        os.kill(server.pid, signal.SIGCONT)


@pytest.mark.parametrize("is_busy", [False, True])
def test_sigterm_ends_the_shell(server, shop, tmp_path, is_busy):
    terminal = Terminal([*COMMAND, *words(server, "shell")], tmp_path)
    if is_busy:
        terminal.type(f"{ENDLESS}\r", "count()")
        wait_until(lambda: endless_jobs(shop))
    terminal.process.terminate()
    assert terminal.process.wait(DEADLINE_S) == 1
    wait_until(lambda: not endless_jobs(shop))
