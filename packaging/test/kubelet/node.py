"""A Kubernetes cluster of one node, in the namespaces that scripts/kubelet-test.sh has made.

The control plane, containerd and the kubelet are the real programs. This process is the DNS server and provides the volumes. There is no
proxy, so the name of a Service resolves to its ready pods, and that of a headless one to all.
"""

import json
import os
import resource
import socket
import ssl
import struct
import subprocess
import threading
import time
import urllib.request
from pathlib import Path

WORK = Path.home()
ADDRESS = "10.77.0.1"
TIMEOUT_SECS = 400
# The current objects, by namespace and name.
pods, claims = {}, {}


def run(*words, text=None, check=True):
    done = subprocess.run([str(word) for word in words], input=text, text=True, capture_output=True)
    assert done.returncode == 0 or not check, f"{words}: {done.stdout}{done.stderr}"
    return done.stdout


def until(what, find):
    end, error = time.monotonic() + TIMEOUT_SECS, None
    while time.monotonic() < end:
        try:
            if found := find():
                return found
        except (OSError, LookupError) as failure:
            error = failure
        time.sleep(0.3)
    raise AssertionError(f"after {TIMEOUT_SECS} s still not: {what} ({error})")


def api(path, body=None):
    headers = {"Authorization": "Bearer admin", "Content-Type": "application/json"}
    request = urllib.request.Request(f"https://127.0.0.1:6443{path}", body and json.dumps(body).encode(), headers)
    context = ssl.create_default_context(cafile=WORK / "api/apiserver.crt")
    return urllib.request.urlopen(request, context=context)


def follow(kind, objects, on_added):
    for line in api(f"/api/v1/{kind}?watch=1&timeoutSeconds=86400"):
        event = json.loads(line)
        key = event["object"]["metadata"]["namespace"], event["object"]["metadata"]["name"]
        objects[key] = event["object"]
        if event["type"] == "ADDED":
            on_added(objects[key])
        elif event["type"] == "DELETED":
            del objects[key]


def volume_of(claim):
    return WORK / "volumes" / claim["metadata"]["uid"]


def provide(claim):
    volume_of(claim).mkdir(parents=True)
    api("/api/v1/persistentvolumes", {"metadata": {"name": claim["metadata"]["uid"]}, "spec": {
        "local": {"path": str(volume_of(claim))},
        "capacity": claim["spec"]["resources"]["requests"],
        "accessModes": claim["spec"]["accessModes"],
        "storageClassName": claim["spec"].get("storageClassName"),
        "claimRef": {field: claim["metadata"][field] for field in ("namespace", "name", "uid")},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [{"key": "kubernetes.io/os", "operator": "Exists"}]}]}},
    }})


def is_ready(pod):
    conditions = {each["type"]: each["status"] for each in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


def addresses_of(name):
    for (namespace, pod_name), pod in list(pods.items()):
        domain = f"{namespace}.svc.cluster.local"
        is_behind = is_ready(pod) and name == f"{pod_name.rpartition('-')[0]}.{domain}"
        headless = f"{pod['spec'].get('subdomain')}.{domain}"
        if "podIP" in pod["status"] and (is_behind or name in (headless, f"{pod_name}.{headless}")):
            yield pod["status"]["podIP"]


def serve_dns():
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind((ADDRESS, 53))
        while True:
            packet, sender = server.recvfrom(1500)
            question = rest = packet[12:packet.index(0, 12) + 5]
            labels = []
            while length := rest[0]:
                labels.append(rest[1:length + 1])
                rest = rest[length + 1:]
            found = list(addresses_of(b".".join(labels).decode().lower()))
            answers = [question + struct.pack("!IH", 1, 4) + socket.inet_aton(each) for each in found if rest[1:3] == b"\0\1"]
            header = packet[:2] + struct.pack("!BBHHI", 0x85, 0x80 if found else 0x83, 1, len(answers), 0)
            server.sendto(header + question + b"".join(answers), sender)


def write(name, content):
    path = WORK / name
    path.parent.mkdir(exist_ok=True)
    path.write_text(content if isinstance(content, str) else json.dumps(content))
    return path


def spawn(program, *arguments):
    with open(WORK / f"{Path(program).name}.log", "w") as log:
        subprocess.Popen([program, *arguments], stdout=log, stderr=log)


def isolate():
    """Hides the host's directories and settings that the kubelet and containerd would change."""
    assert os.getppid() == 1 and not run("ip", "route"), "run scripts/kubelet-test.sh instead"
    socket.sethostname("node")
    run("mount", "--bind", write("resolv.conf", f"nameserver {ADDRESS}\n"), "/etc/resolv.conf")
    for path in ("/run", "/var/lib", "/var/log", "/sys/fs/cgroup"):
        run("mount", "-t", "tmpfs", "tmpfs", path)
    controllers = [name for line in Path("/proc/self/cgroup").read_text().splitlines() if (name := line.split(":")[1])]
    for name in controllers:
        options = f"none,{name}" if "=" in name else name
        run("mount", "--mkdir", "-t", "cgroup", "-o", options, "cgroup", f"/sys/fs/cgroup/{name.removeprefix('name=')}")
    if not controllers:
        # With cgroup v2, a group that has children cannot have processes.
        run("mount", "-t", "cgroup2", "cgroup2", "/sys/fs/cgroup")
        os.mkdir("/sys/fs/cgroup/node")
        for process in (1, os.getpid()):
            Path("/sys/fs/cgroup/node/cgroup.procs").write_text(str(process))
    for path in Path("/proc/sys").iterdir():
        if path.name != "net":
            run("mount", "-o", "bind,ro", path, path)
    # The kubelet would set these if it read other values.
    for name, value in {"kernel/panic": "10", "kernel/panic_on_oops": "1", "vm/overcommit_memory": "1"}.items():
        run("mount", "-o", "bind,ro", write(name, value), f"/proc/sys/{name}")
    run("mount", "--make-rshared", "/")
    run("ip", "-batch", "-", text=f"link set lo up\nlink add pods address 02:00:00:00:00:01 type bridge\naddr add {ADDRESS}/16 dev pods\nlink set pods up\n")


def start():
    isolate()
    config = "--kubeconfig=" + str(write(".kube/config", {
        "apiVersion": "v1", "kind": "Config", "current-context": "node",
        "clusters": [{"name": "node", "cluster": {"server": "https://127.0.0.1:6443", "certificate-authority": f"{WORK}/api/apiserver.crt"}}],
        "users": [{"name": "admin", "user": {"token": "admin"}}],
        "contexts": [{"name": "node", "context": {"cluster": "node", "user": "admin"}}],
    }))
    key = write("accounts.key", run("openssl", "genrsa", "2048"))
    spawn("tools/bin/etcd", f"--data-dir={WORK}/etcd", "--unsafe-no-fsync")
    spawn("kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", "--bind-address=127.0.0.1", f"--advertise-address={ADDRESS}",
          f"--cert-dir={WORK}/api", f"--token-auth-file={write('tokens', 'admin,admin,1,system:masters')}", "--service-account-issuer=node",
          f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}", "--service-cluster-ip-range=10.78.0.0/24",
          "--kubelet-preferred-address-types=InternalIP")
    write("cni/pods.conf", {"cniVersion": "0.4.0", "name": "pods", "type": "bridge", "bridge": "pods",
                            "ipam": {"type": "host-local", "subnet": "10.77.0.0/16"}})
    spawn("containerd", "--root", WORK / "containerd", "--config", write("containerd.toml", f"""
        version = 2
        disabled_plugins = ["io.containerd.snapshotter.v1.aufs", "io.containerd.internal.v1.opt"]
        [plugins."io.containerd.grpc.v1.cri"]
        sandbox_image = "localhost/etcd:{os.environ['TAG']}"
        disable_apparmor = true
        restrict_oom_score_adj = true
        cni = {{ bin_dir = "{os.environ['CNI']}", conf_dir = "{WORK}/cni" }}
    """))
    until("containerd listens", Path("/run/containerd/containerd.sock").exists)
    for image in (WORK / "images").iterdir():
        run("sh", "-c", 'tar -cC "$0" . | ctr -n k8s.io images import -', image)
    until("the apiserver is ready", lambda: api("/readyz"))
    spawn("kube-scheduler", config, "--leader-elect=false", "--secure-port=0")
    spawn("kube-controller-manager", config, "--leader-elect=false", "--secure-port=0", "--pvclaimbinder-sync-period=1s",
          f"--flex-volume-plugin-dir={WORK}/plugins")
    spawn("kubelet", config, f"--node-ip={ADDRESS}", "--config", write("kubelet.json", {
        "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
        "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}}, "authorization": {"mode": "AlwaysAllow"},
        "clusterDNS": [ADDRESS], "clusterDomain": "cluster.local", "makeIPTablesUtilChains": False, "volumePluginDir": f"{WORK}/plugins",
        "failSwapOn": False, "failCgroupV1": False, "oomScoreAdj": 0, "maxOpenFiles": resource.getrlimit(resource.RLIMIT_NOFILE)[1],
        "imageGCHighThresholdPercent": 100, "evictionHard": {"imagefs.available": "0%", "nodefs.available": "0%"},
    }))
    for work in (serve_dns, lambda: follow("pods", pods, id), lambda: follow("persistentvolumeclaims", claims, provide)):
        threading.Thread(target=work, daemon=True).start()
    until("the node is ready", lambda: not json.load(api("/api/v1/nodes/node"))["spec"].get("taints"))
