// Accessibility of the web UI: keyboard navigation, small screens and colour contrast.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { open, start } from "./browser.js";
import { cluster as members } from "./member.js";
import { cluster, fill } from "./store.js";

const [[member], browser] = await Promise.all([members(["alfa"]), start()]);
after(() => browser.close());
await fill(member.call.bind(member), cluster());
await member.delete("/registry/namespaces/payments");
await member.delete("/registry/minions/node-1");
const VIEWS = [
	"cluster",
	"prefixes",
	"keys?prefix=/registry/pods/",
	"deletions",
	"key?name=/registry/minions/node-1",
	"clients",
	"key?name=/registry/example.com/backups/shop/nightly",
	"key?name=/none",
];

test("everything can be reached by keyboard", async (t) => {
	const page = await open(t, browser, `${member.url}/ui`);
	await page.getByRole("heading", { name: "Cluster healthy" }).waitFor();
	const focused = () => page.evaluate(() => document.activeElement?.textContent || document.activeElement?.getAttribute("name"));
	const reach = async (/** @type {string} */ text, key = "Tab") => {
		for (let steps = 0; steps < 30 && (await focused()) !== text; steps += 1) await page.keyboard.press(key);
		assert.equal(await focused(), text);
	};
	await reach("Prefixes");
	await page.keyboard.press("Enter");
	await page.getByRole("heading", { name: "All keys" }).waitFor();
	// A screen reader announces the new view from here.
	assert.equal(await focused(), "All keys");
	for (let steps = 0; steps < 12; steps += 1) {
		await page.keyboard.press("Tab");
		if (await page.evaluate(() => document.activeElement?.closest(".boxes") !== null)) break;
	}
	const name = () => page.evaluate(() => document.activeElement?.getAttribute("aria-label")?.split(":")[0]);
	const first = await name();
	await page.keyboard.press("ArrowRight");
	const second = (await name()) ?? "";
	assert.match(second, /^\/registry\//);
	assert.notEqual(second, first);
	await page.keyboard.press("Enter");
	await page.getByRole("heading", { name: second }).waitFor();

	await reach("Keys", "Shift+Tab");
	await page.keyboard.press("Enter");
	await page.getByRole("heading", { name: "Keys", exact: true }).waitFor();
	await reach("name");
	await page.keyboard.type("nightly");
	await page.keyboard.press("Enter");
	await page
		.getByRole("status")
		.filter({ hasText: /^1 found/ })
		.waitFor();
	await reach("/registry/example.com/backups/shop/nightly");
	await page.keyboard.press("Enter");
	await page.getByText("schedule: 0 3 * * *").waitFor();
	await page.goBack();
	await page
		.getByRole("status")
		.filter({ hasText: /^1 found/ })
		.waitFor();
});

test("no view scrolls horizontally on a phone", async (t) => {
	const page = await open(t, browser, `${member.url}/ui`, { viewport: { width: 360, height: 740 }, hasTouch: true, isMobile: true });
	for (const view of VIEWS) {
		await page.goto(`${member.url}/ui#${view}`);
		await settled(page, view);
		const wide = await page.evaluate(() => document.documentElement.scrollWidth);
		assert.equal(wide, 360, view);
	}
});

for (const colorScheme of /** @type {const} */ (["light", "dark"])) {
	test(`all text has enough contrast in ${colorScheme} mode`, async (t) => {
		const page = await open(t, browser, `${member.url}/ui`, { colorScheme });
		for (const view of VIEWS) {
			await page.goto(`${member.url}/ui#${view}`);
			await settled(page, view);
			assert.deepEqual(await page.evaluate(faint), [], view);
		}
	});
}

/**
 * Waits until a view has replaced the former one.
 * @param {import("playwright-core").Page} page @param {string} view
 */
async function settled(page, view) {
	const title =
		{ cluster: "Cluster healthy", prefixes: "All keys", keys: "Keys", deletions: "Recent deletions", clients: "Clients of alfa" }[
			view.split("?")[0]
		] ?? view.split("=")[1];
	await page.getByRole("heading", { name: title, exact: true }).waitFor();
	await page.locator("body:not([aria-busy])").waitFor();
}

/** Finds texts whose contrast is below that of WCAG's level AA. Runs in the page. */
function faint() {
	const canvas = new OffscreenCanvas(1, 1).getContext("2d", { willReadFrequently: true });
	if (!canvas) throw new Error("there is no canvas");
	/** @param {string[]} colors from the back to the front */
	const light = (colors) => {
		for (const color of colors) {
			canvas.fillStyle = color;
			canvas.fillRect(0, 0, 1, 1);
		}
		const [red, green, blue] = [...canvas.getImageData(0, 0, 1, 1).data].map((part) => {
			const share = part / 255;
			return share <= 0.04045 ? share / 12.92 : ((share + 0.055) / 1.055) ** 2.4;
		});
		return 0.2126 * red + 0.7152 * green + 0.0722 * blue;
	};
	const found = new Set();
	const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
	while (texts.nextNode()) {
		const parent = texts.currentNode.parentElement;
		if (!parent?.checkVisibility() || !texts.currentNode.nodeValue?.trim()) continue;
		const backs = [];
		for (let at = /** @type {Element | null} */ (parent); at; at = at.parentElement)
			backs.unshift(getComputedStyle(at).backgroundColor);
		const [back, front] = [light(backs), light([...backs, getComputedStyle(parent).color])];
		const contrast = (Math.max(back, front) + 0.05) / (Math.min(back, front) + 0.05);
		if (contrast < 4.5)
			found.add(`${parent.className || parent.nodeName}: ${texts.currentNode.nodeValue.slice(0, 30)} ${contrast.toFixed(1)}`);
	}
	return [...found];
}
