// Starts members for a test, and stops them when it exits.

import { execFile, spawn } from "node:child_process";
import { closeSync, mkdtempSync, openSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as wait } from "node:timers/promises";
import { promisify } from "node:util";
import { serve } from "./serve.js";

export const BINARY = process.env.RUSD_BIN ?? new URL("../../target/debug/rusd", import.meta.url).pathname;
/** Each member takes the next three ports: client, peer and `serve.js`. */
let port = Number(process.env.UI_PORT ?? 2900);
/** Whether to test the UI files in the working tree instead of those embedded in the binary. */
const isLive = process.env.UI_LIVE === "1";
const TIMEOUT_MILLIS = 30_000;

/** Child processes to kill on exit. @type {Set<import("node:child_process").ChildProcess>} */
const running = new Set();
const home = mkdtempSync(join(tmpdir(), "rusd-ui-"));
process.on("exit", () => {
	for (const child of running) child.kill("SIGKILL");
	rmSync(home, { recursive: true, maxRetries: 10 });
});
for (const signal of /** @type {const} */ (["SIGINT", "SIGTERM"])) process.on(signal, () => process.exit(1));

/**
 * Starts a cluster and waits until all members are healthy. They exit with this process.
 * @param {string[]} names @param {string[]} flags
 */
export async function cluster(names, ...flags) {
	const members = names.map((name) => new Member(name, flags));
	const all = members.map(({ name, peer }) => `${name}=${peer}`).join(",");
	await Promise.all(members.map((member) => member.start(all)));
	return members;
}

export class Member {
	/** @param {string} name @param {string[]} flags */
	constructor(name, flags) {
		this.name = name;
		this.client = `http://127.0.0.1:${port}`;
		this.peer = `http://127.0.0.1:${port + 1}`;
		this.front = port + 2;
		port += 3;
		/** Base URL of the web UI. */
		this.url = isLive ? `http://127.0.0.1:${this.front}` : this.client;
		this.log = join(home, `${name}.log`);
		this.flags = [
			`--name=${name}`,
			`--data-dir=${join(home, name)}`,
			`--listen-client-urls=${this.client}`,
			`--advertise-client-urls=${this.client}`,
			`--listen-peer-urls=${this.peer}`,
			`--initial-advertise-peer-urls=${this.peer}`,
			...flags,
		];
		this.all = "";
		this.token = "";
		/** @type {import("node:child_process").ChildProcess | null} */
		this.process = null;
	}

	/** @param {string} [all] the members of the new cluster */
	async start(all = this.all) {
		if (isLive && !this.all) (await serve(this.front, this.client)).unref();
		this.all = all;
		const isTaken = await fetch(this.client).then(Boolean, () => false);
		if (isTaken) throw new Error(`${this.client} is already in use: choose other ports with UI_PORT`);
		const log = openSync(this.log, "a");
		// The kernel kills the member if this process dies without cleaning up.
		const command = ["--pdeathsig", "KILL", BINARY, ...this.flags, `--initial-cluster=${all}`];
		const child = spawn("setpriv", command, { stdio: ["ignore", log, log] });
		closeSync(log);
		running.add(child);
		child.on("error", (error) => writeFileSync(this.log, String(error)));
		this.process = child;
		await this.until(`${this.name} is healthy`, async () => (await fetch(`${this.client}/health`)).ok);
		// From here on the child must not keep Node from exiting.
		child.unref();
	}

	/** Kills the member and keeps its data. */
	async stop() {
		const child = this.process;
		if (!child) return;
		const ended = new Promise((resolve) => child.once("close", resolve));
		child.ref();
		child.kill("SIGKILL");
		await ended;
		running.delete(child);
	}

	/**
	 * Calls the JSON gateway.
	 * @param {string} path @param {object} [request] @returns {Promise<any>}
	 */
	async call(path, request = {}) {
		const headers = { "Content-Type": "application/json", ...(this.token && { Authorization: this.token }) };
		const response = await fetch(`${this.client}/v3/${path}`, { method: "POST", headers, body: JSON.stringify(request) });
		const text = await response.text();
		if (!response.ok) throw new Error(`${path}: ${text}`);
		return JSON.parse(text);
	}

	/** @param {string} key @param {string | Buffer} value */
	put(key, value) {
		const [name, text] = [key, value].map((bytes) => Buffer.from(bytes).toString("base64"));
		return this.call("kv/put", { key: name, value: text });
	}

	/** @param {string} key */
	delete(key) {
		return this.call("kv/deleterange", { key: Buffer.from(key).toString("base64") });
	}

	/** Runs a shell command in which `rusd` talks to this member. @param {string} command */
	run(command) {
		const env = { ...process.env, BINARY, ETCDCTL_ENDPOINTS: this.client };
		return promisify(execFile)("bash", ["-c", `rusd() { "$BINARY" "$@"; }; ${command}`], { env });
	}

	/** @param {string} what @param {() => Promise<boolean>} holds */
	async until(what, holds) {
		const end = Date.now() + TIMEOUT_MILLIS;
		while (!(await holds().catch(() => false))) {
			const isOver = Date.now() > end || this.process?.exitCode !== null;
			if (isOver) throw new Error(`condition not met: ${what}. Log of ${BINARY}:\n${readFileSync(this.log, "utf8").slice(-4000)}`);
			await wait(50);
		}
	}
}
