"""Runs the pods of the chart as processes, with the commands, variables, volumes and probes that helm renders, and does to them what happens
to pods: a volume is lost, members are added and taken away, a new version comes. With MINIO=PATH, a new cluster then starts from a continuous
backup. Two more releases are the sites of one cluster.

usage: unshare -nm python3 pods.py HELM CHART ROOT [ROOT_OF_NEWER]     a ROOT is an unpacked image

Each pod has an address of its own, its own files and the user that the chart wants. The part of Kubernetes is played here: names and
addresses, restarts of what ended, probes, the order of an upgrade, and the job that runs before it.
"""

import base64
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request

import yaml

HELM, CHART, *ROOTS = sys.argv[1:]
NAMESPACE, RELEASE = "prod", "rusd"
TIMEOUT_SECS = 240
releases = []
work = tempfile.mkdtemp(prefix="rusd-pods-")


def run(*words, **more):
    return subprocess.run(words, check=True, **more)


def say(text):
    print(f"{time.monotonic() - begin:6.1f} s  {text}", flush=True)


def all_pods():
    return [pod for release in releases for pod in release.pods.values()]


def until(what, is_done):
    end = time.monotonic() + TIMEOUT_SECS
    while not is_done():
        for release in releases:
            release.tend()
        if time.monotonic() > end:
            for pod in all_pods():
                print(f"--- {pod.name}\n" + "".join(open(pod.log).readlines()[-15:]))
            sys.exit(f"after {TIMEOUT_SECS} s still not: {what}")
        time.sleep(0.2)
    say(what)


class Pod:
    """A place where containers run: an address, files, and volumes that outlive them."""

    def __init__(self, cluster, name, number):
        self.cluster = cluster
        self.name, self.address = name, f"10.77.0.{10 + number}"
        self.process, self.root, self.log = None, f"{work}/{name}/root", f"{work}/{name}.log"
        self.volume = f"{work}/{name}/volume"
        self.restarts = -1
        link = f"p{number}"
        run("ip", "netns", "add", name)
        run("ip", "link", "add", link, "type", "veth", "peer", "name", "eth0", "netns", name)
        run("ip", "link", "set", link, "master", "pods", "up")
        for words in (["addr", "add", f"{self.address}/24", "dev", "eth0"], ["link", "set", "eth0", "up"], ["link", "set", "lo", "up"]):
            run("ip", "-n", name, *words)

    def prepare(self, image, spec):
        """Puts image and volumes together, as they are when a container starts."""
        if os.path.ismount(self.root):
            run("umount", "-R", self.root)
        for part in ("root", "upper", "work"):
            shutil.rmtree(f"{work}/{self.name}/{part}", ignore_errors=True)
            os.makedirs(f"{work}/{self.name}/{part}")
        os.makedirs(self.volume, exist_ok=True)
        user, group = spec["securityContext"]["runAsUser"], spec["securityContext"]["fsGroup"]
        os.chown(self.volume, 0, group)
        os.chmod(self.volume, 0o2775)
        layers = f"lowerdir={image},upperdir={work}/{self.name}/upper,workdir={work}/{self.name}/work"
        run("mount", "-t", "overlay", "overlay", "-o", layers, self.root)
        for name in ("proc", "dev"):
            os.makedirs(f"{self.root}/{name}", exist_ok=True)
            run("mount", "--rbind", f"/{name}", f"{self.root}/{name}")
        shutil.copy(f"{work}/hosts", f"{self.root}/etc/hosts")
        secrets = {volume["name"]: volume["secret"] for volume in spec.get("volumes", []) if "secret" in volume}
        for mount in spec["containers"][0]["volumeMounts"]:
            inside = self.root + mount["mountPath"]
            os.makedirs(inside, exist_ok=True)
            if mount["name"] in secrets:
                for name, text in self.cluster.objects["Secret", secrets[mount["name"]]["secretName"]]["data"].items():
                    with open(f"{inside}/{name}", "wb") as file:
                        file.write(base64.b64decode(text))
                    os.chmod(f"{inside}/{name}", secrets[mount["name"]]["defaultMode"])
                    os.chown(f"{inside}/{name}", 0, group)
            elif mount["name"] == "tmp":
                run("mount", "-t", "tmpfs", "tmpfs", inside)
            else:
                run("mount", "--bind", self.volume, inside)
        self.user = f"{user}:{group}"

    def variables(self, container):
        found = dict(self.cluster.objects["ConfigMap", container["envFrom"][0]["configMapRef"]["name"]]["data"])
        for each in container["env"]:
            found[each["name"]] = each.get("value", self.name).replace("$(POD_NAME)", self.name)
        return found

    def command(self, container, words=None):
        variables = self.variables(container)
        words = words or container["command"] + container.get("args", [])
        for name, value in variables.items():
            words = [word.replace(f"$({name})", value) for word in words]
        # Inside of the root the first word is looked for in the same directories.
        variables["PATH"] = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
        return ["ip", "netns", "exec", self.name, "chroot", f"--userspec={self.user}", self.root, *words], variables

    def start(self):
        spec = self.cluster.template["spec"]
        self.prepare(self.cluster.image, spec)
        self.resume()

    def resume(self):
        command, variables = self.command(self.cluster.template["spec"]["containers"][0])
        with open(self.log, "a") as log:
            self.process = subprocess.Popen(command, env=variables, stdout=log, stderr=log)
        self.restarts += 1

    def stop(self, how=signal.SIGTERM):
        process, self.process = self.process, None
        process.send_signal(how)
        process.wait(self.cluster.template["spec"]["terminationGracePeriodSeconds"])

    def probe(self, which):
        probe = self.cluster.template["spec"]["containers"][0][which]["httpGet"]
        ports = {port["name"]: port["containerPort"] for port in self.cluster.template["spec"]["containers"][0]["ports"]}
        try:
            with urllib.request.urlopen(f"http://{self.address}:{ports[probe['port']]}{probe['path']}", timeout=5) as answer:
                return answer.status == 200
        except (urllib.error.URLError, OSError):
            return False

    def execute(self, *words, **streams):
        """kubectl exec"""
        command, variables = self.command(self.cluster.template["spec"]["containers"][0], list(words))
        return subprocess.run(command, env=variables, text=True, **{"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, **streams})

    def lose_volume(self):
        shutil.rmtree(self.volume)


class Cluster:
    """What Kubernetes knows, and does by itself."""

    def __init__(self, release=RELEASE, first_address=0):
        self.release, self.first_address = release, first_address
        self.pods, self.objects, self.gone, self.image = {}, {}, {}, ROOTS[0]
        self.runner = Pod(self, f"{release}-runner", 90 + first_address)
        releases.append(self)

    def render(self, members, *more):
        text = run(HELM, "template", self.release, CHART, "-n", NAMESPACE, f"--set=members={members}", *more, stdout=subprocess.PIPE, text=True,
                   stderr=subprocess.DEVNULL).stdout
        return {(each["kind"], each["metadata"]["name"]): each for each in yaml.safe_load_all(text) if each}

    def apply(self, objects):
        self.objects.update(objects)
        stateful = self.objects["StatefulSet", self.release]["spec"]
        self.template, wanted = stateful["template"], stateful["replicas"]
        for number in reversed(range(wanted, len(self.pods))):
            pod = self.pods.pop(f"{self.release}-{number}")
            if pod.process.poll() is None:
                pod.stop()
            assert stateful["persistentVolumeClaimRetentionPolicy"]["whenScaled"] == "Retain"
            pod.process = None
            self.gone[pod.name] = pod
            run("umount", "-R", pod.root)
        for number in range(len(self.pods), wanted):
            name = f"{self.release}-{number}"
            self.pods[name] = self.gone.get(name) or Pod(self, name, self.first_address + number)
            self.pods[name].start()

    def scale(self, replicas):
        """kubectl scale: no job runs, and the settings stay."""
        self.objects["StatefulSet", self.release]["spec"]["replicas"] = replicas
        self.apply({})

    def upgrade(self, members, *more):
        """helm upgrade: first the job, which still reads the former settings, then everything else."""
        objects = self.render(members, "--set=tls.secret=rusd-tls", *more)
        job = objects.pop(("Job", f"{self.release}-keep"))
        spec = job["spec"]["template"]["spec"]
        self.runner.prepare(self.image, spec)
        command, variables = self.runner.command(spec["containers"][0])
        done = subprocess.run(command, env=variables, capture_output=True, text=True)
        say(f"the job before the upgrade ended with {done.returncode}: {(done.stdout + done.stderr).strip()!r}")
        assert done.returncode == 0
        self.apply(objects)

    def tend(self):
        for pod in self.pods.values():
            if pod.process and pod.process.poll() is not None:
                time.sleep(0.5)
                pod.resume()

    def is_ready(self):
        return all(pod.probe("startupProbe") and pod.probe("readinessProbe") and pod.probe("livenessProbe") for pod in self.pods.values())

    def members(self):
        listed = next(iter(self.pods.values())).execute("etcdctl", "member", "list").stdout.splitlines()
        return sorted(line.split(", ")[2] for line in listed if ", started," in line)


def peer_port_accepts(secret: str) -> bool:
    """Whether the first pod answers a peer request with this secret's certificate, sent from the second pod."""
    with open(f"{work}/pair.pem", "wb") as file:
        file.writelines(base64.b64decode(cluster.objects["Secret", secret]["data"][name]) for name in ("tls.crt", "tls.key"))
    curl = ["curl", "--noproxy", "*", "-fsk", "--cert", f"{work}/pair.pem", f"https://{cluster.pods['rusd-0'].address}:2380/members"]
    return subprocess.run(["ip", "netns", "exec", "rusd-1", *curl], capture_output=True).returncode == 0


def greeting_is_there():
    return all(pod.execute("etcdctl", "get", "greeting", "--print-value-only").stdout == "hello\n" for pod in cluster.pods.values())


def start_minio():
    """Returns the URL of an empty bucket, and adds the secret rusd-backup for it."""
    global minio
    os.makedirs(f"{work}/minio/backups")
    variables = {"HOME": work, "MINIO_ROOT_USER": "testkey", "MINIO_ROOT_PASSWORD": "testsecret123"}
    variables.update({name: "off" for name in ("MINIO_UPDATE", "MINIO_CALLHOME_ENABLE", "MINIO_BROWSER")})
    minio = subprocess.Popen([os.environ["MINIO"], "server", "--quiet", "--address=10.77.0.1:9000", f"{work}/minio"], env=variables)
    files = {
        "key": cluster.pods["rusd-0"].execute("rusd", "backup", "key").stdout,
        "credentials": "AWS_ACCESS_KEY_ID=testkey\nAWS_SECRET_ACCESS_KEY=testsecret123\n",
    }
    cluster.objects["Secret", "rusd-backup"] = {"data": {name: base64.b64encode(text.encode()) for name, text in files.items()}}
    return "s3://backups/rusd?endpoint=http://10.77.0.1:9000"


def take_down(pods, lose_volumes):
    for pod in pods:
        if pod.process:
            pod.stop(signal.SIGKILL)
        if lose_volumes:
            run("umount", "-R", pod.root)
            pod.lose_volume()
        open(pod.log, "w").close()


def test_continuous_backup():
    url, pods = start_minio(), list(cluster.pods.values())
    access = ["--backup-key-file=/etc/rusd/backup-key/key", "--backup-credentials-file=/etc/rusd/backup-credentials/credentials"]

    def install(*more):
        settings = [f"backup.url={url}", "backup.keySecret=rusd-backup", "backup.credentialsSecret=rusd-backup", "tls.secret=rusd-tls", *more]
        cluster.apply(cluster.render(3, *(f"--set={setting}" for setting in settings)))

    def put(key, value):
        """Returns once the backup has it."""
        done = pods[0].execute("etcdctl", "put", key, value, "-w", "json")
        assert done.returncode == 0, done
        revision = json.loads(done.stdout)["header"]["revision"]
        until(f"{key} is uploaded", lambda: dry_run(f"--to-revision={revision}").returncode == 0)

    def dry_run(*target):
        return pods[0].execute("rusd", "restore", url, *target, "--dry-run", *access)

    def has(key):
        return all(pod.execute("etcdctl", "get", key, "--print-value-only").stdout == "x\n" for pod in pods)

    def logged(text, some):
        return [text in open(pod.log).read() for pod in some]

    install()
    take_down(pods, False)
    for pod in pods:
        pod.start()
    until("the members are ready with continuous backup", cluster.is_ready)
    put("before", "x")
    point = re.search(r"--to-point=(\S+)", dry_run().stdout)[1]
    put("greeting", "a mistake")

    take_down(pods, True)
    install(f"backup.restore.point={point}")
    for pod in pods[:2]:
        pod.start()
    until("two pods without data wait for the word of the third", lambda: all(logged("once all say that they have no data", pods[:2])))
    assert not any(logged("rusd join: restoring", pods))
    pods[2].start()
    until("all have restored the point", lambda: cluster.is_ready() and greeting_is_there() and has("before"))
    put("after", "x")

    take_down(pods[1:2], True)
    pods[1].start()
    until("a pod that lost its volume joins, although the point is still set", lambda: cluster.is_ready() and has("after"))
    assert logged("rusd join: restoring", pods[1:2]) == [False]

    take_down(pods[:2], False)
    take_down(pods[2:], True)
    pods[2].start()
    until("while the others are down it refuses the point", lambda: all(logged("has already reached its start revision", pods[2:])))
    for pod in pods[:2]:
        pod.start()
    until("all are back with the later write", lambda: cluster.is_ready() and has("after"))
    assert not any(logged("rusd join: restoring", pods))


def test_two_sites():
    east, west = Cluster("rusd-east", 10), Cluster("rusd-west", 20)
    names = {site: [f"{site.release}-{n}.{site.release}-peers.{NAMESPACE}.svc.cluster.local" for n in range(3)] for site in (east, west)}
    with open(f"{work}/hosts", "a") as hosts:
        hosts.writelines(f"10.77.0.{10 + site.first_address + n} {name}\n" for site in names for n, name in enumerate(names[site]))
    issue = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes"]
    run(*issue, "-subj", "/CN=ca", "-keyout", "ca.key", "-out", "ca.crt", cwd=work, capture_output=True)
    run(*issue, "-subj", "/CN=root", "-keyout", "tls.key", "-out", "tls.crt", "-CA", "ca.crt", "-CAkey", "ca.key",
        "-addext", "basicConstraints=CA:FALSE", "-addext", ",DNS:".join(["subjectAltName=IP:127.0.0.1", "localhost", *names[east], *names[west]]),
        cwd=work, capture_output=True)
    files = {name: base64.b64encode(open(f"{work}/{name}", "rb").read()) for name in ("ca.crt", "tls.crt", "tls.key")}
    east.objects["Secret", "rusd-tls"] = west.objects["Secret", "rusd-tls"] = {"data": files}

    def other_site(site):
        return "--set=otherSite={" + ",".join(f"https://{name}:2379" for name in names[site]) + "}"

    def execute(site, line):
        done = site.pods[f"{site.release}-0"].execute(*line.split())
        assert done.returncode == 0, done
        return done.stdout

    def settle(what, voters):
        until(what, lambda: east.is_ready() and west.is_ready() and len(voters.members()) == 6)
        listed = [line.split(", ") for line in execute(voters, "etcdctl member list").splitlines()]
        assert sorted(row[2] for row in listed if row[-1] == "false") == list(voters.pods), listed
        assert all(execute(site, "etcdctl get greeting --print-value-only") == "hello\n" for site in names)

    east.apply(east.render(3, "--set=tls.secret=rusd-tls"))
    until("the first site is ready", east.is_ready)
    for line in ("put greeting hello", "user add root:secret", "user grant-role root root", "auth enable"):
        execute(east, f"etcdctl {line}")
    west.apply(west.render(3, "--set=tls.secret=rusd-tls", other_site(east)))
    settle("a second release has joined as standbys", east)
    east.upgrade(3, other_site(west))
    west.upgrade(3, other_site(east))
    settle("the jobs of both sites keep all members", east)
    take_down(east.pods.values(), False)
    say(execute(west, "rusd promote --yes"))
    for pod in east.pods.values():
        pod.start()
        until(f"{pod.name} has learned of its removal", lambda log=pod.log: "was just removed" in open(log).read())
    settle("the first site is back as standbys", west)
    execute(west, "rusd switch " + " ".join(east.pods))
    settle("the first site votes again", east)


begin, minio = time.monotonic(), None
try:
    run("mount", "--make-rprivate", "/")
    os.makedirs("/run/netns", exist_ok=True)
    run("mount", "-t", "tmpfs", "tmpfs", "/run/netns")
    run("ip", "link", "set", "lo", "up")
    run("ip", "link", "add", "pods", "type", "bridge")
    run("ip", "addr", "add", "10.77.0.1/24", "dev", "pods")
    run("ip", "link", "set", "pods", "up")
    cluster = Cluster()
    first = cluster.render(3)
    domain = f"{RELEASE}-peers.{NAMESPACE}.svc.cluster.local"
    with open(f"{work}/hosts", "w") as hosts:
        hosts.write("127.0.0.1 localhost\n")
        hosts.writelines(f"10.77.0.{10 + number} {RELEASE}-{number}.{domain} {RELEASE}-{number}\n" for number in range(9))

    # Argo CD runs the job before the first sync, when the ConfigMap that sets its endpoints is missing.
    job = first.pop(("Job", f"{RELEASE}-keep"))["spec"]["template"]["spec"]["containers"][0]
    assert job["envFrom"][0]["configMapRef"]["optional"]
    run("chroot", cluster.image, *job["command"], *job["args"], env={"PATH": "/usr/local/bin:/usr/sbin:/usr/bin"})
    cluster.apply(first)
    until("three members are ready", cluster.is_ready)
    until("etcdctl works in a pod", lambda: cluster.pods["rusd-0"].execute("etcdctl", "put", "greeting", "hello").stdout == "OK\n")

    run("mount", "--bind", f"{work}/hosts", "/etc/hosts")
    assert peer_port_accepts("rusd-tls") and not peer_port_accepts("rusd-client")
    say("the peer port accepts members, but not clients")

    # Everything below runs with authentication.
    for words in ("user add root:secret", "user grant-role root root", "auth enable"):
        done = cluster.pods["rusd-0"].execute("etcdctl", *words.split())
        assert done.returncode == 0, done

    with open(f"{work}/backup.db", "wb") as backup:
        done = cluster.pods["rusd-0"].execute("rusd", "send-snapshot", stdout=backup)
    assert done.returncode == 0, done
    assert cluster.pods["rusd-0"].execute("etcdctl", "put", "greeting", "later").returncode == 0
    assert cluster.pods["rusd-0"].execute("rusd", "stage-restore", input="no snapshot").returncode == 1
    for pod in cluster.pods.values():
        with open(f"{work}/backup.db", "rb") as backup:
            done = pod.execute("rusd", "stage-restore", stdin=backup)
        assert done.returncode == 0, done
    for pod in cluster.pods.values():
        pod.stop()
    for pod in cluster.pods.values():
        pod.start()
    until("a snapshot from one pod is restored in all", lambda: cluster.is_ready() and greeting_is_there())

    lost = cluster.pods["rusd-1"]
    lost.stop(signal.SIGKILL)
    run("umount", "-R", lost.root)
    lost.lose_volume()
    lost.start()
    until("a member whose volume was lost is ready again", cluster.is_ready)
    until("it has the data", greeting_is_there)
    assert cluster.members() == ["rusd-0", "rusd-1", "rusd-2"], cluster.members()

    mistyped = [word.replace("/etcd/data", "/etcd/dta") for word in cluster.template["spec"]["containers"][0]["args"]]
    refused = cluster.pods["rusd-1"].execute("rusd", "join", *mistyped)
    assert refused.returncode == 1 and "is already running" in refused.stderr, refused
    assert cluster.members() == ["rusd-0", "rusd-1", "rusd-2"], cluster.members()
    say("a wrong --data-dir doesn't replace a member that runs")

    cluster.scale(2)
    cluster.scale(3)
    until("a pod that was taken away without a word is back with its data", lambda: cluster.is_ready() and greeting_is_there())

    lost = cluster.pods["rusd-2"]
    for pod in cluster.pods.values():
        pod.stop()
    run("umount", "-R", lost.root)
    lost.lose_volume()
    cluster.objects["ConfigMap", RELEASE]["data"]["RUSD_FOUNDED"] = "true"
    lost.start()
    time.sleep(5)
    assert lost.process.poll() is None and "a new one is not bootstrapped" in open(lost.log).read(), open(lost.log).read()[-2000:]
    for pod in cluster.pods.values():
        if pod is not lost:
            pod.start()
    until("a pod without data waits for the others, and joins them", lambda: cluster.is_ready() and greeting_is_there())

    cluster.upgrade(5)
    until("five members are ready", lambda: cluster.is_ready() and len(cluster.members()) == 5)
    until("all have the data", greeting_is_there)

    cluster.upgrade(3)
    until("three members are left", lambda: cluster.is_ready() and cluster.members() == ["rusd-0", "rusd-1", "rusd-2"])
    cluster.upgrade(5)
    until("five again, under the names that were removed", lambda: cluster.is_ready() and len(cluster.members()) == 5)
    cluster.upgrade(3)
    until("and three", lambda: cluster.is_ready() and cluster.members() == ["rusd-0", "rusd-1", "rusd-2"])

    # A StatefulSet begins with the last pod, and waits until each is ready.
    cluster.image = ROOTS[-1]
    writes = 0
    for pod in reversed(list(cluster.pods.values())):
        pod.stop()
        others = [other for other in cluster.pods.values() if other is not pod]
        written = others[0].execute("etcdctl", "put", f"write-{writes}", "x")
        assert written.returncode == 0, written.stderr
        writes += 1
        pod.start()
        until(f"{pod.name} is ready with the new image", cluster.is_ready)
    until("nothing was lost", greeting_is_there)
    if os.environ.get("MINIO"):
        test_continuous_backup()
    take_down(cluster.pods.values(), False)
    test_two_sites()
    print("the chart's pods pass")
finally:
    if minio:
        minio.kill()
    for pod in all_pods():
        if pod.process:
            pod.process.kill()
    if "KEEP" not in os.environ:
        subprocess.run(["sh", "-c", f"awk '$2 ~ \"^{work}\" {{ print $2 }}' /proc/mounts | sort -r | xargs -r -n1 umount -l"])
        shutil.rmtree(work, ignore_errors=True)
