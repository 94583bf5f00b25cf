"""A Kubernetes control plane in a network namespace. It creates pods, but has no node that would run them."""

import secrets
import subprocess

from integration.kit.faults.named_hosts import Namespace
from integration.kit.installation import run
from integration.kit.waiting import wait_until

KUBECONFIG = """
apiVersion: v1
kind: Config
clusters: [{{name: local, cluster: {{server: "https://127.0.0.1:6443", insecure-skip-tls-verify: true}}}}]
users: [{{name: admin, user: {{token: "{token}"}}}}]
contexts: [{{name: local, context: {{cluster: local, user: admin}}}}]
current-context: local
"""


class ApiServer:
    def __init__(self, folder):
        self._folder, self._processes, self._config = folder, [], f"--kubeconfig={folder}/kubeconfig"
        self._network = Namespace("unshare", "-nmu", as_root=True)
        self._network.run("ip link set lo up")

    def start(self):
        folder, token = self._folder, secrets.token_hex()
        (folder / "tokens").write_text(f"{token},admin,1,system:masters\n")
        (folder / "kubeconfig").write_text(KUBECONFIG.format(token=token))
        run("openssl", "genrsa", "-out", key := folder / "accounts.key", "2048")
        self._spawn("etcd", f"--data-dir={folder}/etcd")
        self._spawn(
            "kube-apiserver",
            *("--etcd-servers=http://127.0.0.1:2379", f"--cert-dir={folder}", f"--token-auth-file={folder}/tokens"),
            *("--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none"),
            *(f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}"),
            *("--service-account-issuer=local", "--service-cluster-ip-range=10.96.0.0/16"),
        )
        wait_until(self._is_ready, "the API server", pause_s=1)
        controllers = "--controllers=statefulset,serviceaccount"
        self._spawn("kube-controller-manager", self._config, controllers, "--leader-elect=false", "--secure-port=0")

    def attempt(self, *words, stdin=""):
        command = [*self._network.inside, "kubectl", self._config, f"--cache-dir={self._folder}/cache", *words]
        return subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)

    def kubectl(self, *words, stdin=""):
        done = self.attempt(*words, stdin=stdin)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def close(self):
        for process in self._processes:
            process.kill()
            process.wait()
        self._network.close()

    def _is_ready(self):
        assert all(process.poll() is None for process in self._processes), f"see the logs in {self._folder}"
        return self.attempt("get", "--raw=/readyz").returncode == 0

    def _spawn(self, program, *flags):
        with (self._folder / f"{program}.log").open("w") as log:
            self._processes.append(subprocess.Popen([*self._network.inside, program, *flags], stdout=log, stderr=log))
