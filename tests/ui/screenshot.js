// Takes docs/ui.png from a real three-member cluster under a small Kubernetes-like load.
// The load runs for five minutes unless MINUTES is set: `scripts/ui-test.sh --screenshot`.

import { setTimeout as wait } from "node:timers/promises";
import { start } from "./browser.js";
import { cluster as members } from "./member.js";
import { cluster, fill } from "./store.js";

const MINUTES = Number(process.env.MINUTES || 5);
const CLIENTS = 4;
const READS_PER_WRITE = 3;
const THINK_MILLIS = 100;

const [member] = await members(["alfa", "bravo", "charlie"], "--auto-compaction-retention=1m");
const objects = [...cluster()];
await fill(member.call.bind(member), objects);

const end = Date.now() + MINUTES * 60_000;
const pick = () => objects[Math.floor(Math.random() * objects.length)];

async function client() {
	while (Date.now() < end) {
		await member.put(...pick());
		for (let read = 0; read < READS_PER_WRITE; read += 1) await member.call("kv/range", { key: btoa(pick()[0]) });
		await wait(THINK_MILLIS);
	}
}
await Promise.all(Array.from({ length: CLIENTS }, client));

const browser = await start();
const page = await browser.newPage({ viewport: { width: 1280, height: 796 } });
await page.goto(`${member.url}/ui`, { waitUntil: "networkidle" });
await page.getByText("charlie").first().waitFor();
// Test machines have few fonts.
await page.evaluate(() => {
	document.documentElement.style.fontFamily = "Inter, system-ui, sans-serif";
	return document.fonts.ready;
});
await page.screenshot({ path: new URL("../../docs/ui.png", import.meta.url).pathname });
await browser.close();
process.exit(0);
