// @ts-check
// The difference between two versions of a key. The member decodes Kubernetes objects, and masks
// the contents of Secrets.

import { query } from "./api.js";
import { same, toBase64, visible } from "./bytes.js";
import { quiet } from "./components.js";
import { diff } from "./diff.js";
import { h } from "./dom.js";
import { count, plural } from "./format.js";
import { inMode, split } from "./layout.js";

/** Longer diffs are truncated. */
const LINES_MAX = 400;

/**
 * @param {Bytes} name @param {State | null} old @param {State | null} now null if it is deleted
 * @param {Display} display @returns {Promise<Comparison>}
 */
export async function compare(name, old, now, { mode, isRevealed }) {
	const encode = (/** @type {State | null} */ state) => (state ? toBase64(state.value) : "");
	const { yaml, is_secret, undo } = await query("compare", {
		key: toBase64(name),
		old: encode(old),
		value: encode(now),
		secrets: isRevealed,
	});
	const isHidden = is_secret && !isRevealed;
	if (isHidden && !yaml) return { changes: [], summary: "secret: diff hidden until the value is revealed", isHidden };
	const isDecoded = yaml && (isHidden || mode === "Formatted");
	const lines = (/** @type {State | null} */ state, /** @type {string} */ side) =>
		state ? (isDecoded ? split(visible(yaml[side])) : inMode(state.value, mode).lines) : [];
	const changes = diff(lines(old, "old"), lines(now, "new"));
	const amount = (/** @type {string} */ wanted) => changes.filter(({ sign }) => sign === wanted).length;
	const summary = changes.length ? `${plural(amount("+"), "line")} added, ${count(amount("-"))} removed` : explainEmptyDiff(old, now);
	const isStatusOnly = Boolean(yaml) && withoutStatus(yaml.old) === withoutStatus(yaml.new);
	return { changes, summary, isHidden, isStatusOnly, undo, manager: yaml?.manager && visible(yaml.manager) };
}

/** @param {string} yaml */
function withoutStatus(yaml) {
	return yaml
		.split(/^(?=\S)/m)
		.filter((field) => !field.startsWith("status:"))
		.join("");
}

/** @param {State | null} old @param {State | null} now */
function explainEmptyDiff(old, now) {
	if (!old || !now) return "no difference";
	if (!same(now.value, old.value)) return "differs only in bytes not shown here";
	return now.lease === old.lease ? "same value" : "same value, different lease";
}

/** @param {Comparison | undefined} comparison @param {string} label @returns {Child[]} */
export function drawDiff(comparison, label) {
	const changes = comparison?.changes ?? [];
	return [
		changes.length > 0 &&
			h("pre", { class: "difference", tabindex: 0, role: "region", "aria-label": label }, changes.slice(0, LINES_MAX).map(line)),
		changes.length > LINES_MAX && quiet(`${count(changes.length - LINES_MAX)} more lines`),
	];
}

/** @param {Change} change */
function line({ sign, text }) {
	if (sign === "~") return h("span", { class: "quiet" }, "⋯");
	const tag = sign === "+" ? "ins" : sign === "-" ? "del" : "span";
	return h(tag, {}, `${sign} ${text}`);
}
