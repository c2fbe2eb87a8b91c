// The Backups view with continuous backup.

import assert from "node:assert/strict";
import { mkdtempSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { open, start } from "./browser.js";
import { cluster } from "./member.js";

const home = mkdtempSync(join(tmpdir(), "rusd-ui-bucket-"));
const bucket = join(home, "bucket");
const flags = [`--rusd-backup-to=file://${bucket}/backups`, "--rusd-backup-plaintext", "--rusd-backup-hold-bytes=10000"];
const [[member], browser] = await Promise.all([cluster(["alfa"], ...flags), start()]);
after(async () => {
	await Promise.all([browser.close(), member.stop()]);
	rmSync(home, { recursive: true });
});

test("it shows the progress of the backup, and its faults", async (t) => {
	const { header } = await member.put("greeting", "hello");
	const page = await open(t, browser, `${member.url}/ui#backups`);
	const fact = (/** @type {string} */ name, /** @type {RegExp} */ hasText) =>
		page.locator(`dt:text-is("${name}") + dd`).filter({ hasText }).waitFor();
	await fact("Uploaded revision", new RegExp(`^${header.revision}$`));
	await fact("Restorable from", /^revision \d+, \d+ s ago$/);
	await fact("Restorable to", new RegExp(`^revision ${header.revision}, \\d+ s ago$`));
	await fact("Destination", new RegExp(`^file://${bucket}/backups$`));
	await fact("Restorable window", /\d\d:\d\d:\d\d to .*\d\d:\d\d:\d\d \(\d+ s\)$/);
	await fact("Last verification", /^\d+ s ago$/);
	await fact("Not uploaded yet", /^0 B$/);
	await page.getByText("Scheduled backups are off.").waitFor();
	assert.equal(await page.locator("section .note").count(), 0);

	// A file in the directory's place makes every upload fail.
	renameSync(bucket, `${bucket}.away`);
	writeFileSync(bucket, "");
	await member.put("large", "x".repeat(50_000));
	await page.getByText("Uploads are failing.").waitFor();
	await fact("Not uploaded yet", /KiB$/);
	await page.getByRole("link", { name: "Cluster" }).click();
	await page.getByRole("heading", { name: "The continuous backup is not being uploaded" }).waitFor();
	await page.getByRole("link", { name: "Backups" }).click();
	const last = (await member.put("large", "")).header.revision;
	await member.call("kv/compaction", { revision: last });
	await page.getByText("Compaction no longer keeps").waitFor();

	rmSync(bucket);
	renameSync(`${bucket}.away`, bucket);
	await fact("Uploaded revision", new RegExp(`^${last}$`));
	await page.getByText("1 gap since this member started.").waitFor();
	await member.until("uploads succeed again", async () => {
		await member.put("greeting", "again");
		return !(await page.getByText("Uploads are failing.").count());
	});
});

test("it lists the scheduled backups", async (t) => {
	const directory = join(home, "scheduled");
	const [bravo] = await cluster(["bravo"], `--rusd-backup-dir=${directory}`);
	t.after(() => bravo.stop());
	const page = await open(t, browser, `${bravo.url}/ui#backups`);
	await page
		.getByRole("table", { name: "Restorable backups" })
		.getByText(/^rusd-.*-r1\.db$/)
		.waitFor();
	await page.getByText(directory).waitFor();
});
