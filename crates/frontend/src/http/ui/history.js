// @ts-check
// Revision history of a key, with diffs: from the newest revision back to its creation or to the
// last compaction.

import { RpcError } from "./api.js";
import { same } from "./bytes.js";
import { button, quiet, section } from "./components.js";
import { diff } from "./diff.js";
import { h } from "./dom.js";
import { count, plural, size } from "./format.js";
import { link } from "./route.js";
import { readKey } from "./state.js";

/** Number of revisions loaded at a time. */
const STEP = 5;
/** Longer diffs are truncated. */
const LINES_MAX = 400;

/** @param {Page} page @param {Bytes} name */
export function history(page, name) {
	/** The newest first. @type {State[]} */
	let states = [];
	/** Why there are no older revisions. */
	let end = "";
	let isLoading = false;
	/**
	 * Cache of the last rendered diffs, keyed by the older lines.
	 * @type {Map<string[], { now: string[], changes: Change[] }>}
	 */
	let known = new Map();

	return { begin, draw };

	/** @param {State | null} newest */
	function begin(newest) {
		states = newest ? [newest] : [];
		end = "";
		if (newest) earlier();
	}

	async function earlier() {
		isLoading = true;
		page.redraw();
		try {
			for (let step = 0; step < STEP && !end; step += 1) {
				const last = /** @type {State} */ (states.at(-1));
				const before = last.version !== "1" && (await readKey(name, String(BigInt(last.mod) - 1n)));
				if (before) states.push(before);
				else end = "Key created.";
			}
		} catch (error) {
			if (error instanceof RpcError && error.isCompacted) end = "Earlier revisions have been compacted.";
			else page.fail(error);
		}
		isLoading = false;
		page.redraw();
	}

	/** @param {(value: Bytes) => Layout} read */
	function draw(read) {
		const old = known;
		known = new Map();
		const changes = states.map((state, at) => change(state, states[at + 1], read, old));
		const more = !end && button(isLoading ? "Loading …" : "Load earlier revisions", earlier, { disabled: isLoading });
		return section("History", h("ol", { class: "history" }, changes), more);
	}

	/**
	 * @param {State} state @param {State | undefined} before @param {(value: Bytes) => Layout} read
	 * @param {typeof known} old
	 */
	function change(state, before, read, old) {
		const changes = before ? compared(read(before.value).lines, read(state.value).lines, old) : [];
		const amount = (/** @type {string} */ wanted) => changes.filter(({ sign }) => sign === wanted).length;
		const summary = changes.length
			? `${plural(amount("+"), "line")} added, ${count(amount("-"))} removed`
			: before && explainEmptyDiff(state, before, read);
		const label = `Diff at revision ${state.mod}`;
		return h(
			"li",
			{ key: state.mod },
			h("h3", {}, h("a", { href: link("key", { name, revision: state.mod }) }, `Revision ${count(Number(state.mod))}`)),
			quiet(`Version ${count(Number(state.version))} · ${size(state.value.length)} · `, summary ?? (end || "…")),
			changes.length > 0 &&
				h("pre", { class: "difference", tabindex: 0, role: "region", "aria-label": label }, changes.slice(0, LINES_MAX).map(line)),
			changes.length > LINES_MAX && quiet(`${count(changes.length - LINES_MAX)} more lines`),
		);
	}

	/**
	 * Returns the diff, from the cache if possible.
	 * @param {string[]} before @param {string[]} now @param {typeof known} old
	 */
	function compared(before, now, old) {
		const found = old.get(before);
		const changes = found?.now === now ? found.changes : diff(before, now);
		known.set(before, { now, changes });
		return changes;
	}
}

/**
 * Explains an empty diff.
 * @param {State} state @param {State} before @param {(value: Bytes) => Layout} read
 */
function explainEmptyDiff(state, before, read) {
	const { isSecret, lines } = read(state.value);
	if (isSecret && !lines.length) return "secret: diff hidden until the value is revealed";
	if (!same(state.value, before.value)) return "differs only in bytes not shown here";
	return state.lease === before.lease ? "rewritten with the same value" : "same value, different lease";
}

/** @param {Change} change */
function line({ sign, text }) {
	if (sign === "~") return h("span", { class: "quiet" }, "⋯");
	const tag = sign === "+" ? "ins" : sign === "-" ? "del" : "span";
	return h(tag, {}, `${sign} ${text}`);
}
