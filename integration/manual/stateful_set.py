"""Runs deploy/kubernetes-production.yaml as local processes, and interprets the `kubectl` commands of the manual.

A pod's name becomes a port of 127.0.0.1, and its volume a directory. A rolling update stops at a pod that does not
become ready, as it does in Kubernetes.
"""

import os
import shlex
import shutil
import ssl
import subprocess
import sys
import urllib.request
from pathlib import Path

from rethinkdb import r

from integration import DEADLINE_S
from integration.kit.clusters import free_port
from integration.kit.manifests import KUBERNETES_PRODUCTION, of_kubernetes
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND

MAX_PODS = 5
KUBELET_TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # a probe verifies no certificate
KUBELET_TLS.check_hostname, KUBELET_TLS.verify_mode = False, ssl.CERT_NONE
KUBELET_TLS.set_alpn_protocols(["h2", "http/1.1"])
DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=KUBELET_TLS))


class Pod:
    def __init__(self, folder, name, cluster_port):
        self.name = name
        self.volume = folder / f"data-{name}"
        self.log = folder / f"{name}.log"
        self.driver_port, self.cluster_port, self.http_port = free_port(), cluster_port, free_port()
        self.process = None
        self.template = None
        self.secrets = folder / "mounted"
        self.is_volume_deleted = False

    @property
    def output(self):
        return self.log.read_text() if self.log.exists() else ""

    def probe(self, kind):
        probe = self.template[f"{kind}Probe"]["httpGet"]
        url = f"{probe.get('scheme', 'HTTP').lower()}://127.0.0.1:{self.http_port}{probe['path']}"
        try:
            with DIRECT.open(url, timeout=DEADLINE_S):
                return True
        except OSError:
            return False

    def connect(self):
        password, ca_file = (self.secrets / "password").read_text().strip(), str(self.secrets / "ca.pem")
        return r.connect("localhost", self.driver_port, password=password, ssl={"ca_certs": ca_file})

    def delete(self, is_signalled=False):
        """A deleted volume stays mounted until its pod has stopped."""
        if self.process is not None:
            if not is_signalled:
                self.process.terminate()
            self.process.wait(DEADLINE_S)
        if self.is_volume_deleted:
            shutil.rmtree(self.volume, ignore_errors=True)
        self.process, self.is_volume_deleted = None, False


class StatefulSet:
    def __init__(self, folder):
        self.folder = folder
        self.file = folder / "kubernetes.yaml"
        self.vault = folder / "vault"
        self.secrets = folder / "mounted"
        for directory in (self.vault, self.secrets):
            directory.mkdir(mode=0o700)
        ports = sorted(free_port() for _ in range(MAX_PODS))  # so that the addresses sort as the names do
        self.all_pods = {f"rewinddb-{at}": Pod(folder, f"rewinddb-{at}", port) for at, port in enumerate(ports)}
        self.manifest = of_kubernetes(KUBERNETES_PRODUCTION)
        self.manifest.write_settings(self.secrets, self.vault)

    @property
    def pods(self):
        return list(self.all_pods.values())[: len(self.manifest.names)]

    def run(self, *lines):
        """Executes lines of a runbook."""
        for line in lines:
            match shlex.split(line, comments=True):
                case ["sed" | "mkdir" | "openssl" | "echo", *_]:
                    subprocess.run(["sh", "-ec", line], cwd=self.folder, check=True)
                case ["show", KUBERNETES_PRODUCTION.name, ">", self.file.name]:
                    shutil.copy(KUBERNETES_PRODUCTION, self.file)
                case ["kubectl", "create", "secret", "generic", self.manifest.secret_name, source]:
                    for file in (self.folder / source.removeprefix("--from-file=")).iterdir():
                        Path(shutil.copy(file, self.secrets)).chmod(0o440)
                case ["kubectl", "apply", "-f", self.file.name]:
                    self.manifest = of_kubernetes(self.file)
                    self._reconcile()
                case ["kubectl", "delete", "pvc", *names]:
                    for pod in self._selected(name.removeprefix("data-") for name in names if name != "--wait=false"):
                        pod.is_volume_deleted = True
                        if pod.process is None:
                            pod.delete()
                case ["kubectl", "delete", "pod", *names]:
                    for pod in self._selected(names):
                        if pod.process is not None:
                            pod.process.terminate()
                    for pod in self._selected(names):
                        pod.delete(is_signalled=True)
                    self._reconcile()
                case ["kubectl", "rollout", "status", "statefulset", "rewinddb"]:
                    self._roll_out()
                case ["kubectl", "exec", name, "--", "rewinddb", *words]:
                    self._exec(self.all_pods[name], words)
                case _:
                    raise AssertionError(f"not a command that this test can execute: {line}")

    def close(self):
        for pod in self.all_pods.values():
            if pod.process is not None:
                pod.process.kill()
                pod.process.wait()
            sys.stdout.write(f"== {pod.name}\n{pod.output}")  # pytest shows it after a failure

    def _selected(self, names):
        names = list(names)
        return list(self.all_pods.values()) if names == ["-l", "app=rewinddb"] else [self.all_pods[n] for n in names]

    def _here(self, text, pod):
        for other in self.all_pods.values():
            text = text.replace(f"{other.name}.rewinddb", f"127.0.0.1:{other.cluster_port}")
        return self.manifest.here(text, pod.volume, self.secrets, self.vault)

    def _reconcile(self):
        for pod in self.all_pods.values():
            if pod not in self.pods:
                pod.delete()
            elif pod.process is None:
                self._start(pod)

    def _start(self, pod):
        words = [self._here(word, pod) for word in self.manifest.server]
        ports = f"--driver-port={pod.driver_port} --cluster-port={pod.cluster_port} --http-port={pod.http_port}".split()
        command = [*COMMAND, *words, *ports, f"--name={pod.name}", "--readers=0"]
        with pod.log.open("ab") as log:
            pod.process = subprocess.Popen(command, stdout=log, stderr=log, env=self._environment(pod))
        pod.template = self.manifest.container

    def _environment(self, pod):
        return os.environ | {name: self._here(value, pod) for name, value in self.manifest.environment.items()}

    def _roll_out(self):
        for pod in reversed(self.pods):
            if pod.template != self.manifest.container:
                self._wait_until_ready()
                pod.delete()
                self._start(pod)
        self._wait_until_ready()

    def _wait_until_ready(self):
        def is_ready():
            assert [pod.name for pod in self.pods if pod.process.poll() is not None] == [], "a server exited"
            return all(pod.probe("startup") and pod.probe("readiness") for pod in self.pods)

        wait_until(is_ready, "the readiness of all pods")

    def _exec(self, pod, words):
        """`status` is repeated until it succeeds, as the runbooks say."""
        command = [*COMMAND, *(self._here(word, pod) for word in words), f"--driver-port={pod.driver_port}"]
        environment = self._environment(pod)
        if words[0] == "status":
            wait_until(
                lambda: subprocess.run(command, env=environment, check=False).returncode == 0, "a healthy status"
            )
        else:
            subprocess.run(command, env=environment, check=True)
