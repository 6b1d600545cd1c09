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
RELEASE_0_5_0 = "43ae9caf"
TIMEOUT = 180
CHART = "deploy/helm/warren --set image.repository=warren"
UPGRADES = "operations/upgrades.md"
FORBIDDEN = "Forbidden: updates to statefulset spec for fields other than"


def manual_steps(heading: str, page: str = "getting-started/install.md") -> list[str]:
    """The blocks of commands between a heading of the manual and the next one."""
    section = (REPOSITORY / "docs" / page).read_text().split(f"# {heading}\n")[1].split("\n##")[0]
    return re.findall(r"```sh\n(.*?)```", section, re.DOTALL)


class ControlPlane(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.directory = pathlib.Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.release_0_3_0 = cls.extract(RELEASE_0_3_0)
        cls.release_0_5_0 = cls.extract(RELEASE_0_5_0)
        token = secrets.token_hex()
        # Nothing of the user's own Kubernetes or proxy settings may apply.
        cls.environment = {"PATH": os.environ["PATH"], "HOME": str(cls.directory), "KUBECONFIG": str(cls.directory / "kubeconfig")}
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
                  "--controllers statefulset,garbagecollector,serviceaccount,pvc-protection")

    @classmethod
    def extract(cls, revision: str) -> pathlib.Path:
        directory = cls.directory / revision
        directory.mkdir()
        subprocess.run(f"git archive {revision} deploy | tar --extract --directory {directory}", shell=True, cwd=REPOSITORY, check=True)
        return directory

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

    def start_pods(self, replicas: int = 3) -> None:
        for pod in (f"warren-{ordinal}" for ordinal in range(replicas)):
            self.await_pod(pod)
            self.report(pod)

    def assert_pods_stay(self, expected: dict[str, str]) -> None:
        """The controller reacts within milliseconds, but reports no decision to do nothing."""
        deadline = time.monotonic() + 2
        while time.monotonic() < deadline:
            self.assertEqual(self.ids(), expected)

    def check_rollout(self, script: str, policy: str, directory: pathlib.Path = REPOSITORY) -> None:
        """The script must replace the pods one at a time, each after the previous one is ready, and keep volumes and Secrets."""
        pods = self.ids()
        claims = self.ids("pvc")
        secret = self.objects("secrets")["warren"]["data"]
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
        self.shell(f"helm install warren {CHART}", self.release_0_3_0)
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

    def test_external_services_and_the_service_account_are_accepted(self):
        values = "--values tests/drop_in/chart-values.yaml --set replicas=3,podMonitor.enabled=false"
        self.shell("kubectl create serviceaccount broker")
        self.shell(f"helm install warren {CHART} {values}\nhelm upgrade warren {CHART} {values} --set external.type=NodePort")
        self.await_pod("warren-2")
        self.assertEqual(self.objects("pods")["warren-2"]["spec"]["serviceAccountName"], "broker")
        service = self.objects("services")["warren-2-external"]["spec"]
        self.assertEqual([port["nodePort"] for port in service["ports"]], [30104, 30105])
        self.assertLessEqual(service["selector"].items(), self.objects("pods")["warren-2"]["metadata"]["labels"].items())

    def test_the_kustomization_is_accepted(self):
        self.shell("kubectl apply --kustomize deploy/kubernetes")
        self.await_pod("warren-2")

    def test_upgrade_and_roll_back_the_chart(self):
        self.shell(f"helm install warren {CHART}", self.release_0_3_0)
        self.start_pods()
        steps = manual_steps("From a release before 0.4.0", UPGRADES)[0]
        deletion, upgrade = steps.splitlines()
        self.assertIn(FORBIDDEN, self.attempt(upgrade).stderr)
        self.check_rollout(steps, "Parallel")
        self.check_rollout(f"{deletion}\nhelm rollback warren 1", "OrderedReady")

    def test_upgrade_the_manifest(self):
        self.shell("kubectl create secret generic warren --from-literal=user=admin\n"
                   "kubectl apply --filename deploy/kubernetes/warren.yaml", self.release_0_3_0)
        self.start_pods()
        steps = manual_steps("From a release before 0.4.0", UPGRADES)[1]
        self.assertIn(FORBIDDEN, self.attempt(steps.splitlines()[1]).stderr)
        self.check_rollout(steps, "Parallel")

    def test_upgrade_the_chart_of_0_5_0_and_roll_back(self):
        self.shell(f"helm install warren {CHART} --set config=good", self.release_0_5_0)
        self.start_pods()
        self.check_rollout(manual_steps("Upgrade on Kubernetes", UPGRADES)[0], "Parallel")
        self.assertEqual(self.config_of("warren-0"), "good")
        self.shell("kubectl delete configmap warren")
        self.check_rollout("helm rollback warren 1", "Parallel")
        self.assertEqual(self.config_of("warren-0"), "good")

    def test_upgrade_the_manifest_of_0_5_0(self):
        apply = "kubectl apply --filename deploy/kubernetes/warren.yaml"
        self.shell(f"kubectl create secret generic warren --from-literal=user=admin\n{apply}", self.release_0_5_0)
        self.start_pods()
        self.check_rollout(apply, "Parallel")

    def config_of(self, pod: str) -> str:
        """The warren.toml that a pod would read if it started now."""
        [volume] = [it for it in self.objects("pods")[pod]["spec"]["volumes"] if it["name"] == "config"]
        files = {}
        for source in volume.get("projected", {}).get("sources", [volume]):
            files |= self.objects("configmaps")[source["configMap"]["name"]]["data"]
        return files["warren.toml"]

    def check_bad_config(self, installed_from: pathlib.Path) -> None:
        self.shell(f"helm install warren {CHART} --set config=good", installed_from)
        self.start_pods()
        for config in ("bad", "worse"):
            last = self.ids()["warren-2"]
            self.shell(f"helm upgrade warren {CHART} --set config={config}")
            self.await_pod("warren-2", replaces=last)
            self.assertEqual([self.config_of(f"warren-{ordinal}") for ordinal in range(3)], ["good", "good", config])
        pods = self.ids()
        self.shell("helm rollback warren 1")
        self.await_pod("warren-2", replaces=pods["warren-2"])
        self.assertEqual([self.config_of(pod) for pod in pods], ["good"] * 3)

    def test_a_bad_config_reaches_only_the_replaced_pod(self):
        self.check_bad_config(REPOSITORY)

    def test_a_bad_config_does_not_reach_the_pods_of_0_5_0(self):
        self.check_bad_config(self.release_0_5_0)

    def test_scaling_restarts_no_pod_and_stops_no_member(self):
        self.shell(f"helm install warren {CHART}")
        self.start_pods()
        pods = self.ids()
        scale_up, removal = manual_steps("Scale")
        _decommission, scale_down = removal.split("\n", 1)
        self.shell(scale_up)
        self.start_pods(5)
        self.assertIn("run `warren node decommission warren-3 warren-4` first", self.attempt(scale_down).stderr)
        for decommissioned in ("warren-3", "warren-4"):
            self.report(decommissioned, is_ready=False)
        self.shell(scale_down)
        eventually("three pods remain", lambda: len(self.ids()) == 3, TIMEOUT)
        self.assert_pods_stay(pods)
        self.assertEqual(len(self.ids("pvc")), 3)

    def test_helm_takes_replicas_over_from_kubectl(self):
        self.shell(f"helm install warren {CHART}\nkubectl scale statefulset warren --replicas 4")
        self.start_pods(4)
        self.assertIn("would stop members", self.attempt(f"helm upgrade warren {CHART} --force-conflicts").stderr)
        self.assertIn("conflict", self.attempt(manual_steps("Scale")[0]).stderr)
        self.shell(manual_steps("Resolve a conflict with kubectl")[0])
        self.shell(f"helm upgrade warren {CHART} --set replicas=6")
        self.await_pod("warren-5")

    def test_correct_a_first_installation(self):
        self.shell(f"helm install warren {CHART} --set image.tag=wrong")
        self.await_pod("warren-2")
        pods = self.ids()
        self.shell(f"helm upgrade warren {CHART} --set image.tag=right")
        self.await_pod("warren-2", replaces=pods["warren-2"])
        self.shell(manual_steps("Correct a first installation")[0])

        def images() -> list[str]:
            return [pod["spec"]["containers"][0]["image"] for pod in self.objects("pods").values()]

        eventually("all pods are corrected", lambda: images() == ["warren:right"] * 3, TIMEOUT)

    def test_the_notes_warn_of_backups_that_reject_clients(self):
        self.assertIn("WARNING", self.shell(f"helm install warren {CHART} --set-file policy=deploy/primary-backup.toml"))
        self.assertNotIn("WARNING", self.shell(manual_steps("Use primary-backup")[0]))
