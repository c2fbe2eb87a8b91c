// @ts-check
// One level of the key space: the keys below a prefix, with those that have a further slash summed
// up as folders.

import { query } from "./api.js";
import { escapeBytes, fromBase64, parentLength, toBase64 } from "./bytes.js";
import { crumbs, quiet } from "./components.js";
import { h } from "./dom.js";
import { plural, size } from "./format.js";
import { addPreviews, keyRow } from "./preview.js";
import { link } from "./route.js";

/** The values of a larger page are read again only if a name or a size has changed. */
const MAX_POLLED_BYTES = 1 << 20;

/** @typedef {KeyRow & { is_key: boolean, keys: number }} Entry */

/** @param {Bytes} prefix @param {Bytes} from where the page begins @returns {KeyList} */
export function folder(prefix, from) {
	/** @type {{ keys: number, bytes: number, next: string | null } | null} */
	let listing = null;
	/** @type {Entry[]} */
	let entries = [];
	/** The entries as they were received. */
	let received = "";
	const closed = new AbortController();

	return { load, draw, stop: () => closed.abort() };

	async function load() {
		const response = await query("folder", { prefix: toBase64(prefix), from: toBase64(from) });
		const text = JSON.stringify(response.entries);
		const bytes = entries.reduce((sum, entry) => sum + (entry.is_key ? entry.bytes : 0), 0);
		if (text !== received || bytes <= MAX_POLLED_BYTES) {
			/** @type {Entry[]} */
			const next = response.entries.map((/** @type {any} */ entry) => ({ ...entry, key: fromBase64(entry.name) }));
			const rows = next.filter((entry) => entry.is_key);
			await addPreviews(rows, closed.signal);
			entries = next;
			received = text;
		}
		listing = response;
	}

	/** @param {Child} ifEmpty */
	function draw(ifEmpty) {
		if (!listing) return null;
		const { keys, bytes, next } = listing;
		return h(
			"div",
			{ class: "panel" },
			h(
				"div",
				{ class: "title" },
				h(
					"p",
					{ class: "crumbs" },
					prefix.length ? [h("a", { href: link("keys") }, "All keys"), " › ", ...crumbs(prefix, "keys")] : "All keys",
				),
				h("span", { role: "status", class: "quiet" }, keys ? `${plural(keys, "key")}, ${size(bytes)}` : "No keys."),
				keys > 0 && h("a", { href: link("keys", { prefix, flat: "1" }) }, "Flat list"),
				h("a", { href: link("deletions", { prefix }) }, "Recently deleted"),
			),
			h("ol", { class: "found", "aria-label": "Search results" }, entries.map(row)),
			(next || from.length > 0) &&
				quiet(
					from.length > 0 && h("a", { href: link("keys", { prefix }) }, "First page"),
					from.length > 0 && next && " · ",
					next && h("a", { href: link("keys", { prefix, from: fromBase64(next) }) }, "Next page"),
				),
			!keys && ifEmpty,
		);
	}

	/** @param {Entry} entry */
	function row(entry) {
		const full = escapeBytes(entry.key);
		const name = escapeBytes(entry.key.subarray(parentLength(prefix))) || full;
		if (entry.is_key) return keyRow(entry, h("a", { href: link("key", { name: entry.key }), "aria-label": full }, name));
		return h(
			"li",
			{ key: `folder ${full}` },
			h("a", { class: "folder", href: link("keys", { prefix: entry.key }) }, name),
			h("span", { class: "value" }, plural(entry.keys, "key")),
			h("span", { class: "number quiet" }, size(entry.bytes)),
		);
	}
}
