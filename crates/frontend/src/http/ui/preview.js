// @ts-check
// The list of keys and folders, with a one-line preview of each value.

import { query } from "./api.js";
import { escapeBytes, fromBase64, toBase64, visible } from "./bytes.js";
import { h } from "./dom.js";
import { count, size } from "./format.js";

const lenient = new TextDecoder();

/**
 * Asks the member what the values of these rows are. It answers for as many as it can afford.
 * @param {KeyRow[]} rows @param {AbortSignal} [signal]
 */
export async function addPreviews(rows, signal) {
	for (let at = 0; at < rows.length;) {
		const { previews } = await query("previews", { keys: rows.slice(at).map((row) => toBase64(row.key)) }, signal);
		for (const preview of previews) {
			rows[at].preview = preview;
			at += 1;
		}
	}
}

/** @param {KeyRow} row @param {VNode} anchor @param {string} [part] the text that was searched for */
export function keyRow(row, anchor, part = "") {
	const { key, bytes, preview } = row;
	return h(
		"li",
		{ key: escapeBytes(key) },
		anchor,
		h("span", { class: "value" }, marked(summary(row), part, 0)),
		h("span", { class: "number quiet" }, size(bytes)),
		h("span", { class: "number quiet" }, preview && `${preview.has_lease ? "leased, " : ""}revision ${count(preview.revision)}`),
	);
}

/** Shows nothing of a value until it is known to be no Secret. @param {KeyRow} row */
export function summary({ key, match, preview }) {
	if (!preview) return "";
	if (preview.encryption) return "encrypted by Kubernetes";
	if (preview.is_secret || escapeBytes(key).includes("/secrets/")) return "Secret";
	// The preview vouches only for its own revision.
	const excerpt = match?.revision === preview.revision && match.excerpt;
	// The object's name is already in the key.
	if (preview.kind && !excerpt) return visible(preview.holder ? `${preview.kind}, held by ${preview.holder}` : preview.kind);
	const text = lenient.decode(excerpt || fromBase64(preview.begin)).replace(/^k8s\0/, "");
	return text.replace(/[\p{C}\ufffd\s]+/gu, " ").trim();
}

/**
 * Highlights the first case-insensitive match of `part`.
 * @param {string} text @param {string} part @param {number} from
 * @returns {Child[]}
 */
export function marked(text, part, from) {
	const lower = (/** @type {string} */ text) => text.replace(/[A-Z]/g, (character) => character.toLowerCase());
	const at = part ? lower(text).indexOf(lower(part), from) : -1;
	if (at < 0) return [text];
	const end = at + part.length;
	return [text.slice(0, at), h("mark", {}, text.slice(at, end)), text.slice(end)];
}
