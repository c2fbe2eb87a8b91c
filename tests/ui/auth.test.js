// The web UI with authentication enabled: users see and change only what their roles permit.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { open, signIn, start } from "./browser.js";
import { cluster } from "./member.js";

const [[member], browser] = await Promise.all([cluster(["alfa"], "--rusd-ui-edit"), start()]);
after(() => browser.close());
const base64 = (/** @type {string} */ text) => Buffer.from(text).toString("base64");

await member.put("/config/shop/web.yaml", "workers: 2\nlog: info\n");
await member.put("/config/shop/old", "1");
await member.put("/secret", "x");
await member.call("auth/role/add", { name: "shop" });
const range = { key: base64("/config/shop/"), range_end: base64("/config/shop0") };
await member.call("auth/role/grant", { name: "shop", perm: { permType: "READWRITE", ...range } });
for (const [name, password, role] of [
	["root", "r", "root"],
	["clerk", "correct", "shop"],
]) {
	await member.call("auth/user/add", { name, password });
	await member.call("auth/user/grant", { user: name, role });
}
await member.call("auth/enable");

test("nothing is shown before sign-in, and only permitted keys after it", async (t) => {
	const page = await open(t, browser, `${member.url}/ui#keys`);
	await page.getByRole("heading", { name: "Sign in" }).waitFor();
	assert.equal(await page.getByText("/config").count(), 0);
	await signIn(page, "clerk", "wrong");
	await page.getByRole("alert").filter({ hasText: "Invalid username or password." }).waitFor();

	await signIn(page, "clerk", "correct");
	await page.getByText("Permission denied. clerk can read:").waitFor();
	await page.getByRole("link", { name: "/config/shop/…" }).click();
	await page.getByRole("link", { name: "/config/shop/web.yaml" }).waitFor();

	await page.getByRole("link", { name: "Cluster" }).click();
	await page.getByRole("heading", { name: "Cluster healthy" }).waitFor();
	await page.getByRole("link", { name: "Clients" }).click();
	await page.getByText("Permission denied.").waitFor();
	await page.getByRole("heading", { name: "Clients of alfa" }).waitFor();
	assert.equal(await page.getByText("No recent slow requests.").count(), 0, "a denied view must not look empty");

	await page.getByRole("button", { name: "Sign out" }).click();
	await page.getByRole("heading", { name: "Sign in" }).waitFor();
});

test("keys can be edited and deleted, and concurrent writes are not overwritten", async (t) => {
	const page = await open(t, browser, `${member.url}/ui#key?name=/config/shop/web.yaml`);
	await signIn(page, "clerk", "correct");
	await page.getByRole("button", { name: "Edit" }).click();
	const field = page.getByLabel("New value");
	assert.equal(await field.inputValue(), "workers: 2\nlog: info\n");
	await field.fill("workers: 3\nlog: info\n");
	await page.getByRole("button", { name: "Save" }).click();
	const difference = page.getByRole("region", { name: /^Diff at revision/ }).first();
	assert.equal(await difference.innerText(), "- workers: 2\n+ workers: 3\n  log: info");

	await page.getByRole("button", { name: "Edit" }).click();
	member.token = (await member.call("auth/authenticate", { name: "root", password: "r" })).token;
	await member.put("/config/shop/web.yaml", "workers: 9\n");
	await field.fill("workers: 4\n");
	await page.getByRole("button", { name: "Save" }).click();
	await page.getByRole("alert").filter({ hasText: "Write conflict: the key was modified after it was read." }).waitFor();

	await page.goto(`${member.url}/ui#key?name=/config/shop/old`);
	await page.getByRole("button", { name: "Delete" }).click();
	await page.getByRole("button", { name: "Delete key" }).click();
	await page.getByText("Key not found.").waitFor();
	const { count } = await member.call("kv/range", { key: base64("/config/shop/old") });
	assert.equal(count, undefined);

	await page.goto(`${member.url}/ui#keys?prefix=/config/shop/new`);
	await page.getByRole("link", { name: "Create key /config/shop/new" }).click();
	await page.getByRole("button", { name: "Create" }).click();
	await page.getByLabel("New value").fill("first");
	await page.getByRole("button", { name: "Save" }).click();
	await page.getByRole("region", { name: "Value contents" }).getByText("first").waitFor();
});
