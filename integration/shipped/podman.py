"""Podman with storage of its own, and containers without a network."""

import os
import shutil
import ssl
import subprocess
import sys
from pathlib import Path

from integration import ROOT
from integration.kit.installation import run
from integration.kit.waiting import wait_until

BASE_IMAGE = "docker.io/library/python:3.14-slim"
TRUSTED = "/usr/local/share/ca-certificates/host.crt"
LIMITS = "--ulimit=nofile=4096:4096", "--ulimit=nproc=4096:4096"  # podman's defaults can exceed the hard limits


class Podman:
    def __init__(self, folder):
        self._folder = folder
        places = f"--root={folder}/storage", f"--runroot={folder}/run", f"--tmpdir={folder}/tmp"
        self._command = "podman", *places, "--runtime=runc", "--cgroup-manager=cgroupfs", "--events-backend=file"

    def __call__(self, *words, **options):
        """Returns the output of a command that must succeed."""
        return run(*self._command, *words, **options)

    def attempt(self, *words, **options):
        command = [*self._command, *map(str, words)]
        return subprocess.run(command, capture_output=True, text=True, check=False, **options)

    def import_base(self):
        """The base is Debian with this Python. It trusts this machine's authorities, for a package mirror."""
        root, archive = self._folder / "base", self._folder / "base.tar"
        run("debootstrap", "--variant=minbase", "bookworm", root)
        shutil.copytree(sys.base_prefix, root / "usr/local", symlinks=True, dirs_exist_ok=True)
        trusted = root / TRUSTED.lstrip("/")
        trusted.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ssl.get_default_verify_paths().cafile, trusted)
        run("tar", "-cf", archive, "-C", root, "--exclude=*.deb", ".")
        index = [f"--change=ENV PIP_INDEX_URL={url}" for url in [os.environ.get("PIP_INDEX_URL")] if url]
        path = "--change=ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
        self("import", path, f"--change=ENV PIP_CERT={TRUSTED}", *index, archive, BASE_IMAGE)

    def build(self, name, *options):
        how = "--pull-never", "--layers", "--network=host", *LIMITS, "--file=deploy/Dockerfile"
        self("build", *how, f"--tag={name}", *options, ".", cwd=ROOT)

    def start(self, image, *options):
        """Returns a container whose server is ready."""
        container = Container(self, self("run", "--detach", *self.isolated(*options), image).strip())
        wait_until(container.is_ready, "the start of the container", pause_s=1)
        return container

    def isolated(self, *options):
        return "--pull=never", "--network=none", *LIMITS, *options

    def close(self):
        self("rm", "--all", "--force", "--time=0")
        if f" {(layers := self._folder / 'storage/overlay')} " in Path("/proc/self/mounts").read_text():
            run("umount", layers)


class Container:
    def __init__(self, podman, name):
        self._podman, self.name = podman, name

    def __call__(self, *command):
        """Returns both output streams of a command that must succeed."""
        done = self.attempt(*command)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr

    def attempt(self, *command, stdin=""):
        return self._podman.attempt("exec", "--interactive", self.name, *command, input=stdin)

    @property
    def log(self):
        done = self._podman.attempt("logs", self.name)
        return done.stdout + done.stderr

    def is_ready(self):
        assert self._podman("inspect", "--format={{.State.Running}}", self.name) == "true\n", self.log
        return "Server ready" in self.log

    def zombies(self):
        return self("sh", "-c", "cat /proc/[0-9]*/status 2>/dev/null || true").count("(zombie)")

    def remove(self):
        """Stops the server as `docker stop` does, which must be a clean stop."""
        self._podman("stop", "--time=90", self.name)
        assert self._podman("inspect", "--format={{.State.ExitCode}}", self.name) == "0\n", self.log
        assert "Traceback" not in self.log
        self._podman("rm", self.name)
