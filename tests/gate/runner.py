"""Runs the jobs that have no result yet, and reports all results. A failure is a result, so it is never retried."""

import ctypes
import fcntl
import json
import os
import shlex
import subprocess
import sys
import threading
import time
from collections import Counter
from pathlib import Path

from click import echo

from tests.assert_coverage import unexecuted
from tests.gate.inputs import Tree, is_any_touched
from tests.gate.results import Result
from tests.requirements import installed_programs, is_met_now, missing

PR_SET_CHILD_SUBREAPER = 36
RECORDING = ("-q", "-rfE", "--continue-on-collection-errors", "-p", "tests.gate.results")


class Runner:
    """Stores results in `directory`. With a `Tree`, each counts for as long as the job's inputs are the same."""

    def __init__(self, directory, tree=None):
        self._directory, self._tree, self._programs, self._times = directory.absolute(), tree, installed_programs(), []
        directory.mkdir(parents=True, exist_ok=True)
        self._lock = os.open(directory / "lock", os.O_CREAT | os.O_WRONLY)
        try:
            fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            sys.exit(f"The tests of another run still use {directory}. Wait for them, or stop them.")
        if sys.platform == "linux":  # so that the CPU time includes the workers of killed servers
            ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)

    def run(self, stage):
        paths, started_s, used_s = self._paths(stage, self._tree), time.monotonic(), sum(os.times()[:4])
        pending = first = self._pending(paths)
        echo(f"== {stage.name}: {len(pending)} of {len(paths)} jobs to run, with {shlex.join(stage.command)}")
        try:
            while pending:  # a crash of pytest leaves the files that it had not started
                self._execute(stage, {job: paths[job] for job in pending})
                before, pending = pending, self._pending(paths)
                if len(pending) == len(before):
                    break
        finally:
            current = self._paths(stage, Tree()) if self._tree and first else paths
            shared, own = self._inputs(stage, pending)
            touched = {job for job in pending if is_any_touched(shared | own.get(job, {}))}
            for job in (job for job in first if current[job] != paths[job] or job in touched):
                echo(f"The inputs of {job} were edited during the run, so its result is discarded.")
                paths[job].unlink(missing_ok=True)
        cpu_s = sum(os.times()[:4]) - used_s
        self._times.append(f"TIME {stage.name}: {time.monotonic() - started_s:.0f} s, {cpu_s:.0f} CPU seconds")

    def report(self, stages, checks_asserts=False):
        """Prints the results for the tree as it is now. Returns whether all have passed; with a tree, without skips."""
        tree, results, problems, covered = self._tree and Tree(), [], [], []
        for stage in stages:
            for job, path in self._paths(stage, tree).items():
                results.append(result := self._result(path) or Result(failed=[f"{job} has no result"]))
                problems += [f"FAILED {stage.name}: {name}" for name in dict.fromkeys(result.failed)]
                covered += result.passed if "--assert-coverage" in stage.command else []
        passed = [name for result in results for name in result.passed]
        skipped = Counter(reason for result in results for reason in result.skipped)
        if checks_asserts and not problems and not skipped:
            never = unexecuted({line for result in results for line in result.asserts}, covered)
            problems += [f"FAILED, never executed: {line}" for line in never]
        omissions = [f"{'INCOMPLETE' if tree else 'SKIPPED'} [{count}] {reason}" for reason, count in skipped.items()]
        echo("\n".join([*self._times, *omissions, *problems]))
        if tree:
            echo(f"Seed {tree.seed}. The results and logs are in {os.path.relpath(self._directory)}.")
        echo(f"{len(passed)} passed, {len(problems)} failed, {skipped.total()} skipped")
        return bool(passed) and not problems and not (tree and skipped)

    def _paths(self, stage, tree):
        keys = {job: tree.key(job, stage.reads) if tree else "result" for job in stage.jobs}
        return {job: self._directory / stage.name / job / f"{key}.json" for job, key in keys.items()}

    def _inputs(self, stage, jobs):
        return self._tree.change_times(jobs, stage.reads) if self._tree else ({}, {})

    def _result(self, path):
        """The job's result, unless it was interrupted, a program was replaced, or a missing one is now there."""
        result = Result.load(path)
        if result is None or not result.programs.items() <= self._programs.items():
            return None
        return result if result.failed or (result.is_finished and not any(map(is_met_now, result.skipped))) else None

    def _pending(self, paths):
        """Longest first, by the results for earlier trees."""
        earlier = {job: path.parent.glob("*.json") for job, path in paths.items() if not self._result(path)}
        return sorted(earlier, key=lambda job: -max((Result.load(one).cpu_s for one in earlier[job]), default=0))

    def _execute(self, stage, paths):
        if reason := missing(*stage.needs):
            Result(is_finished=True, skipped=[reason]).save(paths[stage.name])
            return
        for path in paths.values():
            path.unlink(missing_ok=True)
        shares = [dict(list(paths.items())[n :: stage.processes]) for n in range(min(stage.processes, len(paths)))]
        running = {process.pid: (process, *rest) for process, *rest in (self._start(stage, one) for one in shares)}
        while running:
            pid, status, usage = os.wait3(0)  # also reaps orphans
            if pid in running:
                process, copier, share = running.pop(pid)
                process.returncode = os.waitstatus_to_exitcode(status)
                copier.join(5)  # an orphan may hold the pipe
                self._record_exit(stage, share, process.returncode, usage.ru_utime + usage.ru_stime)

    def _start(self, stage, paths):
        command, name = stage.command, self._directory / f"{stage.name}-{time.time_ns()}"
        if stage.files is not None:
            jobs = [paths, self._programs, *self._inputs(stage, paths)]
            Path(f"{name}.jobs").write_text(json.dumps(jobs, default=str))
            command = (*command, *RECORDING, "--rootdir=.", f"--jobs-file={name}.jobs", *paths)
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        process = subprocess.Popen(command, env=os.environ | stage.variables, pass_fds=[self._lock], **streams)
        copier = threading.Thread(target=_copy_lines, args=(process.stdout, Path(f"{name}.log")), daemon=True)
        copier.start()
        return process, copier, paths

    def _record_exit(self, stage, paths, code, cpu_s):
        """Records a command's result. If pytest has crashed, the files that it was running fail, or else all."""
        results = {job: result for job, path in paths.items() if (result := Result.load(path))}
        shared, own = self._inputs(stage, paths)
        is_edited = any(map(is_any_touched, (shared, *own.values())))
        if stage.files is None:
            if is_edited:
                return
            results[stage.name] = Result(passed=[] if code else [stage.name], programs=self._programs, cpu_s=cpu_s)
        unfinished = {job: result for job, result in results.items() if not result.is_finished}
        # An edited file has no result, so the failure may be its own. It has to run again in any case.
        is_explained = code in (0, 5) or (code == 1 and (is_edited or any(one.failed for one in results.values())))
        for job, result in (unfinished or ({} if is_explained else results)).items():
            result.failed += [] if stage.files is None and not code else [f"{job} ended with exit code {code}"]
            result.is_finished = True
            result.save(paths[job])


def _copy_lines(pipe, path):
    with pipe, path.open("wb", buffering=0) as log:
        for line in pipe:
            log.write(line)
            echo(line, nl=False)
