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

test("accidents come first, and their commands undo them", async (t) => {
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
	const groups = page.getByRole("region", { name: "Namespace shop", exact: true });
	await groups.first().getByText("configmaps 2 · namespaces 1").waitFor();
	const commands = await page.locator(".command code:visible").allInnerTexts();
	assert.match(commands.join(), /^rusd undo --accident=\d+,rusd undo --etcd-prefix=\/other\/ --accident=\d+$/);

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

test("a mark is an accident, and the work of a controller is none", async (t) => {
	/** @param {string} kind @param {object} more */
	const json = (kind, more) => JSON.stringify({ apiVersion: "v1", kind, metadata: { name: "a", namespace: "shop", ...more } });
	const claim = "/registry/persistentvolumeclaims/shop/a";
	await member.put(claim, json("PersistentVolumeClaim", {}));
	await member.put(claim, json("PersistentVolumeClaim", { deletionTimestamp: "2026-01-01T00:00:00Z" }));
	await putAndDelete({ "/registry/pods/shop/a": json("Pod", { ownerReferences: [{ kind: "Job", uid: "1", controller: true }] }) });
	const page = await open(t, browser, `${member.url}/ui#deletions`);
	const accidents = page.getByRole("region", { name: "Accident:" });
	await accidents.getByText("Still Terminating: PersistentVolumeClaim shop/a.").waitFor();
	assert.equal(await accidents.count(), 1);
});

test("a history hides changes of status, and reverts the others", async (t) => {
	const key = "/registry/deployments/shop/web";
	const base = { apiVersion: "apps/v1", kind: "Deployment", metadata: { name: "web", namespace: "shop", uid: "1" } };
	for (let step = 0; step < 14; step++)
		await member.put(key, JSON.stringify({ ...base, spec: { image: step ? "bad" : "good" }, status: { step } }));
	const page = await open(t, browser, `${member.url}/ui#key?name=${key}`);
	await page.getByLabel("Hide changes of status alone").check();
	const command = await page.locator(".history .command code").innerText();
	assert.equal(await page.locator(".history > li").count(), 2);
	await member.run(`${command} --yes`);
	const { kvs } = await member.call("kv/range", { key: btoa(key) });
	assert.deepEqual(JSON.parse(atob(kvs[0].value)), { ...base, spec: { image: "good" }, status: { step: 13 } });
});

test("compacted deletions are not offered", async (t) => {
	await member.put("/old", "1");
	const { revision } = (await member.delete("/old")).header;
	await member.call("kv/compaction", { revision });
	const page = await open(t, browser, `${member.url}/ui#deletions`);
	await page.getByText(`Deletions up to revision ${revision} are compacted`).waitFor();
	await page.getByText("No deleted keys in the history.").waitFor();
});
