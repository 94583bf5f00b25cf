"""One cluster of a family, from its time as a standby on, and the rows that it is known to have."""

import json
import subprocess
from contextlib import contextmanager

from rethinkdb import errors, r

from integration import DEADLINE_S
from integration.kit.aging import SYSTEM, AgingCluster
from integration.kit.cli import run_cli
from integration.kit.clusters import Member
from integration.kit.standbys import wait_until_promoted
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND, FREE_PORTS
from rewinddb.app.standby.control import read_status
from rewinddb.app.standby.files import StandbyFiles

TABLE = r.table("t")


class Site(AgingCluster):
    """`written` has the keys of the acknowledged writes, and `doubtful` those of writes with an unknown outcome."""

    def __init__(self, folder, flaw, ahead_s):
        self.stall_file = folder / "stall"
        command = ["env", f"PROMOTION_STALL={self.stall_file}", f"FAILOVER_FLAW={flaw}", f"CLOCK_AHEAD_S={ahead_s}"]
        super().__init__(folder, patches=("fast_standby", "promotion_steps"), is_proxied=False)
        [patched] = {tuple(next(self.commands))}
        self.commands = iter(lambda: [*command, *patched], None)
        self.written, self.doubtful = set(), set()
        self.ahead_s = ahead_s
        self.file = {}  # sections of the settings, for the next start
        self._standby_flags = ()

    def default_settings(self, member):
        return super().default_settings(member) | self.file

    def issues(self):
        return {one["type"]: one for one in self.run(SYSTEM.table("current_issues").coerce_to("array"))}

    def wait_for_issue(self, kind):
        return wait_until(lambda: self.issues().get(kind), f"the issue {kind}")

    def run(self, query):
        with self.any().connect() as conn:
            return query.run(conn)

    @property
    def cluster_id(self):
        return wait_until(lambda: self.run(SYSTEM.table("succession")[0]["id"]), "the cluster's ID")

    # -- rows

    def insert(self, key, member=None, durability="hard"):
        """Returns "written", "refused" because the cluster is read-only, or "failed"."""
        self.doubtful.add(key)
        try:
            with (member or self.any()).connect() as conn:
                result = TABLE.insert({"id": key, "note": None}, durability=durability).run(conn)
            error = result.get("first_error")
        except (errors.ReqlError, OSError) as raised:
            error = str(raised)
        if error is None:
            self.written.add(key)
            return "written"
        if "read-only" in error and "already written" not in error:
            self.doubtful.discard(key)
            return "refused"
        return "failed"

    def stored_rows(self):
        return set(wait_until(lambda: [None, *self.run(TABLE["id"].coerce_to("array"))], "a read")[1:])

    # -- processes

    def command(self, *words):
        """Starts a command against a running member."""
        return start_command(*words, "-c", f"127.0.0.1:{self.any().driver_port}")

    def execute(self, *words):
        """Like `outcome(self.command(...))`, without the start of an interpreter."""
        return execute(*words, "-c", f"127.0.0.1:{self.any().driver_port}")

    def job(self, table, /, **request):
        """Runs a job, and returns its error or None."""
        return self.run(SYSTEM.table(table).insert({**request, "wait": True})).get("first_error")

    def wait_until_backed_up(self):
        """Waits until no backup or expiry is due, and all vaults have the log."""
        jobs = SYSTEM.table("backups").union(SYSTEM.table("backup_tasks"))
        wait_until(lambda: self.run(jobs.filter(lambda job: ~job.has_fields("finished")).is_empty()), "the jobs")
        behind = SYSTEM.table("vaults").filter(lambda one: ~one["pause"] & ((one["state"] != "ok") | (one["gap"] != 0)))
        wait_until(lambda: not self.run(behind.coerce_to("array")), "archiving")

    @contextmanager
    def waiting(self):
        """Runs a server that may never become ready, and yields a function that returns its output."""
        file, log = self.folder / "waiting.yaml", self.folder / "waiting.log"
        file.write_text(json.dumps(self.file))
        env, *command = next(self.commands)
        flags = ("--config", str(file), "--data-dir", str(self.folder / "data"), *FREE_PORTS)
        with log.open("w") as output:
            server = subprocess.Popen(
                [env, "BOOTSTRAP_QUIET_S=6", *command, "serve", *flags], stdout=output, stderr=output
            )
        try:
            yield log.read_text
        finally:
            server.kill()
            server.wait()

    def kill_all(self):
        for member in self.members:
            member.kill()

    def start_all(self):
        for member in self.members:
            if not member.is_up:
                member.start()

    def stall_at(self, step):
        self.stall_file.with_suffix(".reached").unlink(missing_ok=True)
        self.stall_file.write_text(step)

    def wait_until_stalled(self, command):
        """Returns False if the command has ended instead."""
        reached = self.stall_file.with_suffix(".reached")
        wait_until(lambda: reached.exists() or command.poll() is not None, "the step of the promotion")
        return reached.exists()

    def release(self):
        self.stall_file.unlink(missing_ok=True)

    # -- as a standby

    def follow(self, url):
        self._standby_flags = ("--bootstrap-vault", url, "--standby")
        self.members.append(Member(self, self.next_name()).start(*self._standby_flags))
        return self

    def status(self):
        return read_status(StandbyFiles(self.members[0].folder))

    def wait_until_following(self, cluster_id):
        def is_following():
            status = self.status()
            return status.state in ("following", "lagging") and status.cluster_id == cluster_id

        wait_until(is_following, f"a standby of {cluster_id}")

    def start_promotion(self):
        return start_command("standby", "promote", "--data-dir", self.members[0].folder)

    def promote(self):
        return execute("standby", "promote", "--data-dir", self.members[0].folder)

    def restart_standby(self):
        [member] = self.members
        member.kill()
        wait_until(lambda: self.status().state in ("stopped", "promoted"), "the end of the standby's job")
        self.release()
        member.start(*self._standby_flags)

    def take_over(self):
        """Waits until the promoted standby serves."""
        [member] = self.members
        wait_until_promoted(member.process)
        member.id = wait_until(lambda: self.row_of(member.name), "the member's row")["id"]
        self.written = self.stored_rows()


def start_command(*words):
    arguments = [*COMMAND, *map(str, words), "--json"]
    return subprocess.Popen(arguments, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def execute(*words):
    result = run_cli(*words, "--json", expect=(0, 1))
    return result.exit_code, json.loads(result.stdout)


def outcome(command):
    """Returns a command's exit code and JSON output."""
    output, warnings = command.communicate(timeout=DEADLINE_S)
    assert output, warnings
    return command.returncode, json.loads(output)
