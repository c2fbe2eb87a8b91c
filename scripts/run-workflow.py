#!/usr/bin/env python3
"""Runs jobs of .github/workflows as a hosted runner would, and measures their disk and memory.

    run-workflow.py book
    run-workflow.py release build
    run-workflow.py nightly suites --matrix suite=kubelet --program target/package/amd64/rusd
    run-workflow.py ci run --matrix name=lint --stop-before 'Lint, build and test'

It tests the commit HEAD, as after a manual start of the workflow. Each job gets a fresh root of
Debian 13 (scripts/runner-root.sh), and runs as an ordinary user with sudo. Without the names of
jobs, all run. Artifacts stay as target/workflows/artifacts/NAME.tar for later jobs and runs. The
job `package` needs program-arm64.tar there, with arm64/rusd from another machine.

It needs root, mmdebstrap, loop devices and PyYAML. Rust, Go, Python, Node.js, micromamba and Helm
are copied from the host, as are the settings of the package managers. A job shares the host's kernel,
devices, cgroups and network, so the root is no protection from it.

Caches always miss, and time limits are not enforced. An unknown action, key or expression is an
error. Jobs for other machines do not run, and neither do those that may publish a release or an
image. The deployment of Pages is only printed.

Disk is what a job adds to the root. Memory is that of its processes and of /dev/shm, without the
page cache. Both are sampled, and a job that exceeds a hosted runner's has failed.
"""

import argparse
import contextlib
import hashlib
import itertools
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import yaml

Table = dict[str, Any]

ROOT = Path(__file__).resolve().parent.parent
OUT = ROOT / "target/workflows"
ARTIFACTS = OUT / "artifacts"
MACHINE = ROOT / "scripts/runner-root.sh"
WORKSPACE, TEMP = "/home/runner/work/rusd/rusd", "/home/runner/work/_temp"
# GitHub's "GitHub-hosted runners reference" gives these for ubuntu-24.04 in a public repository.
DISK_GB, MEMORY_GB = 14, 16
HOST_SETTINGS = re.compile(r"(?i)\w+_proxy|\w+_(ca_bundle|ca_certs)|ssl_cert_\w+|(pip|npm_config)_\w+|go(proxy|sumdb)|debian_mirror")
TOKEN = re.compile(r"('[^']*')|(==|!=|&&|\|\||[!(),])|([\w.-]+)(\(?)|(\S)")


class Failed(Exception):
    """A step has failed, as it would on a hosted runner."""


def host(*words: str | Path) -> str:
    return subprocess.run(words, cwd=ROOT, check=True, text=True, stdout=subprocess.PIPE).stdout.strip()


def check_keys(table: Table, known: str) -> None:
    if unknown := table.keys() - known.split():
        sys.exit(f"run-workflow: these keys are not supported: {unknown}")


def evaluate(expression: str, context: Table) -> Any:
    """Translates an expression into Python, token by token."""
    def look_up(path: str) -> Any:
        value: Any = context
        for parent, name in itertools.pairwise(["", *path.split(".")]):
            if name not in value and parent != "outputs":
                sys.exit(f"run-workflow: {path} is unknown in: {expression}")
            value = value.get(name, "")
        return value

    def translate(token: re.Match[str]) -> str:
        string, operator, name, call, other = token.groups()
        if other:
            sys.exit(f"run-workflow: {other} is unknown in: {expression}")
        if name:
            return f"look_up({name!r}){call}"
        return repr(string[1:-1]) if string else {"&&": " and ", "||": " or ", "!": " not "}.get(operator, operator)

    return eval(TOKEN.sub(translate, expression).strip(), {"look_up": look_up})


def expand(value: Any, context: Table) -> Any:
    if isinstance(value, dict):
        return {key: expand(each, context) for key, each in value.items()}
    if not isinstance(value, str):
        return value
    if whole := re.fullmatch(r"\$\{\{([^}]*)\}\}", value):
        return evaluate(whole[1], context)
    return re.sub(r"\$\{\{(.*?)\}\}", lambda found: str(evaluate(found[1], context)), value)


def is_due(item: Table, context: Table, has_failed: bool) -> bool:
    condition = item.get("if", "success()").removeprefix("${{").removesuffix("}}")
    status = {"success": lambda: not has_failed, "failure": lambda: has_failed, "always": lambda: True, "cancelled": lambda: False}
    # A condition that does not ask for the status requires success.
    return bool(evaluate(condition, context | status)) and (not has_failed or any(f"{name}(" in condition for name in status))


class Runner:
    """A booted root. It has a stand-in for each action, whose parameters are the action's inputs."""

    def __init__(self, pid: str, tools: Path | None) -> None:
        self.pid, self.tools, self.root = pid, tools, Path(f"/proc/{pid}/root")
        self.path = "/home/runner/.cargo/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"
        self.env: Table = {}
        self.disk = self.memory = 0

    def measure(self, has_ended: threading.Event) -> None:
        before = shutil.disk_usage(self.root).used
        while not has_ended.wait(0.5):
            memory = shutil.disk_usage(self.root / "dev/shm").used
            for status in self.root.glob("proc/[0-9]*/status"):
                # A process may have ended, and a zombie has no such line.
                with contextlib.suppress(OSError, IndexError):
                    memory += 1024 * int(status.read_bytes().split(b"RssAnon:")[1].split()[0])
            self.memory = max(self.memory, memory)
            self.disk = max(self.disk, shutil.disk_usage(self.root).used - before)

    def bash(self, script: str, *arguments: str, stdin: Any = subprocess.DEVNULL, stdout: Any = None) -> bytes:
        variables = [f"{name}={value}" for name, value in (self.env | {"PATH": self.path}).items()]
        done = subprocess.run(
            ["nsenter", "--target", self.pid, "--mount", "--pid", "setpriv", "--reuid=runner", "--regid=runner", "--init-groups",
             "env", "-iC", WORKSPACE, *variables, "bash", "-ec", script, "bash", *arguments], stdin=stdin, stdout=stdout, umask=0o022)
        if done.returncode:
            raise Failed(f"the exit code is {done.returncode}")
        return done.stdout

    def copy_in(self, source: str | Path, target: str, *names: str) -> None:
        with subprocess.Popen(["tar", "-cC", source, "--exclude=site-packages/*", *names], stdout=subprocess.PIPE) as tar:
            self.bash('sudo install -d -o runner "$1" && sudo tar -xC "$1" --no-overwrite-dir --no-same-owner', target, stdin=tar.stdout)
        if tar.returncode:
            raise Failed(f"{source} cannot be read")
        self.bash('cd "$1" && sudo chown -hR runner: "${@:2}"', target, *names)

    def take_lines(self, name: str) -> list[str]:
        return self.bash('cat "$1" && : >"$1"', f"{TEMP}/{name}", stdout=subprocess.PIPE).decode().splitlines()

    def borrow(self, tool: str, wanted: str, found: str, prefix: str, *names: str) -> None:
        """Copies a toolchain to the path that it has on the host, because it may depend on that."""
        if not f"{found}.".startswith(f"{wanted}."):
            raise Failed(f"the job needs {tool} {wanted}, but the host has {found}")
        print(f"{tool} {found} comes from the host.")
        self.bash("sudo chmod a+rx /root")
        self.copy_in(prefix, prefix, *names)
        self.path = f"{prefix}/bin:{self.path}"

    def checkout(self, fetch_depth: int = 1) -> None:
        refs = [f"--depth={fetch_depth}", "--no-tags"] if fetch_depth else ["--tags", "+refs/heads/*:refs/remotes/origin/*"]
        self.bash("""git init -q -b main && git remote add origin file:///mnt/git
            git fetch -q --upload-pack='git -c safe.directory=/mnt/git upload-pack' origin "$GITHUB_SHA" "$@"
            git checkout -q --detach "$GITHUB_SHA" """, *refs)
        if self.tools:
            print(f"tools/bin comes from {self.tools}.")
            self.copy_in(self.tools, f"{WORKSPACE}/tools/bin", ".")

    def setup_go(self, go_version: str, check_latest: bool = False, cache: bool = True, cache_dependency_path: str = "") -> None:
        self.borrow("Go", go_version, host("go", "env", "GOVERSION").removeprefix("go"), host("go", "env", "GOROOT"), ".")

    def setup_python(self, python_version_file: str) -> None:
        prefix = Path(sys.base_prefix).resolve()
        names = ["lib", *(f"bin/{path.name}" for path in prefix.glob("bin/python*"))]
        self.borrow("Python", committed(python_version_file), sys.version.split()[0], str(prefix), *names)
        self.bash('sudo chown runner "$1/bin" && python3 -m ensurepip --default-pip >/dev/null', str(prefix))

    def setup_node(self, node_version_file: str) -> None:
        wanted = json.loads(committed(node_version_file))["engines"]["node"].removeprefix(">=")
        found, program = host("node", "-p", "process.versions.node + ' ' + process.execPath").split(maxsplit=1)
        self.borrow("Node.js", wanted, found, str(Path(program).parents[1]), "bin/node", "bin/npm", "bin/npx", "lib/node_modules/npm")

    def install(self, program: str, target: str) -> None:
        print(f"{program} comes from the host.")
        with open(shutil.which(program) or sys.exit(f"run-workflow: {program} is not installed"), "rb") as file:
            self.bash('mkdir -p "${1%/*}" && cat >"$1" && chmod +x "$1"', target, stdin=file)

    def setup_micromamba(self, micromamba_binary_path: str, init_shell: str) -> None:
        self.install("micromamba", micromamba_binary_path)

    def find(self, path: str) -> tuple[list[str], list[str]]:
        """Returns the paths that match the patterns, and the files below them."""
        script = 'for each in $1; do each=${each/#\\~/$HOME}; [ ! -e "$each" ] || realpath -sz "$each"; done'
        found = os.fsdecode(self.bash(script, path, stdout=subprocess.PIPE)).split("\0")[:-1]
        files = self.bash('find -L "$@" -type f -print0', *found, stdout=subprocess.PIPE) if found else b""
        return found, os.fsdecode(files).split("\0")[:-1]

    def upload_artifact(self, name: str, path: str, if_no_files_found: str = "warn", retention_days: int = 0) -> None:
        found, files = self.find(path)
        base = os.path.commonpath(os.path.join(WORKSPACE, each) for each in path.split())
        base = os.path.dirname(base) if base in files or "*" in base else base
        # The action leaves out hidden files, and loses the permissions.
        files = [each for each in (os.path.relpath(file, base) for file in files) if "/." not in f"/{each}"]
        print(f"The artifact {name} has {len(files)} files.")
        if not files and if_no_files_found == "error":
            raise Failed(f"no files match {path}")
        if invalid := [file for file in files if re.search(r'[":<>|*?\r\n]', file)]:
            raise Failed(f"an artifact cannot have the name {invalid[0]}")
        if files:
            with open(partial := ARTIFACTS / f"{name}.partial", "wb") as archive:
                self.bash('tar -chC "$1" --mode=644 -- "${@:2}"', base, *files, stdout=archive)
            partial.replace(ARTIFACTS / f"{name}.tar")

    def download_artifact(self, path: str, name: str = "", pattern: str = "", merge_multiple: bool = False) -> None:
        archives = sorted(ARTIFACTS.glob(f"{name or pattern}.tar"))
        if name and not archives:
            raise Failed(f"no job has uploaded {name}")
        for archive in archives:
            with open(archive, "rb") as file:
                self.bash('mkdir -p "$1" && tar -xvC "$1"', path if name or merge_multiple else f"{path}/{archive.stem}", stdin=file)

    def restore_cache(self, path: str, key: str, restore_keys: str = "") -> None:
        self.bash('echo "cache-primary-key=$1" >>"$GITHUB_OUTPUT"', key)

    def save_cache(self, path: str, key: str) -> None:
        self.bash('[ $# = 0 ] || tar -cPf - "$@" | wc -c; exit "${PIPESTATUS[0]}"', *self.find(path)[0])

    def cargo_deny(self, rust_version: str, arguments: str) -> None:
        self.bash('rustup toolchain install "$1" --profile minimal && cargo install --locked cargo-deny && cargo deny "${@:2}" check',
                  rust_version, *shlex.split(arguments))

    def use(self, action: str, inputs: Table) -> None:
        actions: dict[str, Callable[..., None]] = {
            "actions/checkout@v4": self.checkout,
            "actions/setup-go@v5": self.setup_go,
            "actions/setup-python@v5": self.setup_python,
            "actions/setup-node@v4": self.setup_node,
            "mamba-org/setup-micromamba@v2": self.setup_micromamba,
            "actions/upload-artifact@v4": self.upload_artifact,
            "actions/download-artifact@v4": self.download_artifact,
            "actions/cache@v4": self.restore_cache,
            "actions/cache/restore@v4": self.restore_cache,
            "actions/cache/save@v4": self.save_cache,
            "actions/upload-pages-artifact@v3": lambda path: self.upload_artifact("github-pages", path, "error"),
            "actions/deploy-pages@v4": lambda: print("A hosted runner would deploy the artifact github-pages."),
            "EmbarkStudios/cargo-deny-action@v2": self.cargo_deny,
        }
        if action not in actions:
            sys.exit(f"run-workflow: {action} has no stand-in")
        actions[action](**{name.replace("-", "_"): value for name, value in inputs.items()})


def committed(path: str) -> str:
    return host("git", "show", f"HEAD:{path}")


@contextlib.contextmanager
def boot(tools: Path | None) -> Iterator[Runner]:
    image = OUT / "root.tar"
    if not image.exists() or image.stat().st_mtime < max(MACHINE.stat().st_mtime, time.time() - 20 * 3600):
        host(MACHINE, "image", image)
    git, rust = host("git", "rev-parse", "--path-format=absolute", "--git-common-dir"), host("rustc", "--print", "sysroot")
    command = ["unshare", "--mount", "--pid", "--kill-child", "--mount-proc", str(MACHINE), "boot", str(image), str(OUT / "root"), git, rust]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as first:
        if not first.stdout or first.stdout.readline() != b"ready\n":
            sys.exit("run-workflow: the root did not start")
        runner, has_ended = Runner(Path(f"/proc/{first.pid}/task/{first.pid}/children").read_text().strip(), tools), threading.Event()
        sampler = threading.Thread(target=runner.measure, args=[has_ended])
        sampler.start()
        try:
            yield runner
        finally:
            has_ended.set()
            sampler.join()


def run_steps(runner: Runner, job: Table, context: Table, stop_before: str | None) -> str:
    """Returns the result. The outputs of the steps are added to the context."""
    files = {f"GITHUB_{name}": f"{TEMP}/{name}" for name in ("PATH", "ENV", "OUTPUT")}
    runner.env = base = {name: value for name, value in os.environ.items() if HOST_SETTINGS.fullmatch(name)} | files | {
        f"GITHUB_{name.upper()}": value for name, value in context["github"].items()} | {
        "HOME": "/home/runner", "USER": "runner", "LANG": "C.UTF-8", "CI": "true", "RUNNER_TEMP": TEMP, "DEBIAN_FRONTEND": "noninteractive"}
    runner.bash('touch "$@"', *files.values())
    # A hosted runner has Helm, but Debian has no package of it.
    if shutil.which("helm"):
        runner.install("helm", "/home/runner/.cargo/bin/helm")
    result = "passed"
    for step in job["steps"]:
        check_keys(step, "name id if env run uses with")
        name = step.get("name") or step.get("uses") or step["run"].splitlines()[0]
        if name == stop_before and result == "passed":
            return f"passed before '{name}'"
        if not is_due(step, context, result != "passed"):
            continue
        print(f"--- {name}")
        runner.env = base | context["env"] | expand(step.get("env", {}), context)
        try:
            if "run" in step:
                runner.bash(expand(step["run"], context))
            else:
                runner.use(step["uses"], expand(step.get("with", {}), context))
        except Failed as failure:
            print(f"--- {name} has failed: {failure}")
            result = f"FAILED in '{name}'" if result == "passed" else f"{result} and '{name}'"
        runner.path = ":".join([*reversed(runner.take_lines("PATH")), runner.path])
        context["env"] |= dict(line.split("=", 1) for line in runner.take_lines("ENV"))
        context["steps"][step.get("id")] = {"outputs": dict(line.split("=", 1) for line in runner.take_lines("OUTPUT"))}
    return result


def combinations(job: Table, context: Table, chosen: dict[str, str]) -> list[Table]:
    matrix = expand(job.get("strategy", {}).get("matrix", {}), context)
    if "exclude" in matrix or "include" in matrix and len(matrix) > 1:
        sys.exit("run-workflow: a matrix must have either lists of values or only `include`")
    rows = matrix.get("include") or [dict(zip(matrix, values)) for values in itertools.product(*matrix.values())]
    rows = [row for row in rows if all(row.get(key, value) == value for key, value in chosen.items())]
    return rows or sys.exit(f"run-workflow: the matrix has no {chosen}")


def refusal(job: Table, context: Table, permissions: Table) -> str | None:
    if "write" in (permissions.get("contents"), permissions.get("packages")):
        return "it may publish"
    if (machine := expand(job["runs-on"], context)) != "ubuntu-24.04":
        return f"it needs {machine}"
    return "it would run this program again" if context["matrix"].get("suite") == "workflows" else None


def run_workflow(path: str, names: list[str], inputs: Table, options: argparse.Namespace) -> Iterator[tuple[str, ...]]:
    """Yields a row of the report for each job."""
    workflow = yaml.safe_load(committed(path))
    # YAML reads the key `on` as true.
    declared = (workflow.pop(True).get("workflow_call") or {}).get("inputs", {})
    check_keys(workflow, "name permissions concurrency env jobs")
    jobs, sha = workflow["jobs"], host("git", "rev-parse", "HEAD")
    check_keys(dict.fromkeys(names), " ".join(jobs))
    needs: Table = {}
    failed: set[str] = set()
    shared = {
        "github": {"sha": sha, "ref_type": "branch", "ref_name": "main", "repository": "Owner/rusd", "server_url": "https://example.invalid"},
        "inputs": {name: each.get("default", "") for name, each in declared.items()} | inputs, "needs": needs, "runner": {"temp": TEMP},
        "fromJSON": json.loads, "hashFiles": lambda *paths: hashlib.sha256(host("git", "ls-files", "-s", *paths).encode()).hexdigest(),
    }
    for name, job in jobs.items():
        # Outputs are not kept between runs, so a job that has some always runs.
        if names and name not in names and "outputs" not in job:
            continue
        check_keys(job, "name needs if runs-on strategy env steps outputs uses with continue-on-error permissions environment timeout-minutes")
        needed = job.get("needs", [])
        is_blocked = not failed.isdisjoint([needed] if isinstance(needed, str) else needed)
        if not is_due(job, shared, is_blocked):
            failed.add(name)
            yield f"{workflow['name']} {name}", "not run: its condition is false, or a job that it needs has not passed"
        elif "uses" in job:
            for row in run_workflow(job["uses"], [], expand(job.get("with", {}), shared), options):
                failed.update([name] if row[1].startswith("FAILED") else [])
                yield row
        for matrix in [] if name in failed or "uses" in job else combinations(job, shared, dict(options.matrix)):
            title = " ".join([workflow["name"], name, *itertools.islice(matrix.values(), 1)])
            context = shared | {"matrix": matrix, "steps": {step.get("id"): {"outputs": {}} for step in job["steps"]}}
            context["env"] = expand(workflow.get("env", {}) | job.get("env", {}), context)
            if reason := refusal(job, context, job.get("permissions", workflow["permissions"])):
                yield title, f"not run: {reason}"
                continue
            print(f"=== {title}")
            start = time.monotonic()
            with boot(options.tools) as runner:
                result = run_steps(runner, job, context, options.stop_before)
            if runner.disk > DISK_GB * 1e9 or runner.memory > MEMORY_GB * 1e9:
                result = f"FAILED by its size; the steps {result}"
            if result == "passed":
                needs[name] = {"outputs": expand(job.get("outputs", {}), context)}
            elif result.startswith("FAILED") and expand(job.get("continue-on-error"), context):
                result = f"tolerated: {result}"
            elif result.startswith("FAILED"):
                failed.add(name)
            yield (title, result, f"disk {runner.disk / 1e9:.2f} of {DISK_GB} GB", f"memory {runner.memory / 1e9:.2f} of {MEMORY_GB} GB",
                   f"{time.monotonic() - start:.0f} s")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("workflow")
    parser.add_argument("jobs", nargs="*")
    parser.add_argument("--matrix", metavar="KEY=VALUE", action="append", default=[], type=lambda text: text.split("=", 1))
    parser.add_argument("--program", type=Path, help="a binary that becomes the artifact program-amd64")
    parser.add_argument("--tools", type=Path, help="a directory that becomes tools/bin, as after a cache hit")
    parser.add_argument("--stop-before", metavar="STEP", help="ends a job before the step of this name")
    options = parser.parse_args()
    if os.geteuid():
        sys.exit("run-workflow: it needs root")
    ARTIFACTS.mkdir(parents=True, exist_ok=True)
    if options.program:
        host("tar", "-chf", ARTIFACTS / "program-amd64.tar", "--mode=644", "--transform=s|.*|amd64/rusd|", "-P", options.program.resolve())
    rows = list(run_workflow(f".github/workflows/{options.workflow}.yml", options.jobs, {}, options))
    print("", *(" | ".join(row) for row in rows), sep="\n")
    sys.exit(any(row[1].startswith("FAILED") for row in rows) or all(row[1].startswith("not run") for row in rows))


if __name__ == "__main__":
    sys.stdout.reconfigure(line_buffering=True)  # type: ignore[union-attr]
    main()
