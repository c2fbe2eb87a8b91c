"""A StatefulSet named etcd in a namespace of its own, and a client that writes to it."""

import base64
import contextlib
import http.client
import itertools
import json
import os
import ssl
import threading
import time

import node
from node import run, until

# Other people's scripts split a password at its spaces.
PASSWORD = "one-word" if os.environ.get("FOREIGN_SCRIPTS") else "of 'root' $x"


def encode(data):
    return base64.b64encode(data).decode()


class Release:
    service = "etcd-headless"

    def __init__(self, namespace, options):
        self.namespace, self.options, self.members = namespace, options, options.members
        self.acknowledged, self.tokens, self.context = [], {}, None
        self.values = ["global.security.allowInsecureImages=true", "image.registry=localhost", f"image.tag={os.environ['TAG']}",
                       f"auth.rbac.create={str(options.auth).lower()}", f"auth.rbac.rootPassword={PASSWORD}", "fullnameOverride=etcd",
                       # Two cores must carry five pods, and the probes' first minute would only cost time.
                       "resourcesPreset=none", "preUpgradeJob.resourcesPreset=none", "readinessProbe.initialDelaySeconds=2",
                       "readinessProbe.periodSeconds=3", *options.set]
        self.kubectl("create", "namespace", namespace)
        if options.tls:
            self.make_certificates()

    def host(self, number):
        return f"etcd-{number}.{self.service}.{self.namespace}.svc.cluster.local"

    def make_certificates(self):
        folder = node.WORK / self.namespace
        folder.mkdir()
        issue = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
        run(*issue, "-subj", "/CN=ca", "-keyout", folder / "ca.key", "-out", folder / "ca.crt")
        # With users, etcd's gateway refuses a certificate that has a common name.
        run(*issue, "-subj", "/O=pods", "-keyout", folder / "key.pem", "-out", folder / "cert.pem", "-CA", folder / "ca.crt",
            "-CAkey", folder / "ca.key", "-addext", "basicConstraints=CA:FALSE",
            "-addext", "subjectAltName=" + ",".join(f"DNS:{self.host(number)}" for number in range(5)))
        self.kubectl("create", "secret", "generic", "certificates", *(f"--from-file={folder / name}" for name in ("ca.crt", "cert.pem", "key.pem")))
        settings = ("secureTransport=true", "enableAuthentication=true", "existingSecret=certificates")
        self.values += [f"auth.{side}.{setting}" for side in ("client", "peer") for setting in settings]
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.context.load_verify_locations(folder / "ca.crt")
        self.context.load_cert_chain(folder / "cert.pem", folder / "key.pem")

    def kubectl(self, *words, **more):
        return run("kubectl", "-n", self.namespace, *words, **more)

    def upgrade(self, *values, once="{}"):
        """Installs or upgrades the chart. `values` stay for later upgrades, unlike the YAML in `once`."""
        self.values += values
        run("helm", "upgrade", "--install", "-n", self.namespace, "etcd", self.options.chart, "--reset-values", "--values=-",
            *(f"--set={value}" for value in [*self.values, f"replicaCount={self.members}"]), text=once)

    def roll_back(self):
        """Undoes the upgrade that has set the image of rusd. The guide has another way for a chart with a stop hook."""
        if "prestop.sh" in run("helm", "get", "manifest", "-n", self.namespace, "etcd"):
            return self.upgrade("image.repository=etcd")
        self.values.append("image.repository=etcd")
        run("helm", "rollback", "-n", self.namespace, "etcd")

    def pods(self):
        return [pod for (namespace, _), pod in list(node.pods.items()) if namespace == self.namespace and "subdomain" in pod["spec"]]

    def post(self, number, path, body, timeout=1, token=None):
        connection = http.client.HTTPConnection(self.host(number), 2379, timeout=timeout)
        if self.context:
            connection = http.client.HTTPSConnection(self.host(number), 2379, timeout=timeout, context=self.context)
        try:
            connection.request("POST", f"/v3/{path}", json.dumps(body), {"Authorization": token} if token else {})
            response = connection.getresponse()
            if response.status != 200:
                raise (PermissionError if response.status < 500 else OSError)(response.read())
            return json.load(response)
        except http.client.HTTPException as error:
            raise OSError(error) from error
        finally:
            connection.close()

    def call(self, number, path, body, timeout=1):
        """Like post, as root."""
        if self.options.auth and number not in self.tokens:
            self.tokens[number] = self.post(number, "auth/authenticate", {"name": "root", "password": PASSWORD}, timeout + 1)["token"]
        try:
            return self.post(number, path, body, timeout, self.tokens.get(number))
        except PermissionError:
            self.tokens.pop(number, None)
            raise

    def wait_for_pods(self):
        def has_rolled():
            found = json.load(node.api(f"/apis/apps/v1/namespaces/{self.namespace}/statefulsets/etcd"))
            revisions = [node.is_ready(pod) and pod["metadata"]["labels"]["controller-revision-hash"] for pod in self.pods()]
            is_observed = found["status"]["observedGeneration"] == found["metadata"]["generation"]
            return is_observed and revisions == [found["status"]["updateRevision"]] * self.members

        until("all pods are updated and ready", has_rolled)

    def keys(self, number):
        found = self.call(number, "kv/range", {"key": encode(b"w/"), "range_end": encode(b"w0"), "keys_only": True}, 10)
        return {each["key"] for each in found.get("kvs", [])}

    def member_list(self):
        return until("a member list", lambda: self.call(0, "cluster/member/list", {"linearizable": True}))["members"]

    def write(self, times, stop):
        number = 0
        while not stop.wait(0.1):
            key = encode(f"w/{time.time_ns()}".encode())
            try:
                self.call(number, "kv/put", {"key": key})
                self.acknowledged.append(key)
                times.append(time.monotonic())
            except OSError:
                number = (number + 1) % self.members

    @contextlib.contextmanager
    def step(self, name):
        """Writes until the pods have settled. Every member must then have every acknowledged write."""
        times, stop = [time.monotonic()], threading.Event()
        writer = threading.Thread(target=self.write, args=(times, stop))
        writer.start()
        try:
            yield
            self.wait_for_pods()
            settled = time.monotonic()
            until("a write succeeds", lambda: times[-1] > settled)
        finally:
            stop.set()
            writer.join()
        stored = [until(f"etcd-{number} serves", lambda number=number: self.keys(number)) for number in range(self.members)]
        lost = len(set(self.acknowledged) - set.intersection(*stored))
        gap = max(later - earlier for earlier, later in itertools.pairwise(times))
        print(f"{self.namespace}: {name}: lost {lost} of {len(self.acknowledged)}, longest gap {gap:.1f} s, took {times[-1] - times[0]:.0f} s")
        listed = self.member_list()
        assert lost == 0 and [each.get("isLearner") for each in listed] == [None] * self.members, listed

    def volume(self, claim):
        return node.volume_of(node.claims[self.namespace, claim])

    def expect_program(self, program):
        for number in range(self.members):
            with open(next(self.volume(f"data-etcd-{number}").glob("**/member/snap/db")), "rb") as database:
                assert (database.read(9) == b"THIS FILE") == (program == "rusd"), f"etcd-{number} does not have {program}'s data"

    def show_logs(self):
        print(self.kubectl("get", "pods"), self.kubectl("events", "--types=Warning")[-2000:])
        for pod in self.kubectl("get", "pods", "-o", "name").split():
            print(f"--- {pod}\n" + self.kubectl("logs", "--tail=12", "--all-containers", "--ignore-errors", pod, check=False))
