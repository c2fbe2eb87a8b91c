// The views of leases, locks, users, limits and backups.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { open, signIn, start } from "./browser.js";
import { cluster } from "./member.js";

const [[member], browser] = await Promise.all([cluster(["alfa"], "--rusd-backup-dir=/dev/null/backups"), start()]);
after(() => browser.close());
const base64 = (/** @type {string} */ text) => Buffer.from(text).toString("base64");

for (let id = 1; id <= 30; id += 1) await member.call("lease/grant", { ID: id, TTL: 3600 });
for (const lease of [26, 2, 11]) await member.call("kv/put", { key: base64(`<b>job/${lease.toString(16)}`), lease });
await member.call("election/campaign", { name: base64("scheduler"), lease: 12, value: base64("<i>host-7") });
await member.call("rusd/limits/set", { limits: [{ kind: "SIZE", prefix: base64("/shop/"), most: 2048 }] });
await member.call("auth/role/add", { name: "shop" });
await member.call("auth/role/grant", { name: "shop", perm: { key: base64("/shop/"), range_end: base64("/shop0") } });
for (const [name, role] of Object.entries({ root: "root", clerk: "shop" })) {
	await member.call("auth/user/add", { name, password: "secret" });
	await member.call("auth/user/grant", { user: name, role });
}
await member.call("auth/enable");

test("root sees leases, locks, users, limits and failing backups", async (t) => {
	const page = await open(t, browser, `${member.url}/ui#leases`);
	await signIn(page, "root", "secret");
	const cells = async (/** @type {string} */ name) => {
		const table = page.getByRole("table", { name });
		await table.waitFor();
		return table.locator("td").allInnerTexts();
	};
	assert.deepEqual(await cells("Locks"), ["<b>job", "<b>job/1a", "<b>job/2\n<b>job/b", "scheduler", "<i>host-7\nscheduler/c", ""]);
	assert.equal((await cells("Leases")).length, 25 * 4);
	await page.getByRole("link", { name: "Next" }).click();
	await page.getByText("Page 2 of 2.").waitFor();
	assert.deepEqual((await cells("Leases")).slice(2, 5), ["60 min", "<b>job/1a", "1b"]);

	await page.getByRole("link", { name: "Users" }).click();
	assert.deepEqual(await cells("Users"), ["clerk", "shop", "root", "root"]);
	assert.deepEqual(await cells("Roles"), ["shop", "read /shop/…"]);
	await page.getByRole("link", { name: "Limits" }).click();
	assert.deepEqual(await cells("Limits"), ["Size of prefix", "/shop/", "0 B", "2 KiB", "0"]);
	await page.getByRole("link", { name: "Backups" }).click();
	await page.getByText("failed since this member started").waitFor();
	await page.getByText("Continuous backup is off.").waitFor();
});

test("other users are denied", async (t) => {
	for (const view of ["deletions", "leases", "users", "limits"]) {
		const page = await open(t, browser, `${member.url}/ui#${view}`);
		await signIn(page, "clerk", "secret");
		await page.getByText("Permission denied.").waitFor();
		assert.equal(await page.getByRole("table").count(), 0, view);
	}
});
