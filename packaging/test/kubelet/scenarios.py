"""The scenarios of scripts/kubelet-test.sh. The way back and the recovery are read from the guide."""

import argparse
import contextlib
import os
import re
import shutil
import signal
from pathlib import Path

import node
from node import run, until
from release import PASSWORD, Release, encode

UNLISTED = "does not list this pod"
RECOVERY_ON = "disasterRecovery.enabled=true", "disasterRecovery.cronjob.schedule=0 0 29 2 *"
HERE = Path(__file__).parent
RUSD, ETCD = (f"localhost/{name}:{os.environ['TAG']}" for name in ("rusd", "etcd"))


def from_guide(word):
    blocks = re.findall(r"```(?:yaml|sh)\n(.*?)```", Path("docs/statefulsets.md").read_text(), re.DOTALL)
    return next(block for block in blocks if word in block).replace("REPOSITORY/etcd:VERSION-shell", RUSD).replace("ETCD_IMAGE", ETCD)


def run_from_guide(release, word, folder="."):
    run("env", "-C", folder, "bash", "-ec", from_guide(word).replace("kubectl", f"kubectl -n {release.namespace}"))


def fill(release):
    """Prepares a cluster of etcd."""
    release.wait_for_pods()
    for number in range(release.options.megabytes):
        puts = [{"request_put": {"key": encode(f"data/{number}/{each}".encode()), "value": encode(os.urandom(10000))}} for each in range(100)]
        until("etcd takes data", lambda puts=puts: release.call(0, "kv/txn", {"success": puts}, 30))


def check_way_back(release):
    release.expect_program("rusd")
    login = [f"--user=root:{PASSWORD}"] if release.options.auth else []
    release.kubectl("exec", "etcd-0", "--", "rusd", "to-etcd", "--check", "--version=3.7", *login)


def lose_volumes(release, numbers):
    release.kubectl("delete", "pvc", "--wait=false", *(f"data-etcd-{number}" for number in numbers))
    release.kubectl("delete", "pod", *(f"etcd-{number}" for number in numbers))


def save_snapshot(release, job):
    release.kubectl("create", "job", job, "--from=cronjob/etcd-snapshotter")
    release.kubectl("wait", f"job/{job}", "--for=condition=complete", f"--timeout={node.TIMEOUT_SECS}s")


def image_of(pod):
    return pod["spec"]["containers"][0]["image"]


def wait_for_report(release, number, *texts):
    def find():
        log = release.kubectl("logs", f"etcd-{number}", check=False)
        return next((text for text in texts if text in log), None)
    return until(f"etcd-{number} reports one of {texts}", find)


def is_listed(release, number):
    return any(release.host(number) in member["peerURLs"][0] for member in release.member_list())


def wait_until_it_serves(release, number):
    until(f"etcd-{number} serves", lambda: release.keys(number))


def manifest(release):
    """A plain manifest: an undo, the migration and the way back. It has three members and no TLS."""
    original = (HERE / "plain.yaml").read_text().replace("ETCD_IMAGE", ETCD)
    release.kubectl("create", "-f", "-", text=original)
    fill(release)
    partition = ["patch", "statefulset", "etcd", "--patch"]
    with release.step("an undo after the first pod"):
        release.kubectl(*partition, '{"spec": {"updateStrategy": {"rollingUpdate": {"partition": 2}}}}')
        release.kubectl("set", "image", "statefulset/etcd", f"etcd={RUSD}")
        until("the first pod is ready", lambda: any(node.is_ready(pod) and image_of(pod) == RUSD for pod in release.pods()))
        release.kubectl("rollout", "undo", "statefulset/etcd")
    release.expect_program("etcd")
    with release.step("migration"):
        release.kubectl(*partition, '{"spec": {"updateStrategy": {"rollingUpdate": {"partition": 0}}}}')
        release.kubectl("set", "image", "statefulset/etcd", f"etcd={RUSD}")
    check_way_back(release)
    with release.step("way back"):
        release.kubectl("patch", "statefulset", "etcd", "--patch", from_guide("readinessProbe: null"))
    with release.step("the original manifest"):
        release.kubectl("replace", "-f", "-", text=original)
    release.expect_program("etcd")


def migration(release):
    """A chart: the migration, a later upgrade and the way back."""
    release.upgrade("image.repository=etcd")
    fill(release)
    with release.step("migration"):
        release.upgrade("image.repository=rusd")
    with release.step("upgrade"):
        release.upgrade("podLabels.upgraded=once")
    go_back(release)


def go_back(release):
    check_way_back(release)
    with release.step("way back"):
        release.upgrade("image.repository=etcd", once=from_guide("preUpgradeJob"))
    with release.step("the original values"):
        release.upgrade()
    release.expect_program("etcd")


def migrate_down_to(release, number, report):
    # A pod whose stop hook has removed its member makes no check, so the partition must hold the rollout.
    release.upgrade("image.repository=rusd", once=f"updateStrategy: {{rollingUpdate: {{partition: {number}}}}}")
    wait_for_report(release, number, UNLISTED, report)


def replace_stuck_pods(release):
    """Deletes each pod with the wrong image that is not ready or is no member, until all have etcd's image."""
    def is_done():
        pods = [pod for pod in release.pods() if "deletionTimestamp" not in pod["metadata"]]
        for pod in pods:
            name = pod["metadata"]["name"]
            if image_of(pod) == RUSD and (not node.is_ready(pod) or UNLISTED in release.kubectl("logs", "--tail=1", name, check=False)):
                release.kubectl("delete", "pod", name, "--ignore-not-found")
        return [image_of(pod) for pod in pods] == [ETCD] * release.members
    until("all pods have etcd's image", is_done)


def fail_and_undo(release, number):
    """The check of that pod fails, and the guide's second undo follows."""
    with release.step(f"an undo at etcd-{number}"):
        # A takeover refuses a link among etcd's files.
        link = next(release.volume(f"data-etcd-{number}").glob("**/member")) / "link"
        link.symlink_to("snap")
        migrate_down_to(release, number, "would move aside")
        release.upgrade("image.repository=etcd", once=from_guide("preUpgradeJob"))
        replace_stuck_pods(release)
        link.unlink()
        listed = [each for each in range(3) if is_listed(release, each)]
        for each in listed:
            wait_until_it_serves(release, each)
        release.upgrade()
        for each in sorted(set(range(3)) - set(listed), reverse=True):
            if not is_listed(release, each):
                lose_volumes(release, [each])
            wait_until_it_serves(release, each)
    release.expect_program("etcd")


def undo(release):
    """A chart: an undo at the first pod of a migration, and one at the second. It has three members."""
    release.upgrade("image.repository=etcd")
    fill(release)
    with release.step("an undo at etcd-2"):
        migrate_down_to(release, 2, "the checks have passed")
        release.roll_back()
    fail_and_undo(release, 1)


def late_undo(release):
    """A chart: an undo at the last of three pods."""
    release.upgrade("image.repository=etcd")
    fill(release)
    fail_and_undo(release, 0)


def recovery(release):
    """A chart with disasterRecovery and an old snapshot: the stop, an undo, the migration and the way back. It has three members."""
    release.upgrade("image.repository=etcd", *RECOVERY_ON)
    fill(release)
    save_snapshot(release, "old")
    with release.step("the stop at the first pod, and an undo"):
        release.upgrade("image.repository=rusd")
        report = wait_for_report(release, 2, "with disasterRecovery", UNLISTED, "the checks have passed")
        assert report == "with disasterRecovery", "the first pod lets the rollout go on"
        release.expect_program("etcd")
        release.roll_back()
        replace_stuck_pods(release)
    for name, value in (("turning it off", "disasterRecovery.enabled=false"), ("migration", "image.repository=rusd"), ("turning it on", RECOVERY_ON[0])):
        with release.step(name):
            release.upgrade(value)
    # Some charts have deleted the old snapshot with its claim.
    save_snapshot(release, "new")
    go_back(release)


def install(release, *values):
    with release.step("install"):
        release.upgrade("image.repository=rusd", *values)
        # A starting member keeps a request waiting, so this one is among the first that it serves.
        if release.options.auth:
            def is_refused():
                with contextlib.suppress(PermissionError):
                    raise AssertionError(f"the cluster is open: {release.post(0, 'kv/put', {'key': encode(b'open')}, 60)}")
                return True
            until("an anonymous write is refused", is_refused)


def operations(release):
    """A fresh install, and what happens to its pods."""
    install(release)
    with release.step("a deleted pod"):
        release.kubectl("delete", "pod", "etcd-0")
    with release.step("all pods killed"):
        statuses = [pod["status"]["containerStatuses"][0] for pod in release.pods()]
        for status in statuses:
            run("ctr", "-n", "k8s.io", "tasks", "kill", "--signal", int(signal.SIGKILL), status["containerID"].rpartition("/")[2])
        killed = {status["containerID"] for status in statuses}
        until("all have restarted", lambda: all(pod["status"]["containerStatuses"][0]["containerID"] not in killed for pod in release.pods()))
    if release.members > 1:
        with release.step("a lost volume"):
            lose_volumes(release, [1])
    for members in (5, 3) if release.members > 1 else (3,):
        with release.step(f"scaling to {members}"):
            release.members = members
            release.upgrade()


def snapshots(release):
    """The snapshot job, the loss of all volumes, and a new release from that snapshot."""
    install(release, *RECOVERY_ON)
    for job in ("oldest", "older", "newer"):
        save_snapshot(release, job)
    [_, saved] = sorted(release.volume("etcd-snapshotter").iterdir())
    covered = list(release.acknowledged)
    with release.step("all pods deleted, and nothing restored"):
        until("a newer write", lambda: len(release.acknowledged) > len(covered))
        release.kubectl("delete", "pod", *(f"etcd-{number}" for number in range(release.members)))
    lose_volumes(release, range(release.members))
    release.acknowledged = list(covered)
    with release.step("all volumes lost, counting the snapshot's writes"):
        pass
    if release.members > 1:
        lose_volumes(release, range(1, release.members))
        run_from_guide(release, "salvage")
        lose_volumes(release, [0])
        with release.step("most volumes lost, and the last one saved"):
            pass
    run("helm", "uninstall", "-n", release.namespace, "etcd", "--cascade=foreground", "--no-hooks")
    release.kubectl("delete", "jobs,pvc", "--all")
    node.api(f"/api/v1/namespaces/{release.namespace}/persistentvolumeclaims",
             {"metadata": {"name": "initial"}, "spec": {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}})
    until("the snapshot is in its volume", lambda: shutil.copy(saved, release.volume("initial") / "initial.db"))
    release.acknowledged = covered
    install(release, "disasterRecovery.enabled=false", "startFromSnapshot.enabled=true", "startFromSnapshot.existingClaim=initial",
            "startFromSnapshot.snapshotFilename=initial.db")


SCENARIOS = {each.__name__: each for each in (manifest, migration, undo, late_undo, recovery, operations, snapshots)}
parser = argparse.ArgumentParser(prog="kubelet-test.sh")
parser.add_argument("--chart", default=HERE / "chart")
parser.add_argument("--members", type=int, default=3)
parser.add_argument("--megabytes", type=int, default=1)
parser.add_argument("--auth", action="store_true")
parser.add_argument("--tls", action="store_true")
parser.add_argument("--set", action="append", default=[])
parser.add_argument("scenarios", nargs="*", type=SCENARIOS.__getitem__, default=[migration, operations, snapshots])


def play(scenario, release):
    try:
        scenario(release)
    except BaseException:
        release.show_logs()
        raise
    finally:
        release.kubectl("delete", "namespace", release.namespace, "--wait=false")


if __name__ == "__main__":
    options = parser.parse_args()
    node.start()
    for each in options.scenarios:
        play(each, Release(each.__name__.replace("_", "-"), options))
    print(f"{len(options.scenarios)} passed, 0 failed")
