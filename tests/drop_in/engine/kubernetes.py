"""Runs the StatefulSet of a Kubernetes manifest, with its ConfigMaps, Secrets and headless Service."""

import base64
import http.client
import os
import re
import shutil

import yaml

from .containers import DOCKER_CAPABILITIES, Container, Host, Mount, Network, Spec, eventually
from .filesystem import Path
from .images import Image
from .outside import Outside

SUPPORTED = {"name", "image", "command", "args", "env", "ports", "volumeMounts", "securityContext", "lifecycle",
             "startupProbe", "livenessProbe", "readinessProbe"}
IGNORED = {"imagePullPolicy", "resources"}
KINDS = {"secret": "Secret", "configMap": "ConfigMap"}
# Long, so that a node's name exceeds the limit for the path of a Unix socket.
NAMESPACE = "order-processing-integration-environment"


def sub_path(volume: Path, name: str) -> Path:
    """A path in a volume. The kubelet creates a missing one as a directory with the volume's mode."""
    if not (path := volume / name).exists():
        path.mkdir()
        path.chmod(volume.stat().st_mode)
    return path.resolve()


class StatefulSet:
    """`self.pods` has the main container of each pod."""

    def __init__(self, manifest: str, images: dict[str, Image], network: Network):
        self.objects = {(item["kind"], item["metadata"]["name"]): item for item in yaml.safe_load_all(manifest) if item}
        [(self.name, self.spec)] = [(name, item["spec"]) for (kind, name), item in self.objects.items() if kind == "StatefulSet"]
        self.pod = self.spec["template"]["spec"]
        self.images = images
        self.network = network
        [self.container] = self.pod["containers"]
        self.pods: dict[int, Container] = {}

    def up(self) -> "StatefulSet":
        """Creates the missing pods. Unless the policy is Parallel, each must be ready before the next one is created."""
        for ordinal in range(self.spec["replicas"]):
            if ordinal not in self.pods:
                self.create(ordinal)
            if self.spec.get("podManagementPolicy") != "Parallel":
                self.wait_until_ready(self.pods[ordinal], blocks_others=True)
        for pod in self.pods.values():
            self.wait_until_ready(pod)
        return self

    def delete(self, ordinal: int) -> None:
        """Deletes a pod, and keeps its claims."""
        pod = self.pods[ordinal]
        if hook := self.container.get("lifecycle", {}).get("preStop"):
            pod.exec(*hook["exec"]["command"])
        pod.stop()
        self.kill(ordinal)

    def kill(self, ordinal: int) -> None:
        """Kills a pod, and keeps its claims."""
        pod = self.pods.pop(ordinal)
        pod.kill()
        self.network.remove_host(pod.host)

    def delete_claims(self, ordinal: int) -> None:
        """Deletes the volumes of a pod that does not exist."""
        for claim in self.spec["volumeClaimTemplates"]:
            shutil.rmtree(self.network.directory / f"{claim['metadata']['name']}-{self.name}-{ordinal}")

    def expose(self, outside: Outside) -> None:
        """Publishes the Services that select one pod: a load balancer under its DNS name, or node ports on localhost."""
        for (kind, _), item in self.objects.items():
            if kind == "Service" and (name := item["spec"]["selector"].get("statefulset.kubernetes.io/pod-name")):
                pod = self.pods[int(name.rpartition("-")[2])]
                address = outside.add_name(f"{name}.example.com") if item["spec"]["type"] == "LoadBalancer" else "127.0.0.1"
                for port in item["spec"]["ports"]:
                    outside.publish((address, port.get("nodePort", port["port"])), (pod.address, port["port"]))

    def lose_power(self) -> None:
        """Kills all pods, and keeps their claims."""
        for ordinal in list(self.pods):
            self.kill(ordinal)

    def create(self, ordinal: int) -> None:
        name = f"{self.name}-{ordinal}"
        service = self.spec["serviceName"]
        assert self.objects["Service", service]["spec"]["clusterIP"] == "None"
        domain = f"{service}.{NAMESPACE}.svc.cluster.local"
        host = self.network.add_host(name, [f"{name}.{domain}", f"{name}.{service}.{NAMESPACE}.svc", service, domain])
        claims = [claim["metadata"]["name"] for claim in self.spec.get("volumeClaimTemplates", [])]
        volumes = {claim: self.volume(f"{claim}-{name}", {}) for claim in claims}
        volumes |= {volume["name"]: self.volume(f"{volume['name']}-{host.address}", volume) for volume in self.pod.get("volumes", [])}
        for container in self.pod.get("initContainers", []):
            assert self.start(container, host, volumes).wait() == 0, f"{container['name']} failed"
        self.pods[ordinal] = self.start(self.container, host, volumes)

    def data(self, kind: str, name: str) -> dict[str, str]:
        item = self.objects[kind, name]
        decode = (lambda text: base64.b64decode(text).decode()) if kind == "Secret" else str
        return {key: decode(value) for key, value in item.get("data", {}).items()} | item.get("stringData", {})

    def volume(self, name: str, volume: dict) -> Path:
        """A directory that belongs to root and to the pod's `fsGroup`."""
        directory = self.network.directory / name
        group = self.pod.get("securityContext", {}).get("fsGroup", 0)
        directory.mkdir(exist_ok=True)
        os.chown(directory, 0, group)
        directory.chmod(0o2777 if "emptyDir" in volume else 0o2775)
        sources = volume.get("projected", {}).get("sources", [volume])
        for source, kind in ((it[key], kind) for it in sources for key, kind in KINDS.items() if key in it):
            data = self.data(kind, source.get("secretName") or source["name"])
            paths = {item["key"]: item["path"] for item in source.get("items", [])} or {key: key for key in data}
            # The kubelet links each file through `..data`, so that it can replace all of them atomically.
            (directory / "..data").mkdir(exist_ok=True)
            for key, path in paths.items():
                (directory / "..data" / path).write_text(data[key])
                (directory / "..data" / path).chmod(source.get("defaultMode", 0o644))
                (directory / path).unlink(missing_ok=True)
                (directory / path).symlink_to(f"..data/{path}")
        return directory

    def environment(self, container: dict, host: Host) -> dict[str, str]:
        fields = {"metadata.name": host.hostname, "metadata.namespace": NAMESPACE, "status.podIP": host.address,
                  "status.hostIP": "127.0.0.1"}
        # A node detects Kubernetes by this variable. There is no API server here.
        environment = {"KUBERNETES_SERVICE_HOST": "127.0.0.1"}
        for variable in container.get("env", []):
            match variable:
                case {"value": text}:
                    value = re.sub(r"\$\((\w+)\)", lambda name: environment[name[1]], text)
                case {"valueFrom": {"secretKeyRef": {"name": name, "key": key}}}:
                    value = self.data("Secret", name)[key]
                case {"valueFrom": {"configMapKeyRef": {"name": name, "key": key}}}:
                    value = self.data("ConfigMap", name)[key]
                case {"valueFrom": {"fieldRef": {"fieldPath": path}}}:
                    value = "" if path.startswith("metadata.labels[") else fields[path]
                case _:
                    raise NotImplementedError(variable)
            environment[variable["name"]] = value
        return environment

    def start(self, container: dict, host: Host, volumes: dict[str, Path]) -> Container:
        assert not (unknown := container.keys() - SUPPORTED - IGNORED), f"unsupported keys {unknown}"
        security = self.pod.get("securityContext", {}) | container.get("securityContext", {})
        projected = {volume["name"] for volume in self.pod.get("volumes", []) if "emptyDir" not in volume}
        return Container(host, Spec(
            self.images.get(container["image"]) or self.images[container["image"].split(":")[0]],
            environment=self.environment(container, host),
            mounts=[Mount(sub_path(volumes[mount["name"]], mount.get("subPath", "")), mount["mountPath"],
                          mount.get("readOnly", False) or mount["name"] in projected) for mount in container.get("volumeMounts", [])],
            entrypoint=container.get("command"),
            command=container.get("args"),
            user=f"{security['runAsUser']}:{security.get('runAsGroup', 0)}" if "runAsUser" in security else None,
            groups=[security["fsGroup"]] if "fsGroup" in security else [],
            read_only=security.get("readOnlyRootFilesystem", False),
            capabilities=() if security.get("capabilities") == {"drop": ["ALL"]} else DOCKER_CAPABILITIES,
            no_new_privileges=security.get("allowPrivilegeEscalation") is False,
        ))

    def wait_until_ready(self, pod: Container, blocks_others: bool = False) -> None:
        """While the next pods wait for this one, a delayed liveness probe has not begun."""
        for kind in ("startupProbe", "livenessProbe", "readinessProbe"):
            probe = self.container.get(kind)
            if probe and not (blocks_others and kind == "livenessProbe" and probe.get("initialDelaySeconds")):
                eventually(f"{pod.host.hostname} passes its {kind}", lambda: self.passes(pod, probe))

    def passes(self, pod: Container, probe: dict) -> bool:
        pod.check_running()
        if "exec" in probe:
            return pod.try_exec(*probe["exec"]["command"]).returncode == 0
        ports = {port["name"]: port["containerPort"] for port in self.container["ports"]}
        connection = http.client.HTTPConnection(pod.address, ports[probe["httpGet"]["port"]], timeout=10)
        try:
            connection.request("GET", probe["httpGet"]["path"])
            return 200 <= connection.getresponse().status < 400
        except OSError:
            return False
        finally:
            connection.close()
