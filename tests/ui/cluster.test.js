// The cluster view: health, member failures and recovery.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { open, signIn, start } from "./browser.js";
import { cluster } from "./member.js";

// The charts add a second status as soon as they have samples.
/** @param {import("playwright-core").Page} page */
const healthSummary = (page) => page.getByRole("status").first().innerText();

const [members, browser] = await Promise.all([cluster(["alfa", "bravo", "charlie"]), start()]);
after(() => browser.close());
const [alfa, bravo, charlie] = members;

/**
 * Waits for a heading. A `visibilitychange` event makes the page poll immediately.
 * @param {import("playwright-core").Page} page @param {string | RegExp} name
 */
async function heading(page, name) {
	const wanted = page.getByRole("heading", { name });
	for (const end = Date.now() + 15_000; Date.now() < end && !(await wanted.isVisible());) {
		const response = page.waitForResponse("**/v3/rusd/overview");
		await page.evaluate(() => document.dispatchEvent(new Event("visibilitychange")));
		await (await response).finished();
	}
	await wanted.waitFor();
}

test("the overview shows the members, the leader and unreachable members", async (t) => {
	const page = await open(t, browser, `${alfa.url}/ui`);
	const table = page.getByRole("table", { name: "Members", exact: true });
	await heading(page, "Cluster healthy");
	assert.equal(await table.getByText("up to date").count(), 3);
	assert.equal(await table.getByText("leader").count(), 1);
	assert.match(await healthSummary(page), /^Cluster healthy\n+3 members reachable\. Leader: (alfa|bravo|charlie)\.$/);

	await charlie.stop();
	await heading(page, "charlie is unreachable");
	await table
		.getByRole("row", { name: /^charlie/ })
		.getByText("unreachable")
		.waitFor();
	assert.match(await healthSummary(page), /One more voter failure loses quorum\./);

	await bravo.stop();
	await heading(page, "Quorum lost: 1 of 3 voters reachable, 2 needed");

	await Promise.all([bravo.start(), charlie.start()]);
	await heading(page, "Cluster healthy");
});

test("the UI reports an unreachable member and reconnects", async (t) => {
	const page = await open(t, browser, `${alfa.url}/ui`);
	await page.getByRole("heading", { name: "Cluster healthy" }).waitFor();
	await alfa.stop();
	await page.getByRole("alert").filter({ hasText: "Member unreachable since" }).waitFor();
	assert.equal(await page.getByRole("heading", { name: "Cluster healthy" }).isVisible(), true, "stale data stays visible");
	await alfa.start();
	await page.getByRole("alert").filter({ hasText: "unreachable" }).waitFor({ state: "detached" });
});

test("alarms show a remedy", async (t) => {
	const { members: all } = await alfa.call("cluster/member/list");
	await alfa.call("maintenance/alarm", { action: "ACTIVATE", alarm: "NOSPACE", memberID: all[0].ID });
	const page = await open(t, browser, `${alfa.url}/ui`);
	await heading(page, /^NOSPACE alarm on \w+: the cluster rejects writes$/);
	assert.match(await healthSummary(page), /rusd ctl compaction \d+\nrusd ctl --endpoints=\S+ defrag\nrusd ctl alarm disarm/);
	await alfa.call("maintenance/alarm", { action: "DEACTIVATE", alarm: "NOSPACE", memberID: all[0].ID });
	await heading(page, "Cluster healthy");
});

test("metrics can be read at any sample, and as a table", async (t) => {
	const page = await open(t, browser, `${alfa.url}/ui`);
	// Mock an hour of samples.
	const samples = Array.from({ length: 360 }, (_, at) => ({
		ago_millis: String((359 - at) * 10_000),
		writes: String(at * 10),
		had_leader: true,
	}));
	await page.route("**/v3/rusd/recent", (route) => route.fulfill({ json: { step_millis: "10000", samples } }));
	await page.reload();
	const calls = page.getByRole("figure").filter({ hasText: "Requests" });
	await calls.getByText("359/s").waitFor();
	await page.getByRole("slider").fill("100");
	await calls.getByText("100/s").waitFor();
	assert.match((await page.getByRole("slider").getAttribute("aria-valuetext")) ?? "", /, 43 min ago$/);
	await page.getByText("Show as table").click();
	assert.equal(
		await page
			.getByRole("table", { name: /^Last hour/ })
			.getByRole("row")
			.count(),
		13,
	);
});

test("the charts of a member that has just started span their width", async (t) => {
	await alfa.stop();
	await alfa.start();
	const page = await open(t, browser, `${alfa.url}/ui`);
	await page.getByRole("heading", { name: /^Last \d+ s on alfa$/ }).waitFor();
	const memory = page.getByRole("figure").filter({ hasText: "Memory" });
	assert.match((await memory.locator("path.one").getAttribute("d")) ?? "", /^M-?0\.\d .*L360\.0 [\d.]+$/);
	await memory
		.getByText(/^\d\d:\d\d:\d\d$/)
		.first()
		.waitFor();
});

test("a canary's verdict is shown beside etcd's members", async (t) => {
	const page = await open(t, browser, `${alfa.url}/ui`);
	const canary = {
		is_stopped: true,
		summary: "7 revisions applied.",
		etcd_member: "etcd follower e1",
		figures: [{ name: "CPU", canary: "1%", etcd: "2%" }],
		note: "The load differs.",
	};
	const etcd = { id: "1", name: "e1", is_etcd: true, answers: true, version: "3.6.1", client_urls: ["http://e1"] };
	const json = { canary, members: [etcd, { id: "2", name: "trial", answers: true, applied_index: "500" }] };
	await page.route("**/v3/rusd/overview", (route) => route.fulfill({ json }));
	await page.reload();
	const card = page.locator("section", { has: page.getByRole("heading", { name: /^Canary ?stopped$/ }) });
	assert.match(await card.innerText(), /7 revisions applied\..*etcd follower e1\s+CPU\s+1%\s+2%\s+The load differs\./s);
	const row = page.getByRole("row", { name: /^e1/ });
	assert.deepEqual(await row.getByRole("cell").allInnerTexts(), ["e1", "reachable", "", "etcd 3.6.1", "http://e1"]);
	assert.equal(await row.getByRole("link").count(), 0, "etcd has no web UI");
});

test("signing in without a quorum says why it fails", async (t) => {
	await alfa.call("auth/user/add", { name: "root", password: "r" });
	await alfa.call("auth/user/grant", { user: "root", role: "root" });
	await alfa.call("auth/enable");
	await Promise.all([bravo.stop(), charlie.stop()]);
	await alfa.until("no leader", async () =>
		(await (await fetch(`${alfa.client}/metrics`)).text()).includes("\netcd_server_has_leader 0"),
	);
	const page = await open(t, browser, `${alfa.url}/ui`);
	await signIn(page, "root", "r");
	await page.getByRole("alert").filter({ hasText: "this member cannot reach a quorum" }).waitFor();
});
