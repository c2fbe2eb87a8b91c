// The key views: a large key space (size set by KEYS), search, value formats and history.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { open, signIn, start } from "./browser.js";
import { cluster as members } from "./member.js";
import { configMap, object, secret } from "./objects.js";
import { cluster, fill } from "./store.js";

const KEYS = Number(process.env.KEYS ?? 20_000);
/** Markup with a visible effect if it is ever parsed as HTML. */
const MARKUP = `<img src=x onerror="document.title='hit'"><b>`;

const [[member], browser] = await Promise.all([members(["alfa"]), start()]);
after(() => browser.close());
const call = member.call.bind(member);
await fill(call, cluster());
await fill(call, many());

function* many() {
	for (let at = 0; at < KEYS; at += 1) {
		const name = String(at).padStart(8, "0");
		yield/** @type {[string, string]} */ ([`/many/${name.slice(0, 4)}/${name}`, at === KEYS - 1 ? "a needle" : `hay ${name}`]);
	}
}

test("all views load with many keys", async (t) => {
	await visitAll(t, await open(t, browser, `${member.url}/ui`));
});

/** @param {import("node:test").TestContext} t @param {import("playwright-core").Page} page */
async function visitAll(t, page) {
	await page.getByRole("heading", { name: "Cluster healthy" }).waitFor();
	for (const [view, ready] of [
		[
			"Prefixes",
			page
				.getByRole("group", { name: /^Treemap/ })
				.getByRole("link")
				.first(),
		],
		["Keys", page.getByRole("list", { name: "Search results" }).getByRole("listitem").first()],
		["Deletions", page.getByRole("heading", { name: "Recent deletions" })],
		["Clients", page.getByRole("table", { name: "Clients" })],
		["Cluster", page.getByRole("table", { name: "Members", exact: true })],
	]) {
		const begin = performance.now();
		await page
			.getByRole("navigation")
			.getByRole("link", { name: /** @type {string} */ (view) })
			.click();
		await /** @type {import("playwright-core").Locator} */ (ready).waitFor();
		t.diagnostic(`${view} took ${Math.round(performance.now() - begin)} ms with ${KEYS} keys`);
	}
}

test("a search covers keys and values, and can be stopped", async (t) => {
	const page = await open(t, browser, `${member.url}/ui#keys`);
	const status = page.getByRole("status");
	const found = page.getByRole("list", { name: "Search results" }).getByRole("listitem");
	await page.getByLabel("Value contains").fill("NEEDLE");
	await page.getByRole("button", { name: "Search", exact: true }).click();
	await status.filter({ hasText: /^1 found · .* Search complete\.$/ }).waitFor();
	assert.match(await found.innerText(), /^\/many\/\d+\/\d+\n/);
	assert.equal(await found.locator("mark").innerText(), "needle");

	await page.getByLabel("Value contains").fill("");
	await page.getByLabel("Prefix", { exact: true }).fill("/registry/pods/shop/");
	await page.getByLabel("Key contains").fill("Web");
	await page.keyboard.press("Enter");
	await status.filter({ hasText: /^15 found · 120 keys searched/ }).waitFor();

	// A slow network, or a million keys.
	const network = await page.context().newCDPSession(page);
	await network.send("Network.emulateNetworkConditions", {
		offline: false,
		latency: 60_000,
		downloadThroughput: -1,
		uploadThroughput: -1,
	});
	await page.getByLabel("Key contains").fill("");
	await page.keyboard.press("Enter");
	await page.getByRole("button", { name: "Stop" }).click();
	await status.filter({ hasText: "Stopped." }).waitFor();
	await network.send("Network.emulateNetworkConditions", { offline: false, latency: 0, downloadThroughput: -1, uploadThroughput: -1 });
	await page.getByRole("button", { name: "Continue search" }).click();
	await status.filter({ hasText: "More keys may match." }).waitFor();
	assert.equal(await found.count(), 100);
});

test("markup in keys and values is text", async (t) => {
	await member.put(`/markup/${MARKUP}`, `first\n${MARKUP}`);
	await member.put(`/markup/${MARKUP}`, `second\n${MARKUP}`);
	const page = await open(t, browser, `${member.url}/ui#keys?prefix=/markup/`);
	const link = page.getByRole("link", { name: MARKUP });
	await link.waitFor();
	await page.getByText(`second ${MARKUP}`).waitFor();
	await link.click();
	await page.getByRole("region", { name: "Value contents" }).getByText(MARKUP).waitFor();
	await page.getByRole("region", { name: /^Diff/ }).waitFor();
	await page.getByRole("link", { name: "/markup/" }).click();
	await link.waitFor();
	await page.goto(`${member.url}/ui#prefixes?prefix=/markup/`);
	await page.getByRole("table").getByRole("link", { name: MARKUP }).waitFor();
	await page.getByRole("link", { name: "Clients" }).click();
	await page.getByRole("heading", { name: "Clients of alfa" }).waitFor();
	assert.equal(await page.title(), "Clients – alfa");
});

test("Kubernetes objects are decoded, and secrets are hidden until revealed", async (t) => {
	const page = await open(t, browser, `${member.url}/ui#keys?prefix=/registry/pods/shop/&name=checkout`);
	await page.getByRole("list", { name: "Search results" }).getByRole("link").first().click();
	const text = page.getByRole("region", { name: "Value contents" });
	await text.waitFor();
	const begin = /^apiVersion: v1\nkind: Pod\nmetadata:\n( {2}.*\n)+ {2}name: checkout-\w+-\w+\n {2}namespace: shop\n/;
	assert.match(await text.innerText(), begin);
	assert.match(
		await text.innerText(),
		/\n {2}containers:\n {2}- env:\n {4}- name: LOG_LEVEL\n {6}value: info\n {4}image: registry\.example\.com\/checkout:2\.\d\.1\n/,
	);

	await page.goto(`${member.url}/ui#keys?prefix=/registry/secrets/shop/`);
	await page.getByRole("list", { name: "Search results" }).getByRole("link").first().click();
	await page.getByText("Secret value hidden.").waitFor();
	assert.equal(await page.getByText("token:").count(), 0);
	await page.getByRole("button", { name: "Reveal" }).click();
	await text.getByText("token:").waitFor();
});

test("a key's history shows diffs, back to the last compaction", async (t) => {
	const name = "/config/limits.json";
	for (const burst of [10, 20, 30, 40]) await member.put(name, JSON.stringify({ burst, big: 1, paths: ["/a", "/b"] }));
	const page = await open(t, browser, `${member.url}/ui#key?name=${name}`);
	const changes = page.getByRole("region", { name: /^Diff/ });
	await page.getByText("Key created.").waitFor();
	assert.equal(await changes.count(), 3);
	assert.equal(await changes.first().innerText(), '  {\n-   "burst": 30,\n+   "burst": 40,\n    "big": 1,\n    "paths": [\n⋯');

	const { kvs } = await member.call("kv/range", { key: Buffer.from(name).toString("base64") });
	await member.call("kv/compaction", { revision: String(Number(kvs[0].mod_revision) - 1) });
	await page.reload();
	await page.getByText("Earlier revisions have been compacted.").waitFor();
	assert.equal(await changes.count(), 1);
});

test("folders lead to keys, a page at a time", async (t) => {
	const page = await open(t, browser, `${member.url}/ui#keys`);
	const rows = page.getByRole("listitem");
	for (const name of ["/registry/", "pods/", "shop/"]) await rows.getByRole("link", { name, exact: true }).click();
	await page.getByRole("status").getByText("120 keys").waitFor();
	assert.equal(await rows.getByText("Pod", { exact: true }).count(), 100);
	await page.getByRole("link", { name: "Next page" }).click();
	await page.getByRole("link", { name: "First page" }).waitFor();
	assert.equal(await rows.count(), 20);
	await page.getByRole("link", { name: "pods/", exact: true }).click();
	await rows.filter({ hasText: "payments/" }).getByText("60 keys").waitFor();
});

test("any two versions can be compared, across a deletion and with their times", async (t) => {
	const name = "/config/mode";
	const revisions = [];
	for (let at = 0; at < 12; at += 1)
		revisions.push((await (at === 9 ? member.delete(name) : member.put(name, `mode ${at}`))).header.revision);
	const page = await open(t, browser, `${member.url}/ui#key?name=${name}`);
	await page.getByText("Key deleted.").waitFor();
	await page.getByLabel("From revision").selectOption(revisions[1]);
	await page.getByLabel("To revision").selectOption(revisions[10]);
	await page
		.getByRole("heading", { name: /^Revision .* (about|by) .*\d\d:\d\d:\d\d, \d+ s ago$/ })
		.first()
		.waitFor();
	await page.getByRole("button", { name: "Compare" }).click();
	assert.equal(await page.getByRole("region", { name: "Comparison" }).innerText(), "- mode 1\n+ mode 10");

	await call("kv/compaction", { revision: revisions[8] });
	await page.getByRole("button", { name: "Load earlier revisions" }).click();
	await page.getByText("Earlier revisions have been compacted.").waitFor();
	assert.equal(await page.getByRole("listitem").count(), 4);
});

test("a diff omits managedFields and names the manager", async (t) => {
	const name = "/registry/example.com/widgets/shop/w";
	for (const [size, manager] of ["helm", "kubectl-edit"].entries()) {
		const managedFields = [{ manager, operation: "Update", fieldsV1: { "f:spec": { "f:size": {} } } }];
		const metadata = { name: "w", namespace: "shop", managedFields };
		await member.put(name, JSON.stringify({ apiVersion: "example.com/v1", kind: "Widget", metadata, spec: { size } }));
	}
	const page = await open(t, browser, `${member.url}/ui#key?name=${name}`);
	await page.getByText("1 line added, 1 removed · changed by kubectl-edit").waitFor();
	assert.equal(await page.getByText("f:size").count(), 0);
	await page.getByLabel("Show managedFields").check();
	await page.getByRole("region", { name: "Value contents" }).getByText("f:size").waitFor();
	await page.getByText("1 line added, 1 removed · changed by kubectl-edit").waitFor();
});

test("a Secret under any key is hidden in previews, matches and diffs", async (t) => {
	const padding = "x".repeat(300);
	const values = ["hunter1", "hunter2"];
	for (const token of values) await member.put("/copies/one", secret("shop", "db", { padding, token }));
	await member.put(
		"/copies/two",
		JSON.stringify({ data: { token: "hunter3", padding }, apiVersion: "v1", kind: "Secret", metadata: {} }),
	);
	const page = await open(t, browser, `${member.url}/ui`);
	const staysHidden = async (/** @type {string} */ view, /** @type {string} */ ready) => {
		await page.goto(`${member.url}/ui#${view}`);
		await page.getByText(ready).waitFor();
		assert.doesNotMatch(await page.content(), new RegExp(`hunter|${btoa("hunter")}`), view);
	};
	await staysHidden("keys?prefix=/copies/", "2 keys,");
	await staysHidden("keys?prefix=/copies/&value=token", "2 found");
	await staysHidden("key?name=/copies/one", "(hidden, changed)");
	await member.delete("/copies/one");
	await page.reload();
	await staysHidden("key?name=/copies/one", "(hidden, changed)");
	await page.getByRole("button", { name: "Reveal" }).click();
	for (const token of values) await page.getByRole("region", { name: /^Diff/ }).getByText(btoa(token)).waitFor();
});

test("unknown, damaged, encrypted and long objects are shown", async (t) => {
	const unknown = object("example.com/v1", "Thing", [
		[1, [[1, "x"]]],
		[7, 5],
	]);
	/** @type {[Buffer | string, string][]} */
	const cases = [
		[unknown, "unknown field 7: 5"],
		[unknown.subarray(0, 30), "000000 6b 38 73 00"],
		["k8s:enc:aescbc:v1:key1:abc", "encrypted by Kubernetes (aescbc:v1:key1)"],
		[configMap("shop", "long", { text: "line\n".repeat(150_000) }), "Show all 150,0"],
	];
	const page = await open(t, browser, `${member.url}/ui`);
	for (const [at, [value, text]] of cases.entries()) {
		await member.put(`/odd/${at}`, value);
		await page.goto(`${member.url}/ui#key?name=/odd/${at}`);
		await page.getByText(text).waitFor();
	}
});

test("binary keys and values are displayed and linked", async (t) => {
	const key = Buffer.from([0x2f, 0xff, 0x00, 0x0a, 0x25, 0x5c]);
	await member.call("kv/put", { key: key.toString("base64"), value: Buffer.from([0, 1, 0xfe, 0x41]).toString("base64") });
	const page = await open(t, browser, `${member.url}/ui#keys?prefix=/%ff`);
	await page.getByRole("link", { name: "/\\xff\\u{0}\\n%\\\\" }).click();
	await page.getByText("000000  00 01 fe 41").waitFor();
	assert.match(await page.getByRole("region", { name: "Value contents" }).innerText(), /···A\n$/);
});

// This test must be last, because it enables authentication.
test("all views load with many keys and authentication enabled", async (t) => {
	await call("auth/user/add", { name: "root", password: "r" });
	await call("auth/user/grant", { user: "root", role: "root" });
	await call("auth/enable");
	const page = await open(t, browser, `${member.url}/ui`);
	await signIn(page, "root", "r");
	await visitAll(t, page);
});
