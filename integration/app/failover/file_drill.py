"""The slips of a deployment in which every start may be a recovery, because all servers have one settings file."""

import re
import shlex
import shutil

from integration.app.failover.drill import Drill
from integration.app.failover.recovery import recovered_rows
from integration.app.failover.site import TABLE
from integration.kit.aging import VAULT_NAME
from integration.kit.cli import run_cli
from integration.kit.waiting import wait_until

FILE_EVENTS = ("start_second_machine", "lose_majority", "edit_file", "start_on_mount_points")
EARLIER_EVENTS = ("switch_over", "fail_over", "change_leader", "lose_vault")
EDITS = ("empty URL", "missing URL", "outdated copy", "only bootstrap", "missing options", "trailing slash")
HELD = "does not take its place unasked"


def settings_for(url, **bootstrap):
    return {"bootstrap": {"vault": url, **bootstrap}, "backup": {"vaults": [{"name": VAULT_NAME, "url": url}]}}


class FileDrill(Drill):
    """Each event ends as an operator would end it, by following the reports. No archived write may then be missing."""

    SECOND_VAULT_CHANCE = 0.1

    def run_with_file(self, seed):
        """Consecutive seeds go through all events and edits."""
        self._edit = EDITS[seed // len(FILE_EVENTS) % len(EDITS)]
        if self.rng.random() < 0.25:
            self.happen(self.rng.choice(EARLIER_EVENTS + FILE_EVENTS))
        self.happen(FILE_EVENTS[seed % len(FILE_EVENTS)])

    def happen(self, event):
        self.current.file = settings_for(self.url)
        super().happen(event)

    def _check_recovery(self):
        site = self.current
        site.wait_until_backed_up()
        self._check_rows(recovered_rows(settings_for(self.url), self._folder / "restored"), site)
        wait_until(lambda: site.execute("status")[0] == 0, "a healthy status", pause_s=0.5)
        return {}

    def start_second_machine(self):
        """It has production's file. Production then has an outage."""
        production, second = self.current, self._new_site(self.current.ahead_s)
        second.file = production.file
        with second.waiting() as output:
            with self._writing(production, pause_s=0.3):
                wait_until(lambda: output().count("still writing") >= 2, "two refusals")
            production.kill_all()
            attempts = output().count("Checking for backups")
            wait_until(lambda: output().count("Not ready") > attempts or "Restored" in output(), "another attempt")
            assert "Restored" not in output() and HELD in output(), "the second machine has taken production's place"
        production.start_all()

    def edit_file(self):
        site, elsewhere = self.current, self._folder / f"edited{next(self._numbers)}"
        self.events.append(edit := self._edit)
        site.wait_until_backed_up()
        site.kill_all()
        if edit == "outdated copy":
            shutil.copytree(self.vault, elsewhere)
        elif edit in ("empty URL", "only bootstrap"):
            elsewhere.mkdir()
        files = {
            "only bootstrap": settings_for(self.url, vault=elsewhere.as_uri()),
            "missing options": settings_for(self.url, options_file=str(elsewhere)),
            "trailing slash": settings_for(f"{self.url}/"),
        }
        self._roll_out(files.get(edit) or settings_for(elsewhere.as_uri()))
        code = 0 if recovered_rows(site.file, self._folder / "restored") == site.stored_rows() else 1
        assert code == (edit != "trailing slash")
        wait_until(lambda: site.execute("status")[0] == code, "the verdict of `status`", pause_s=0.5)
        assert (result := site.execute("drill"))[0] == code, result
        self._roll_out(settings_for(self.url))
        assert ("backup_drill_failed" in site.issues()) == (edit == "missing options")  # where the restore has failed
        assert (result := site.execute("drill"))[0] == 0, result

    def start_on_mount_points(self):
        """The server restores the vault and accepts writes, until its disk returns."""
        production, restored = self.current, self._new_site(self.current.ahead_s)
        production.wait_until_backed_up()
        production.kill_all()
        restored.file = production.file
        restored.add()
        self._check_rows(restored.stored_rows(), production)
        assert not restored.wait_for_issue("cluster_not_promoted")["critical"]
        self._write(restored)
        restored.wait_until_backed_up()
        self._retire(restored)
        production.start_all()
        self._write(production)
        production.written |= restored.written
        production.doubtful |= restored.doubtful
        self._rescue_and_promote(production)

    def lose_majority(self):
        """The survivor was down. The others have archived writes meanwhile, or only a job."""
        site = self.current.grow(3)
        survivor, has_missed_writes = site.followers()[-1], self.rng.random() < 0.7
        self.events.append("missed writes" if has_missed_writes else "no missed writes")
        with survivor.connect() as conn:
            wait_until(lambda: site.written <= set(TABLE["id"].run(conn, read_mode="outdated")), "replication")
        survivor.kill()
        assert not site.job("backup_tasks", task="look")
        if has_missed_writes:
            self._write(site)
        site.wait_until_backed_up()
        site.kill_all()
        site.removed += [one for one in site.members if one is not survivor]
        site.members = [survivor.start("--as-new-cluster")]
        if has_missed_writes:
            assert site.wait_for_issue("cluster_has_rival")["critical"] and site.written - site.stored_rows()
            self._rescue_and_promote(site)
        else:
            site.wait_for_issue("cluster_not_promoted")
            assert (result := site.execute("promote"))[0] == 0, result
        assert "cluster_not_promoted" not in site.issues()

    def _roll_out(self, file):
        site = self.current
        site.kill_all()
        site.file = file
        site.start_all()
        self._write(site)
        site.wait_until_backed_up()

    def _rescue_and_promote(self, site):
        """Pastes the commands of the issue and of the refused promotion."""
        advice = site.wait_for_issue("cluster_has_rival")["description"]
        code, refusal = site.execute("promote")
        assert code == 1, "a promotion has given up archived writes"
        rescue, promote, *_ = re.findall(r"`rewinddb ([^`]*)`", refusal["error"])
        assert advice.index("--since") < advice.index("rewinddb promote")
        run_cli(*shlex.split(rescue))
        assert (result := site.execute(*shlex.split(promote)))[0] == 0, result
