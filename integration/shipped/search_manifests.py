"""Both manifests on a real API server, in namespaces that enforce the pod security level `restricted`."""

import re
import shlex
from contextlib import closing
from functools import partial

import pytest

from integration import ROOT
from integration.kit.installation import run
from integration.kit.manifests import KUBERNETES, KUBERNETES_PRODUCTION
from integration.kit.waiting import wait_until
from integration.shipped.api_server import ApiServer

pytestmark = pytest.mark.timeout(900)

VERSION_0_8 = "82ac714f"
APPLY = "apply", "--validate=strict", "--warnings-as-errors", "--filename=-"
MANIFESTS = pytest.mark.parametrize("file", [KUBERNETES, KUBERNETES_PRODUCTION], ids=lambda file: file.stem)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with closing(ApiServer(tmp_path_factory.mktemp("kubernetes"))) as server:
        server.start()
        yield server


def new_namespace(cluster, name, level):
    cluster.kubectl("create", "namespace", name)
    labels = (f"pod-security.kubernetes.io/{mode}={level}" for mode in ("enforce", "warn"))
    cluster.kubectl("label", "namespace", name, *labels)
    return f"--namespace={name}"


def released(file):
    return run("git", "show", f"{VERSION_0_8}:deploy/{file.name}", cwd=ROOT)


@MANIFESTS
def test_pods_are_admitted_as_restricted(cluster, file):
    namespace = new_namespace(cluster, f"new-{file.stem}", "restricted")
    refused = cluster.attempt(namespace, *APPLY, "--dry-run=server", stdin=released(file))
    assert refused.returncode and "would violate PodSecurity" in refused.stderr

    cluster.kubectl(namespace, *APPLY, stdin=file.read_text())
    pods = [f"pod/rewinddb-{number}" for number in range(3)]
    wait_until(lambda: cluster.kubectl(namespace, "get", "pods", "--output=name").split() == pods, "three pods")


@MANIFESTS
def test_upgrade_changes_only_the_image_of_five_members(cluster, file):
    kubectl = partial(cluster.kubectl, new_namespace(cluster, f"old-{file.stem}", "baseline"))

    def of_five(manifest):
        peers = "rewinddb-2.rewinddb,rewinddb-3.rewinddb,rewinddb-4.rewinddb\n"
        return manifest.replace("replicas: 3", "replicas: 5").replace("rewinddb-2.rewinddb\n", peers)

    def spec():
        return kubectl("get", "statefulset", "rewinddb", "--output=jsonpath={.spec}")

    kubectl(*APPLY, stdin=of_five(released(file)))
    before = spec()
    [command] = re.findall(r"kubectl (set image .*)", (ROOT / "docs/upgrading.md").read_text())
    kubectl(*shlex.split(command))
    assert spec() == before.replace('"image":"rewinddb"', '"image":"IMAGE"') != before
    kubectl(*APPLY, stdin=of_five(file.read_text()))
    assert '"replicas":5' in spec() and "RuntimeDefault" in spec()
