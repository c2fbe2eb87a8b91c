// Pages of other origins, and `rusd ui`.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:http";
import { after, test } from "node:test";
import { open, start } from "./browser.js";
import { BINARY, cluster } from "./member.js";

/** Serves an empty page, and returns its origin. */
async function site() {
	const server = createServer((_, response) => response.setHeader("Content-Type", "text/html").end());
	await once(server.listen(0, "127.0.0.1").unref(), "listening");
	return `http://127.0.0.1:${/** @type {import("node:net").AddressInfo} */ (server.address()).port}`;
}

const [listed, foreign] = [await site(), await site()];
const [member] = await cluster(["origins"], `--cors=${listed}`);
const browser = await start();
after(() => browser.close());

test("only a listed origin can write or open a WebSocket", async () => {
	const page = await browser.newPage();
	for (const origin of [listed, foreign]) {
		await page.goto(origin);
		const isOpen = await page.evaluate(async (url) => {
			await fetch(`${url}/v3/kv/put`, {
				method: "POST",
				mode: "no-cors",
				body: JSON.stringify({ key: btoa(location.origin) }),
			}).catch(() => null);
			const socket = new WebSocket(`${url.replace("http", "ws")}/v3/watch`);
			return new Promise((resolve) => {
				socket.onopen = () => resolve(true);
				socket.onerror = () => resolve(false);
			});
		}, member.client);
		const { kvs } = await member.call("kv/range", { key: btoa(origin) });
		assert.deepEqual([Boolean(kvs), isOpen], [origin === listed, origin === listed], origin);
	}
});

test("rusd ui serves the views, and text that changes direction is escaped", async (t) => {
	const key = "/registry/pods/a\u202eb/web";
	await member.put(key, JSON.stringify({ apiVersion: "v1", kind: "Pod", metadata: { name: "c\u202ed" } }));
	await member.delete(key);
	const ui = spawn("setpriv", ["--pdeathsig", "KILL", BINARY, "ui", `--endpoints=${member.client}`]);
	t.after(() => ui.kill());
	const page = await open(t, browser, String(await once(ui.stdout, "data")).trim());
	await page.getByRole("link", { name: "Deletions", exact: true }).click();
	await page.getByText("Namespace a\\u{202e}b").first().waitFor();
	await page.locator("a[href*='revision']").first().dispatchEvent("click");
	await page.getByText("c\\u{202e}d").first().waitFor();
});
