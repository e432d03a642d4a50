"""A Kubernetes cluster with real nodes: kubelet, containerd, kube-proxy and flannel, on Tailscale's addresses.

All of Kubernetes' timers have their default values. There is no scheduler, so each pod names its node.
"""

from __future__ import annotations

from typing import Any, Final

from kubernetes.apiserver import ApiServer
from kubernetes.container_root import ContainerRoot
from kubernetes.image import IMAGE, NAME_VARIABLE, SERVE, name_network, write_image
from kubernetes.programs import programs
from vagus_lab.fleet import until
from vagus_lab.harness.hosts import LabHost
from vagus_lab.tailscale.flows import PORT
from vagus_lab.tailscale.small import SmallLab

# A command that prints the Unix time every second. Every pod runs it, to fill its log.
CLOCK: Final = "while sleep 1; do date +%s; done"
_POD_NETWORK: Final = "10.42.0.0/16"
_NAMESPACE: Final = "/api/v1/namespaces/default"
_SOCKET: Final = "/run/containerd/containerd.sock"
# Neither containerd nor the kubelet may lower OOM scores, because a test machine may forbid that even for root.
_CONTAINERD: Final = f"""version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{IMAGE}"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {{ bin_dir = "/usr/lib/cni", conf_dir = "/etc/cni/lab" }}
"""
_KUBELET: Final = {
    "kind": "KubeletConfiguration",
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "containerRuntimeEndpoint": f"unix://{_SOCKET}",
    "protectKernelDefaults": True,
    "oomScoreAdj": 0,
    "failSwapOn": False,
    "localStorageCapacityIsolation": False,
}


class KubeletCluster:
    """Starts the control plane on the VPS. `kubectl` is the administrator's command line."""

    def __init__(self, lab: SmallLab) -> None:
        self.lab = lab
        self.server = ApiServer(lab, lab["vps"])
        login = f"--kubeconfig={self.server.kubeconfig('operator', '/O=system:masters/CN=operator')}"
        self.kubectl = [str(programs() / "kubectl"), login, "--cache-dir=/run/kubectl"]
        controllers = (
            "--controllers=nodelifecycle,endpointslice,serviceaccount,deployment,replicaset,taint-eviction-controller"
        )
        options = [login, controllers, "--leader-elect=false", "--secure-port=0"]
        lab["vps"].spawn([str(programs() / "kube-controller-manager"), *options], name="kube-controller-manager")
        until(lambda: self.server.api(f"{_NAMESPACE}/serviceaccounts")["items"], "the default service account")

    def start_node(self, root: ContainerRoot) -> None:
        host, subnet = root.host, f"10.42.{root.host.number}.0/24"
        self._start_pod_network(root, subnet)
        root.write("/etc/containerd/config.toml", _CONTAINERD)
        containerd = root.spawn("containerd", "containerd")
        until(lambda: "successfully booted" in containerd.log.read_text(), containerd.tail)
        root.run(f"ctr --address {_SOCKET} --namespace k8s.io images import {write_image(root)}")

        self.server.api("/api/v1/nodes", {"metadata": {"name": host.name}, "spec": {"podCIDR": subnet}})
        root.write("/etc/kubelet.json", {**_KUBELET, "authentication": {"x509": {"clientCAFile": str(self.server.ca)}}})
        login = self.server.kubeconfig(host.name, f"/O=system:nodes/CN=system:node:{host.name}")
        options = f"--config=/etc/kubelet.json --kubeconfig={login} --node-ip={host.service}"
        kubelet = root.spawn("kubelet", f"{programs()}/kubelet {options}")
        until(lambda: not kubelet.alive or self.readiness(host).get("status") == "True", kubelet.tail, every_s=1.0)
        assert kubelet.alive, kubelet.tail()
        self.server.start_proxy(host, _POD_NETWORK, "iptables")

    def _start_pod_network(self, root: ContainerRoot, subnet: str) -> None:
        """Start flannel, and configure the bridge plugin as flannel's own CNI plugin would."""
        self.lab.start_flannel(root.host, "vxlan")
        mtu = int(root.run(". /run/flannel/subnet.env; echo $FLANNEL_MTU"))
        ipam = {"type": "host-local", "subnet": subnet, "routes": [{"dst": _POD_NETWORK}]}
        bridge = {"type": "bridge", "isDefaultGateway": True, "hairpinMode": True, "mtu": mtu, "ipam": ipam}
        plugins = [bridge, {"type": "portmap", "capabilities": {"portMappings": True}}]
        root.write("/etc/cni/lab/pods.conflist", {"cniVersion": "1.0.0", "name": "cbr0", "plugins": plugins})

    def readiness(self, host: LabHost) -> dict[str, str]:
        """Return the status of the Node's condition Ready and the time of its last change, or {} if it has none."""
        for condition in self.server.api(f"/api/v1/nodes/{host.name}")["status"].get("conditions", ()):
            if condition["type"] == "Ready":
                return {"status": condition["status"], "since": condition["lastTransitionTime"]}
        return {}

    def run_pod(self, name: str, host: LabHost, *, host_port: int = 0) -> str:
        """Start a pod with an echo server, and return its address once it runs."""
        container = {
            "name": "main",
            "image": IMAGE,
            "imagePullPolicy": "Never",
            "command": ["sh", "-c", f"{CLOCK} & {SERVE}"],
            "env": [{"name": NAME_VARIABLE, "value": name}],
            "ports": [{"containerPort": PORT, "hostPort": host_port}],
        }
        spec = {
            "nodeName": host.name,
            "automountServiceAccountToken": False,
            "dnsPolicy": "Default",
            "containers": [container],
        }
        self.server.api(f"{_NAMESPACE}/pods", {"metadata": {"name": name, "labels": {"app": name}}, "spec": spec})

        def status() -> Any:
            return self.server.api(f"{_NAMESPACE}/pods/{name}")["status"]

        address = until(lambda: status()["phase"] == "Running" and status().get("podIP"), status, every_s=1.0)
        name_network(host, name)
        return str(address)

    def deploy(self, name: str, host: LabHost, command: str = CLOCK) -> None:
        """Create a Deployment of one pod, and a Service for it."""
        labels = {"app": name}
        container = {"name": "main", "image": IMAGE, "imagePullPolicy": "Never", "command": ["sh", "-c", command]}
        pod = {
            "nodeName": host.name,
            "automountServiceAccountToken": False,
            "dnsPolicy": "Default",
            "containers": [container],
        }
        spec = {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}
        self.server.api("/apis/apps/v1/namespaces/default/deployments", {"metadata": {"name": name}, "spec": spec})
        service = {"selector": labels, "ports": [{"port": PORT}]}
        self.server.api(f"{_NAMESPACE}/services", {"metadata": {"name": name}, "spec": service})

    def expose(self, pod: str, nodes: list[LabHost], port: int, policy: str = "Cluster") -> tuple[str, int]:
        """Publish the pod on `port` of the nodes, as k3s' ServiceLB does. Return its cluster IP and its NodePort."""
        name, ports = f"port-{port}", [{"port": port, "targetPort": PORT}]
        spec = {"type": "LoadBalancer", "selector": {"app": pod}, "ports": ports, "externalTrafficPolicy": policy}
        created = self.server.api(f"{_NAMESPACE}/services", {"metadata": {"name": name}, "spec": spec})["spec"]
        status = {"loadBalancer": {"ingress": [{"ip": node.service} for node in nodes]}}
        self.server.api(f"{_NAMESPACE}/services/{name}/status", {"status": status}, method="PATCH")
        rule = f"default/{name} loadbalancer IP"
        until(lambda: all(rule in node.run(["iptables-save", "-t", "nat"]).stdout for node in nodes), rule)
        return created["clusterIP"], created["ports"][0]["nodePort"]
