"""The events of one run, and the checks after each."""

import random
import shutil
import threading
import time
from contextlib import ExitStack, closing, contextmanager
from itertools import count
from pathlib import Path

from rethinkdb import r

from integration.app.failover.recovery import bootstrapped_rows, manifests, take_rows
from integration.app.failover.site import TABLE, Site, outcome
from integration.kit.aging import SYSTEM, VAULT, VAULT_NAME
from integration.kit.cli import run_cli
from integration.kit.vaults import remount
from integration.kit.waiting import wait_until
from rewinddb.app.standby.files import StandbyFiles

STANDBY_STEPS = ("replay", "bid", "after bid", "claim", "after claim", "label")
CLAIM_STEPS = STANDBY_STEPS[1:-1]
FENCE_DEADLINE_S = 30  # a second or two, unless the machine is busy
HANDOVERS = ("switch_over", "fail_over", "compete", "rehearse", "rehearse_beside_production", "demote_and_reverse")
DISTURBANCES = ("change_leader", "lose_vault", "add_stray_files")
VAULT_EVENTS = ("run_staging", "run_staging", "sync_copy", "expire")
CLOCKS_AHEAD_S = (0, 0, 600, -600, 30 * 86_400)


class Drill:
    """`current` is the cluster that the applications use. `flaw` is passed to the patch `promotion_steps`."""

    SECOND_VAULT_CHANCE = 0.5

    def __init__(self, folder, seed, flaw=""):
        self.rng = random.Random(seed)
        self.events = []
        self._folder, self._flaw = folder, flaw
        self._numbers = count()
        self._sites = []
        self._backups_of_tests = set()
        self._stack = ExitStack()

    def __enter__(self):
        return self

    def __exit__(self, kind, error, traceback):
        if error is not None:
            logs = (f"=== {site.folder.name}\n{site.output()}" for site in self._sites[-3:])
            error.add_note("\n".join([f"Events: {', '.join(self.events)}", *logs]))
        self._stack.close()

    def set_up(self, is_aged=True):
        """An aged cluster has three members, like its successors. Otherwise each has one, which is much cheaper."""
        self._members = 3 if is_aged else 1
        self.current = site = self._new_site()
        self.vault = site.aging.vault_directory
        self.url = self.vault.as_uri()
        self.urls = {VAULT_NAME: self.url}
        site.add()
        site.run(r.table_create("t"))
        self._write(site)
        site.aging.set_up()
        if is_aged:
            site.aging.age()
        if self.rng.random() < self.SECOND_VAULT_CHANCE:
            self.events.append("a second vault")
            self._add_vault("second")
            assert not site.job("backups", vault="second")
        site.grow(self._members)

    def run(self, handovers):
        if self.rng.random() < 0.4:
            self.happen(self.rng.choice(VAULT_EVENTS))
        for _ in range(handovers):
            self.happen(self.rng.choice(DISTURBANCES))
            self.happen(self.rng.choice(HANDOVERS))
        self.happen(self.rng.choice(VAULT_EVENTS))

    def happen(self, event):
        self.events.append(event)
        getattr(self, event)()
        self._write(self.current)
        self._check_rows(self.current.stored_rows(), self.current)
        self.current.aging.wait_until_archived()
        if event not in DISTURBANCES:
            assert not (failures := self._check_recovery()), failures

    # -- disturbances, none of which may fence the cluster

    def change_leader(self):
        leader = self.current.leader()
        leader.kill()
        if self._members > 1:
            self._write(self.current)
        leader.start()

    def lose_vault(self):
        away = self.vault.rename(self.vault.with_name("away"))
        self._write(self.current)
        wait_until(lambda: self.current.run(VAULT["state"]) == "unavailable", "the outage")
        code, result = self.current.execute("demote")
        assert code == 1 and f"vault remove {VAULT_NAME}" in result["error"], result
        self._write(self.current)
        remount(away, self.vault)

    def add_stray_files(self):
        family = self.current.run(SYSTEM.table("succession")[0]["family"])
        (directory := self.vault / "claims" / family).mkdir(parents=True, exist_ok=True)
        for name in (".DS_Store", f"{99:010d}-{'e' * 8}.part-1", "README"):
            (directory / name).write_text("stray")

    # -- copies and retention

    def run_staging(self):
        """It is started from the vault while production is down, and may then be declared a copy."""
        production, staging = self.current, self._new_site()
        production.wait_until_backed_up()
        backups = manifests(self.urls.values())
        production.kill_all()
        member = staging.add("--bootstrap-vault", self.url)
        staging_id, copy_id = staging.cluster_id, None
        staging.wait_until_backed_up()
        production.start_all()
        if not self._flaw and self.rng.random() < 0.3:
            self.events.append("a declared copy")
            member.kill()
            member.start("--as-new-cluster")
            copy_id = staging.cluster_id
        self._write(production)
        self._use_as_test(staging, backups)
        production.wait_until_backed_up()
        for url in self.urls.values():
            rows = bootstrapped_rows(url, self._folder / "restored", production.cluster_id)
            assert rows == production.stored_rows(), "a copy has changed production's restores"
        assert self._check_recovery().keys() == self.urls.keys()
        assert "--discard" not in str(staging.run(SYSTEM.table("current_issues").coerce_to("array")))
        self._retire(staging)
        assert (result := production.execute("promote", "--discard", staging_id))[0] == 0, result
        if copy_id is not None:  # by its clock, it may have replaced production
            self._check_recovery()
            for url in self.urls.values():
                shutil.rmtree(f"{url.removeprefix('file://')}/clusters/{copy_id[:8]}")
            self._backups_of_tests = {one for one in self._backups_of_tests if copy_id[:8] not in one.parts}

    def sync_copy(self):
        site, name = self.current, f"copy{next(self._numbers)}"
        self._add_vault(name)
        assert not site.job("backup_tasks", task="sync", vault=VAULT_NAME, to=name)
        oldest = site.run(SYSTEM.table("vault_contents").get(VAULT_NAME)["ranges"][0]["first_index"])
        assert self._restored_at(self.urls[name], oldest) == self._restored_at(self.url, oldest)

    def expire(self):
        """An operator settles all handovers. The policy stays, so later successors apply it too."""
        site, kept = self.current, self.rng.choice((1, 2))
        assert (result := site.execute("promote"))[0] == 0, result
        assert not site.run(SYSTEM.table("vaults").update({"retention": {"keep_images": kept}}))["errors"]
        for _ in range(kept):
            assert not site.job("backups", full=True)
        assert not site.job("backup_tasks", task="expire")
        found = manifests(self.urls.values())
        assert self._backups_of_tests <= found and len(found - self._backups_of_tests) == kept * len(self.urls), found

    # -- handovers

    def switch_over(self):
        old, standby = self.current, self._standby()
        with self._writing(old):
            self._demote(old)
        rows = old.stored_rows()  # once it has learned of the promotion, it refuses reads
        result = self._promote(standby)
        assert result is None or result["lossless"], result
        assert standby.written == rows
        self._check_rows(standby.written, old)
        self._replace(old, standby)

    def demote_and_reverse(self):
        with self._writing(self.current):
            self._demote(self.current)
        if self.rng.random() < 0.5:
            self.events.append("a restart")
            self.current.kill_all()
            self.current.start_all()
            self._check_refuses_first_write(self.current)
        self._make_current(self.current)

    def fail_over(self):
        old, standby = self.current, self._standby()
        archived = self._crash(old)
        self._promote(standby)
        assert archived <= standby.written <= old.written | old.doubtful
        self._replace(old, standby)

    def compete(self):
        """One standby stalls before its bid, or at a later step, while the other runs its whole promotion."""
        old, late, early = self.current, self._standby(), self._standby()
        self._crash(old)
        step = "bid" if self._flaw else self.rng.choice(("replay", "bid", "after bid", "claim"))
        self.events.append(f"a stall at {step}")
        late.stall_at(step)
        stalled = late.start_promotion()
        assert late.wait_until_stalled(stalled), outcome(stalled)
        assert (first := early.promote())[0] == 0, first
        late.release()
        code, result = outcome(stalled)
        assert code == 1 and "given up" in result["hint"], f"both standbys were promoted: {result}"
        early.take_over()
        late.wait_until_following(early.cluster_id)
        self._retire(late)
        self._replace(old, early)

    def rehearse(self):
        production, test = self.current, self._standby()
        production.wait_until_backed_up()
        backups = manifests(self.urls.values())
        production.kill_all()
        self._promote(test)
        self._use_as_test(test, backups)
        production.start_all()
        self._check_refuses_first_write(production)
        self._discard(test)

    def rehearse_beside_production(self):
        production, test = self.current, self._standby()
        assert not production.run(VAULT.update({"pause": True}))["errors"]
        wait_until(lambda: production.run(VAULT["state"]) == "paused", "the pause")
        production.wait_until_backed_up()
        backups = manifests(self.urls.values())
        self._promote(test)
        self._use_as_test(test, backups)
        self._write(production)
        assert "read-only" in production.run(VAULT.update({"pause": False}))["first_error"]
        self._discard(test)
        assert not production.run(VAULT.update({"pause": False}))["errors"]

    # -- steps

    def _new_site(self, ahead_s=None):
        name, ahead_s = f"site{len(self._sites)}", self.rng.choice(CLOCKS_AHEAD_S) if ahead_s is None else ahead_s
        self.events.append(f"{name} is {ahead_s} s ahead")
        site = self._stack.enter_context(closing(Site(self._folder / name, self._flaw, ahead_s)))
        self._sites.append(site)
        return site

    def _add_vault(self, name):
        self.urls[name] = (self._folder / name).as_uri()
        assert not self.current.run(SYSTEM.table("vaults").insert({"id": name, "url": self.urls[name]}))["errors"]
        self.current.wait_until_backed_up()

    def _use_as_test(self, test, backups):
        """Writes, erases a row that production has, and deletes as much as it can. All `backups` must remain."""
        self._write(test)
        assert not test.run(SYSTEM.table("vaults").update({"retention": {"keep_images": 1}, "pause": False}))["errors"]
        test.wait_until_backed_up()
        key, purges = test.run(TABLE["id"].min()), self.rng.random() < 0.3
        assert not test.job("erasures", table="test.t", key=key, purge=purges)
        assert not test.job("backup_tasks", task="expire")
        test.wait_until_backed_up()
        found = manifests(self.urls.values())
        assert backups <= found, "a test has deleted production's backups"
        self._backups_of_tests |= found - backups

    def _standby(self):
        standby = self._new_site().follow(self.url)
        standby.wait_until_following(self.current.cluster_id)
        return standby

    def _retire(self, site):
        site.kill_all()
        for member in site.members:
            shutil.rmtree(member.folder, ignore_errors=True)  # a worker may still be ending

    def _write(self, site):
        def is_written():
            result = site.insert(next(self._numbers), self.rng.choice([one for one in site.members if one.is_up]))
            assert result != "refused", "a cluster was fenced without a promotion"
            return result == "written"

        wait_until(is_written, "a write")

    @contextmanager
    def _writing(self, site, pause_s=0.02):
        """Writes through all members during the block. A crash of the leader may lose a soft write, so all are hard."""
        has_ended = threading.Event()

        def write():
            while not has_ended.wait(pause_s):
                site.insert(number := next(self._numbers), site.members[number % len(site.members)])

        (thread := threading.Thread(target=write)).start()
        try:
            yield
        finally:
            has_ended.set()
            thread.join()

    def _crash(self, site):
        """Kills a busy cluster, and returns the rows that its vault is known to have."""
        archived = set(site.written)
        with self._writing(site):
            time.sleep(self.rng.uniform(0, 1.5))
            site.kill_all()
        return archived

    def _demote(self, site):
        if self.rng.random() < 0.5:
            self.events.append("a kill during the demotion")
            leader, interrupted = site.leader(), site.command("demote")
            wait_until(lambda: interrupted.poll() is not None or self._has_started(site), "the demotion", pause_s=0.05)
            time.sleep(self.rng.uniform(0, 0.3))
            leader.kill()
            leader.start()
            outcome(interrupted)
        assert (result := site.execute("demote"))[0] == 0, result
        self._check_refuses_first_write(site)

    def _has_started(self, site):
        return site.run(SYSTEM.table("role_changes").filter({"state": "running"}).count())

    def _promote(self, standby):
        """Returns the command's result, or None if a restart completed the promotion."""
        step, result = self.rng.choice((None, None, None, *STANDBY_STEPS)), None
        if step is not None:
            self.events.append(f"a kill at {step}")
            standby.stall_at(step)
        if step is not None and standby.wait_until_stalled(command := standby.start_promotion()):
            standby.restart_standby()
            outcome(command)
            result = {"lossless": StandbyFiles(standby.members[0].folder).promotion.read().is_lossless}
        else:
            code, result = standby.promote() if step is None else outcome(command)
            assert code == 0, result
        standby.take_over()
        return result

    def _make_current(self, site, *flags):
        if (step := self.rng.choice((None, None, *CLAIM_STEPS))) is not None:
            self.events.append(f"a kill of the leader at {step}")
            leader = site.leader()
            site.stall_at(step)
            assert site.wait_until_stalled(interrupted := site.command("promote", *flags)), outcome(interrupted)
            leader.kill()
            leader.start()
            assert outcome(interrupted)[0] == 1
            site.release()
        assert (result := site.execute("promote", *flags))[0] == 0, result

    def _discard(self, test):
        production, test_id = self.current, test.cluster_id
        code, result = production.execute("promote")
        assert code == 1 and f"--discard {test_id[:8]}" in result["error"], result
        self._make_current(production, "--discard", test_id[:8])
        self._wait_until_fenced(test)
        self._retire(test)

    def _replace(self, old, new):
        if not any(member.is_up for member in old.members):
            old.start_all()
            self._check_refuses_first_write(old)
        self._wait_until_fenced(old)
        self._retire(old)
        self.current, new_id = new.grow(self._members), new.cluster_id
        directories = [Path(url.removeprefix("file://")) for url in self.urls.values()]
        wait_until(
            lambda: all(any(one.glob(f"claims/*/*-{new_id}")) for one in directories), "the claim in every vault"
        )

    # -- checks

    def _check_refuses_first_write(self, site):
        for member in site.members:

            def is_refused(member=member):
                result = site.insert(next(self._numbers), member)
                assert result != "written", "a demoted or replaced cluster has accepted a write"
                return result == "refused"

            wait_until(is_refused, "a refusal")

    def _wait_until_fenced(self, site):
        wait_until(
            lambda: site.run(SYSTEM.table("succession")[0]["state"]) == "replaced", "the fence", FENCE_DEADLINE_S
        )
        self._check_refuses_first_write(site)

    def _check_rows(self, rows, site):
        assert site.written <= rows <= site.written | site.doubtful, (
            site.written - rows,
            rows - site.written - site.doubtful,
        )

    def _check_recovery(self):
        """Returns the errors of the vaults whose checks fail."""
        site, failures = self.current, {}
        site.wait_until_backed_up()
        for name, url in self.urls.items():
            drilled, verified = (site.job("backup_tasks", task=task, vault=name) for task in ("drill", "verify"))
            if not drilled:
                rows = bootstrapped_rows(url, self._folder / "restored")
                assert rows == site.stored_rows(), f"the checks of {name} pass, but a bootstrap gives {rows}"
            if drilled or verified:
                failures[name] = drilled or verified
        return failures

    def _restored_at(self, url, log_index):
        run_cli("restore", "--to", f"index:{log_index}", "--vault", url, "--data-dir", self._folder / "restored")
        return take_rows(self._folder / "restored")
