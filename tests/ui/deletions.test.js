// The Deletions view, and the commands that it offers.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { open, start } from "./browser.js";
import { cluster } from "./member.js";
import { configMap, metadata, object } from "./objects.js";

const [[member], browser] = await Promise.all([cluster(["alfa"]), start()]);
after(() => browser.close());

/** @param {string} name */
const namespace = (name) => object("v1", "Namespace", [metadata("", name)]);
/** @param {string} key */
const exists = async (key) => (await member.call("kv/range", { key: btoa(key) })).count === "1";

/** @param {Record<string, Buffer | string>} pairs */
async function putAndDelete(pairs) {
	for (const [key, value] of Object.entries(pairs)) await member.put(key, value);
	for (const key of Object.keys(pairs)) await member.delete(key);
}

test("deletions are grouped by namespace, and the commands restore them", async (t) => {
	for (const prefix of ["/registry", "/other"]) await member.put(`${prefix}/namespaces/kube-system`, namespace("kube-system"));
	await member.put("/other/namespaces/shop", namespace("shop"));
	await putAndDelete({
		"/registry/namespaces/shop": namespace("shop"),
		"/registry/configmaps/shop/a": configMap("shop", "a", { a: "1" }),
		"/registry/configmaps/shop/b": configMap("shop", "b", { b: "2" }),
		"/registry/events/shop/a.1": object("v1", "Event", [metadata("shop", "a.1")]),
		"/other/configmaps/shop/c": configMap("shop", "c", { c: "3" }),
	});
	const page = await open(t, browser, `${member.url}/ui#deletions`);
	const groups = page.getByRole("region", { name: "Namespace shop" });
	await groups.first().getByText("configmaps 2 · namespaces 1").waitFor();
	const commands = await groups.locator("code:visible").allInnerTexts();
	assert.deepEqual(commands, ["rusd undo --namespace=shop", "rusd undo --etcd-prefix=/other/ --namespace=shop --object=configmaps/c"]);

	await groups.first().getByText("Objects", { exact: true }).click();
	await page.getByRole("link", { name: "configmaps/b" }).click();
	await page.getByRole("region", { name: "Value contents" }).getByText('b: "2"').waitFor();
	await page.getByText("The key has been deleted since.").waitFor();

	for (const command of commands) await member.run(`${command} --yes`);
	await page.getByRole("link", { name: "Deletions" }).click();
	await page.getByText("No deleted keys in the history.").waitFor();
});

test("a key stays one word in its command", async (t) => {
	const keys = ["/a/it's  $(echo x); <b>", "/b/two\nlines'\\", "-c/dash", "/d e/1", "/d e/2"];
	await putAndDelete(Object.fromEntries(keys.map((key) => [key, "value"])));
	const page = await open(t, browser, `${member.url}/ui#deletions`);
	await page.getByRole("region", { name: "/d e/" }).waitFor();
	for (const command of await page.locator(".command code:visible").allInnerTexts())
		await member.run(command.replace("undo", "undo --yes"));
	for (const key of keys) assert.ok(await exists(key), key);
});

test("the command fits the state of the namespace", async (t) => {
	const key = "/registry/namespaces/mail";
	await member.put(key, namespace("mail"));
	const maps = Object.fromEntries(["a", "b"].map((name) => [`/registry/configmaps/mail/${name}`, configMap("mail", name, {})]));
	await putAndDelete(maps);
	const page = await open(t, browser, `${member.url}/ui#deletions?prefix=/registry/configmaps/`);
	const command = page.locator(".command code:visible");
	assert.match(await command.innerText(), /^rusd undo --namespace=mail --to-revision=\d+$/);
	await member.run(`${await command.innerText()} --yes`);
	for (const map of Object.keys(maps)) assert.ok(await exists(map), map);

	await putAndDelete(maps);
	const marked = { apiVersion: "v1", kind: "Namespace", metadata: { name: "mail", deletionTimestamp: "2026-01-01T00:00:00Z" } };
	for (const [state, value] of Object.entries({ terminating: JSON.stringify(marked), deleted: null, recreated: namespace("mail") })) {
		await (value ? member.put(key, value) : member.delete(key));
		await page.reload();
		await page.getByText(state, { exact: true }).waitFor();
		assert.equal(await command.innerText(), "rusd undo --namespace=mail", state);
	}
});

test("compacted deletions are not offered", async (t) => {
	await member.put("/old", "1");
	const { revision } = (await member.delete("/old")).header;
	await member.call("kv/compaction", { revision });
	const page = await open(t, browser, `${member.url}/ui#deletions`);
	await page.getByText(`Deletions up to revision ${revision} are compacted`).waitFor();
	await page.getByText("No deleted keys in the history.").waitFor();
});
