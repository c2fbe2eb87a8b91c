// @ts-check
// Revision history of a key, back to the last compaction and across deletions: each change with its
// time and its diff, and a diff of any two versions.

import { query, RpcError } from "./api.js";
import { toBase64 } from "./bytes.js";
import { compare, drawDiff } from "./compare.js";
import { button, command, note, quiet, section, submitted } from "./components.js";
import { h } from "./dom.js";
import { count, size } from "./format.js";
import { link } from "./route.js";
import { readKey } from "./state.js";
import { revisionTimes, timeOf, when } from "./times.js";

/** Number of diffs loaded at a time. */
const STEP = 5;
/** How many hidden changes one load may pass over. */
const MAX_SKIPPED = 200;

/**
 * A change of the key. `bytes` and `state` are null for a deletion.
 * @typedef {{ revision: number, bytes: number | null, state?: State | null, comparison?: Comparison }} Version
 */

/**
 * @param {Page} page @param {Bytes} name @param {number} newest later changes get no entry
 * @param {Display} display @param {() => void} reveal
 */
export function history(page, name, newest, display, reveal) {
	/** The newest first. @type {Version[]} */
	let versions = [];
	let hasMore = true;
	let compacted = 0;
	/** @type {RevisionTime[]} */
	let times = [];
	let shown = STEP;
	let hidesStatus = false;
	/** The versions that the user compares. @type {{ from: Version, to: Version, comparison?: Comparison } | null} */
	let pair = null;
	/** Loads run one after the other, so that the last one sees the final display settings. */
	let queue = Promise.resolve();
	let pending = 0;

	return { load, draw, redo: () => enqueue(redo), versions: () => versions, when: (/** @type {number} */ at) => when(times, at) };

	async function load() {
		times = await revisionTimes();
		if (versions.length || !hasMore) return;
		await listMore();
		enqueue(loadDiffs);
	}

	async function listMore() {
		const before = versions.at(-1)?.revision;
		const response = await query("versions", { key: toBase64(name), before: before && Math.min(before, newest + 1) });
		// Two polls may overlap.
		if (before === versions.at(-1)?.revision) versions = [...versions, ...response.versions];
		hasMore = response.more;
		compacted = response.compacted;
	}

	/** @param {() => Promise<void>} work */
	function enqueue(work) {
		pending += 1;
		page.redraw();
		queue = queue
			.then(work)
			.catch(relist)
			.catch(page.fail)
			.then(() => {
				pending -= 1;
				page.redraw();
			});
	}

	/** Lists the versions again if a compaction has removed some. @param {unknown} error */
	async function relist(error) {
		if (!(error instanceof RpcError && error.isCompacted)) throw error;
		versions = [];
		pair = null;
		await listMore();
		await loadDiffs();
	}

	function entries() {
		return versions.filter(({ revision }) => revision <= newest);
	}

	/** The oldest version can be read only from the compact revision on. @param {Version} version */
	function readableAt({ revision }) {
		return String(Math.max(revision, compacted));
	}

	/** @param {Version} version */
	async function read(version) {
		version.state ??= version.bytes === null ? null : await readKey(name, readableAt(version));
		return version.state;
	}

	async function loadDiffs() {
		if (hasMore && entries().length <= shown) await listMore();
		const all = entries();
		for (const [at, version] of all.slice(0, shown).entries()) {
			const now = await read(version);
			const old = now && all[at + 1] && (await read(all[at + 1]));
			if (old) version.comparison ??= await compare(name, old, now, display);
			page.redraw();
		}
		if (pair) pair.comparison ??= await compare(name, await read(pair.from), await read(pair.to), display);
	}

	function visible() {
		return entries()
			.slice(0, shown)
			.filter(({ comparison }) => !(hidesStatus && comparison?.isStatusOnly));
	}

	/** Loads earlier changes until this many are visible. @param {number} wanted */
	async function fill(wanted) {
		const limit = shown + MAX_SKIPPED;
		while (visible().length < wanted && shown < limit && (hasMore || shown < entries().length)) {
			shown += STEP;
			await loadDiffs();
		}
	}

	function statusFilter() {
		const onchange = () => {
			hidesStatus = !hidesStatus;
			enqueue(() => fill(STEP));
		};
		return h(
			"label",
			{ key: "filter" },
			h("input", { type: "checkbox", checked: hidesStatus, onchange }),
			" Hide changes of status alone",
		);
	}

	function redo() {
		for (const compared of [...versions, pair]) delete compared?.comparison;
		return loadDiffs();
	}

	/** @param {boolean} offersReveal whether the page has no other button for it */
	function draw(offersReveal) {
		const all = entries();
		const earlier = () => enqueue(() => fill(visible().length + STEP));
		const isComplete = !hasMore && shown >= all.length;
		const isHidden = [...versions, pair].some((compared) => compared?.comparison?.isHidden);
		return section(
			"History",
			isHidden && offersReveal && note("plain", "Secret values hidden. ", button("Reveal", reveal)),
			versions.length > 1 && picker(),
			(hidesStatus || versions.some(({ comparison }) => comparison?.isStatusOnly)) && statusFilter(),
			h("ol", { class: "history" }, visible().map(entry)),
			!isComplete && button(pending ? "Loading …" : "Load earlier revisions", earlier, { disabled: pending > 0 }),
			isComplete && !pending && all.at(-1)?.state?.version !== "1" && quiet("Earlier revisions have been compacted."),
		);
	}

	function picker() {
		const submit = submitted((field) => {
			const [from, to] = ["from", "to"].map((side) => versions.find(({ revision }) => String(revision) === field(side)));
			pair = from && to ? { from, to } : null;
			enqueue(loadDiffs);
		});
		const texts = versions.map(
			({ revision, bytes }) => `${count(revision)} · ${bytes === null ? "deleted " : ""}${timeOf(times, revision).text}`,
		);
		const select = (/** @type {string} */ label, /** @type {string} */ side, /** @type {number} */ chosen) => {
			const options = versions.map(({ revision }, at) =>
				h("option", { key: revision, value: String(revision), selected: at === chosen }, texts[at]),
			);
			return h("label", {}, label, h("select", { name: side }, options));
		};
		return h(
			"div",
			{ key: "picker", class: "compare" },
			h(
				"form",
				{ onsubmit: submit },
				select("From revision", "from", 1),
				select("To revision", "to", 0),
				h("button", { type: "submit" }, "Compare"),
			),
			hasMore &&
				quiet(
					`${count(versions.length)} revisions are listed. `,
					button("List more", () => enqueue(listMore)),
				),
			pair && quiet(`From ${count(pair.from.revision)} to ${count(pair.to.revision)}: ${pair.comparison?.summary ?? "…"}`),
			drawDiff(pair?.comparison, "Comparison"),
		);
	}

	/** @param {Version} version */
	function entry(version) {
		const { revision, bytes, state, comparison } = version;
		const title = `Revision ${count(revision)}`;
		const details = [
			state && `Version ${count(Number(state.version))}`,
			bytes === null ? "Key deleted." : size(bytes),
			state?.version === "1" ? "Key created." : comparison?.summary,
			comparison?.manager && `changed by ${comparison.manager}`,
		];
		const anchor = bytes === null ? title : h("a", { href: link("key", { name, revision: readableAt(version) }) }, title);
		return h(
			"li",
			{ key: revision },
			h("h3", {}, anchor, " ", when(times, revision)),
			quiet(details.filter(Boolean).join(" · ")),
			drawDiff(comparison, `Diff at revision ${revision}`),
			comparison?.undo &&
				!comparison.isStatusOnly && [
					quiet("To return to the state before this change:"),
					command(`${comparison.undo} --to-revision=${revision - 1}`),
				],
		);
	}
}
