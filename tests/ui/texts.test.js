// Unit tests without a browser: encodings, diffs, value formatting and treemap layout.

import assert from "node:assert/strict";
import { cpSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";

// Node needs a package.json to load the files as modules, and the UI directory has none.
const dir = mkdtempSync(join(tmpdir(), "rusd-ui-"));
process.on("exit", () => rmSync(dir, { recursive: true }));
cpSync(new URL("../../crates/frontend/src/http/ui", import.meta.url), dir, { recursive: true });
writeFileSync(join(dir, "package.json"), '{"type":"module"}');

/** @type {typeof import("../../crates/frontend/src/http/ui/bytes.js")} */
const { percentDecode, fromText, escapeBytes, percentEncode, unescapeBytes } = await import(join(dir, "bytes.js"));
/** @type {typeof import("../../crates/frontend/src/http/ui/diff.js")} */
const { diff } = await import(join(dir, "diff.js"));
/** @type {typeof import("../../crates/frontend/src/http/ui/layout.js")} */
const { layout } = await import(join(dir, "layout.js"));
/** @type {typeof import("../../crates/frontend/src/http/ui/treemap.js")} */
const { squarify } = await import(join(dir, "treemap.js"));
/** @type {typeof import("../../crates/frontend/src/http/ui/groups.js")} */
const { grouped, part, spread } = await import(join(dir, "groups.js"));
/** @type {typeof import("../../crates/frontend/src/http/ui/times.js")} */
const { timeOf } = await import(join(dir, "times.js"));
/** @type {typeof import("../../crates/frontend/src/http/ui/plot.js")} */
const { ticks } = await import(join(dir, "plot.js"));

const SEED = Number(process.env.SEED ?? Date.now() % 1e6);
let state = SEED;
/** A number below `end`, the same for the same SEED. @param {number} end */
function random(end) {
	state = (Math.imul(state, 1_103_515_245) + 12_345) & 0x7fffffff;
	return (state >> 8) % end;
}

test(`any key round-trips through escaping and URL encoding (SEED=${SEED})`, () => {
	// Favour bytes that are easily misinterpreted.
	const odd = [...Buffer.from("\\x41\\u{}%25/ä😀\n\u202e\u200b"), 0, 0xff, 0xc3, 0xed];
	for (let round = 0; round < 2000; round += 1) {
		const bytes = Uint8Array.from({ length: random(12) }, () => (random(2) ? odd[random(odd.length)] : random(256)));
		assert.deepEqual(unescapeBytes(escapeBytes(bytes)), bytes, `shown as ${escapeBytes(bytes)}`);
		assert.deepEqual(percentDecode(percentEncode(bytes)), bytes, `addressed by ${percentEncode(bytes)}`);
		assert.match(escapeBytes(bytes), /^[^\p{Cc}\p{Cf}]*$/u);
	}
});

test(`a diff transforms the old lines into the new ones (SEED=${SEED})`, () => {
	for (let round = 0; round < 500; round += 1) {
		const old = Array.from({ length: random(9) }, () => "abc"[random(3)]);
		const now = old.filter(() => random(4)).flatMap((line) => (random(4) ? [line] : [line, "abc"[random(3)]]));
		const changes = diff(old, now);
		// Distant context is elided, so only the changes can be counted.
		const amount = (/** @type {string} */ sign) => changes.filter((change) => change.sign === sign).length;
		assert.equal(amount("+") - amount("-"), now.length - old.length, `${old} to ${now}`);
		if (changes.some(({ sign }) => sign === "~")) continue;
		const kept = (/** @type {string} */ signs) => changes.filter(({ sign }) => signs.includes(sign)).map(({ text }) => text);
		assert.deepEqual([kept(" -"), kept(" +")], changes.length ? [old, now] : [[], []], `${old} to ${now}`);
		if (!changes.length) assert.deepEqual(old, now);
	}
});

test("diffs are minimal", () => {
	const signs = (/** @type {string} */ old, /** @type {string} */ now) =>
		diff([...old], [...now]).map(({ sign, text }) => sign.trim() + text);
	assert.deepEqual(signs("abcdefgh", "abcXefgh"), ["~", "b", "c", "-d", "+X", "e", "f", "~"]);
	assert.deepEqual(signs("abc", "abc"), []);
	assert.deepEqual(signs("", "a"), ["+a"]);
});

test("JSON is pretty-printed losslessly", () => {
	const { kind, lines } = layout(fromText('{"big":12345678901234567890,"text":"a,{}\\"b:","none":{ },"list":[1.50,[]]}'));
	assert.equal(kind, "JSON");
	const expected = '{\n  "big": 12345678901234567890,\n  "text": "a,{}\\"b:",\n  "none": {},\n  "list": [\n    1.50,\n    []\n  ]\n}';
	assert.equal(lines.join("\n"), expected);
	assert.equal(layout(fromText("{no json}")).kind, "text");
	assert.equal(layout(fromText("a: 1\nb:\n  - c\n")).kind, "YAML");
	assert.deepEqual(layout(Uint8Array.of(0x41, 0xff)).lines, [`000000  41 ff${" ".repeat(42)}  A·`]);
});

test("a revision's time is no more precise than the samples", () => {
	const at = (/** @type {number} */ seconds) => new Date(2020, 0, 2, 3, 0, seconds).getTime();
	const samples = [
		{ time: at(0), revision: 5 },
		{ time: at(5), revision: 8 },
		{ time: at(600), revision: 9 },
	];
	assert.deepEqual(
		[5, 6, 8, 9, 10].map((revision) => timeOf(samples, revision).text),
		["before Jan 2 03:00:00", "about Jan 2 03:00:05", "about Jan 2 03:00:05", "by Jan 2 03:10:00", "after Jan 2 03:10:00"],
	);
	assert.equal(timeOf([], 1).text, "time unknown");
});

test("the time axis has round times at their true places", () => {
	const taken = new Date(2020, 0, 2, 3, 0, 52).getTime();
	assert.deepEqual(ticks({ ages: [32_000, 2000], span: 40_000, step: 10_000, taken, leaderless: [] }), [
		{ share: 0.125, text: "03:00:15" },
		{ share: 0.5, text: "03:00:30" },
		{ share: 0.875, text: "03:00:45" },
	]);
});

test("tile area is proportional to size", () => {
	const sizes = Array.from({ length: 40 }, () => 1 + random(1000)).sort((one, other) => other - one);
	const all = sizes.reduce((sum, size) => sum + size, 0);
	const boxes = squarify(sizes, (size) => size, { x: 10, y: 20, width: 300, height: 200 });
	assert.equal(boxes.length, 40);
	for (const { item, box } of boxes) {
		assert.ok(Math.abs(box.width * box.height - (60_000 * item) / all) < 1e-6, `${item} has ${JSON.stringify(box)}`);
		assert.ok(box.x >= 10 && box.y >= 20 && box.x + box.width < 310.001 && box.y + box.height < 220.001);
	}
});

test("prefixes are grouped by path segment", () => {
	const parts = ["/a/b/1/", "/a/b/2/", "/a/c", "/a/d/", "x"].map((name) =>
		part({ name: fromText(name), keys: 1, history_bytes: name.startsWith("/a/b") ? "100" : "1" }, 1),
	);
	const names = (/** @type {Part[]} */ all) => all.map(({ name, keys }) => `${escapeBytes(name)} ${keys}`);
	const groups = grouped(fromText(""), parts);
	assert.deepEqual(names(groups), ["/a/ 4", "x 1"]);
	assert.deepEqual(names(spread(groups)), ["/a/b/1/ 1", "/a/b/2/ 1", "/a/c 1", "/a/d/ 1", "x 1"]);
});

test("the page preloads all its modules", () => {
	const named = [...readFileSync(join(dir, "page.html"), "utf8").matchAll(/ui\/(\w+\.(?:js|css))"/g)].map(([, name]) => name);
	assert.deepEqual(
		named.sort(),
		readdirSync(dir)
			.filter((name) => /\.(js|css)$/.test(name))
			.sort(),
	);
});
