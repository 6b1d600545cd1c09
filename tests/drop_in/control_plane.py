"""Installs and upgrades the chart and the manifest on etcd, kube-apiserver and kube-controller-manager.

There is no kubelet, so no container runs: the tests report the pods' status themselves. The servers use fixed loopback ports, so the
suite runs in its own network namespace.
"""

import json
import os
import pathlib
import re
import secrets
import subprocess
import tempfile
import time
import unittest

from tests.support.cluster import eventually

REPOSITORY = pathlib.Path(__file__).resolve().parents[2]
RELEASE_0_3_0 = "1ce3825"
TIMEOUT = 180
CHART = "deploy/helm/warren --set image.repository=warren"
FORBIDDEN = "Forbidden: updates to statefulset spec for fields other than"


def upgrade_steps() -> list[str]:
    """The manual's commands for Helm, and those for the manifest."""
    section = (REPOSITORY / "docs/operations/upgrades.md").read_text().split("## Upgrade on Kubernetes\n")[1].split("\n## ")[0]
    return re.findall(r"```sh\n(.*?)```", section, re.DOTALL)


class ControlPlane(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.directory = pathlib.Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.earlier, token = cls.directory / "earlier", secrets.token_hex()
        # Nothing of the user's own Kubernetes or proxy settings may apply.
        cls.environment = {"PATH": os.environ["PATH"], "HOME": str(cls.directory), "KUBECONFIG": str(cls.directory / "kubeconfig")}
        cls.earlier.mkdir()
        subprocess.run(f"git archive {RELEASE_0_3_0} deploy | tar --extract --directory {cls.earlier}", shell=True, cwd=REPOSITORY, check=True)
        (cls.directory / "tokens").write_text(f"{token},admin,admin,system:masters\n")
        cls.shell("openssl genrsa -out accounts.pem 2048", cls.directory)
        cls.serve("etcd --data-dir etcd --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379")
        cls.serve("kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address 127.0.0.1 --advertise-address 127.0.0.1 "
                  "--endpoint-reconciler-type none --cert-dir . --token-auth-file tokens --service-cluster-ip-range 10.96.0.0/24 "
                  "--service-account-issuer https://127.0.0.1:6443 --service-account-key-file accounts.pem "
                  "--service-account-signing-key-file accounts.pem")
        eventually("the certificate exists", (cls.directory / "apiserver.crt").exists, TIMEOUT)
        cls.shell("kubectl config set-cluster test --server https://127.0.0.1:6443 --certificate-authority apiserver.crt\n"
                  f"kubectl config set-credentials test --token {token}\n"
                  "kubectl config set-context test --cluster test --user test\nkubectl config use-context test", cls.directory)
        eventually("the API server is ready", lambda: cls.attempt("kubectl get --raw /readyz").returncode == 0, TIMEOUT)
        cls.serve("kube-controller-manager --kubeconfig kubeconfig --secure-port 0 --leader-elect=false "
                  "--controllers statefulset,garbagecollector,serviceaccount")

    @classmethod
    def serve(cls, command: str) -> None:
        with (cls.directory / f"{command.split()[0]}.log").open("w") as log:
            process = subprocess.Popen(command.split(), cwd=cls.directory, env=cls.environment, stdout=log, stderr=log)
        cls.addClassCleanup(process.wait)
        cls.addClassCleanup(process.kill)

    @classmethod
    def attempt(cls, script: str, directory: pathlib.Path = REPOSITORY) -> subprocess.CompletedProcess:
        return subprocess.run(["bash", "-ec", script], cwd=directory, env=cls.environment, capture_output=True, text=True,
                              timeout=TIMEOUT, check=False)

    @classmethod
    def shell(cls, script: str, directory: pathlib.Path = REPOSITORY) -> str:
        done = cls.attempt(script, directory)
        assert done.returncode == 0, f"{script}\n{done.stderr}"
        return done.stdout

    def setUp(self):
        name = f"test-{secrets.token_hex(4)}"
        self.shell(f"kubectl create namespace {name}\nkubectl label namespace {name} pod-security.kubernetes.io/enforce=restricted\n"
                   f"kubectl config set-context --current --namespace {name}")

    def objects(self, kind: str) -> dict[str, dict]:
        return {item["metadata"]["name"]: item for item in json.loads(self.shell(f"kubectl get {kind} --output json"))["items"]}

    def ids(self, kind: str = "pods") -> dict[str, str]:
        return {name: item["metadata"]["uid"] for name, item in self.objects(kind).items()}

    def await_pod(self, name: str, replaces: str | None = None) -> None:
        eventually(f"{name} is created", lambda: self.ids().get(name) not in (None, replaces), TIMEOUT)

    def report(self, pod: str, is_ready: bool = True) -> None:
        """Acts as the kubelet. The pod has been in this state for longer than `minReadySeconds`."""
        condition = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": "2020-01-01T00:00:00Z"}
        patch = json.dumps({"status": {"phase": "Running", "conditions": [condition]}})
        self.shell(f"kubectl patch pod {pod} --subresource status --type merge --patch '{patch}'")

    def start_pods(self) -> None:
        for pod in ("warren-0", "warren-1", "warren-2"):
            self.await_pod(pod)
            self.report(pod)

    def assert_pods_stay(self, expected: dict[str, str]) -> None:
        """The controller reacts within milliseconds, but reports no decision to do nothing."""
        deadline = time.monotonic() + 2
        while time.monotonic() < deadline:
            self.assertEqual(self.ids(), expected)

    def check_rollout(self, script: str, policy: str, directory: pathlib.Path = REPOSITORY) -> None:
        """The script must replace the pods one at a time, each after the previous one is ready, and keep volumes and Secrets."""
        pods, claims, secret = self.ids(), self.ids("pvc"), self.objects("secrets")["warren"]["data"]
        self.shell(script, directory)
        for pod in sorted(pods, reverse=True):
            self.await_pod(pod, replaces=pods[pod])
            pods[pod] = self.ids()[pod]
            self.assert_pods_stay(pods)
            self.report(pod)
        self.assertEqual(self.objects("statefulsets")["warren"]["spec"]["podManagementPolicy"], policy)
        self.assertEqual((self.ids("pvc"), self.objects("secrets")["warren"]["data"]), (claims, secret))

    def lose_first_machine(self) -> dict[str, str]:
        """Makes the first pod unready, and deletes the second. Returns the pods from before."""
        pods = self.ids()
        self.report("warren-0", is_ready=False)
        self.shell("kubectl delete pod warren-1 --wait=false")
        return pods

    def test_all_pods_are_created_at_once_and_recreated_while_the_first_is_down(self):
        self.shell(f"helm install warren {CHART}")
        self.await_pod("warren-2")
        self.start_pods()
        self.await_pod("warren-1", replaces=self.lose_first_machine()["warren-1"])

    def test_the_chart_of_0_3_0_recreates_no_pod_while_the_first_is_down(self):
        self.shell(f"helm install warren {CHART}", self.earlier)
        self.start_pods()
        pods = self.lose_first_machine()
        del pods["warren-1"]
        self.assert_pods_stay(pods)

    def test_a_rollout_does_not_wait_for_an_earlier_pod_that_is_down(self):
        """This is the reason for the wait in the preStop hook."""
        self.shell(f"helm install warren {CHART}")
        self.start_pods()
        self.report("warren-0", is_ready=False)
        last = self.ids()["warren-2"]
        self.shell("kubectl rollout restart statefulset warren")
        self.await_pod("warren-2", replaces=last)

    def test_external_services_are_accepted(self):
        values = "--values tests/drop_in/chart-values.yaml --set replicas=3,podMonitor.enabled=false"
        self.shell(f"helm install warren {CHART} {values}\nhelm upgrade warren {CHART} {values} --set external.type=NodePort")
        self.await_pod("warren-2")
        service = self.objects("services")["warren-2-external"]["spec"]
        self.assertEqual([port["nodePort"] for port in service["ports"]], [30104, 30105])
        self.assertLessEqual(service["selector"].items(), self.objects("pods")["warren-2"]["metadata"]["labels"].items())

    def test_the_kustomization_is_accepted(self):
        self.shell("kubectl apply --kustomize deploy/kubernetes")
        self.await_pod("warren-2")

    def test_upgrade_and_roll_back_the_chart(self):
        self.shell(f"helm install warren {CHART}", self.earlier)
        self.start_pods()
        steps = upgrade_steps()[0]
        deletion, upgrade = steps.splitlines()
        self.assertIn(FORBIDDEN, self.attempt(upgrade).stderr)
        self.check_rollout(steps, "Parallel")
        self.check_rollout(f"{deletion}\nhelm rollback warren 1", "OrderedReady")

    def test_upgrade_the_manifest(self):
        self.shell("kubectl create secret generic warren --from-literal=user=admin\n"
                   "kubectl apply --filename deploy/kubernetes/warren.yaml", self.earlier)
        self.start_pods()
        steps = upgrade_steps()[1]
        self.assertIn(FORBIDDEN, self.attempt(steps.splitlines()[1]).stderr)
        self.check_rollout(steps, "Parallel")
