// @ts-check
// Search by prefix, key substring and value substring. The member runs the search and streams the
// matches, up to a limit or until the user stops it.

import { get, RpcError, stream, UnreachableError } from "./api.js";
import { escapeBytes, fromBase64, toBase64, toText } from "./bytes.js";
import { button } from "./components.js";
import { h } from "./dom.js";
import { count, number, plural, size } from "./format.js";
import { addPreviews, keyRow, marked } from "./preview.js";
import { link } from "./route.js";

/** Page size. */
const LIMIT = 100;

/** @param {Page} page @param {Bytes} prefix @param {Bytes} name @param {Bytes} value @returns {KeyList} */
export function results(page, prefix, name, value) {
	const none = new Uint8Array();
	/** @type {KeyRow[]} */
	let found = [];
	let searched = { keys: 0, bytes: 0 };
	/** Pagination cursor; null when the search is complete. @type {Bytes | null} */
	let next = none;
	/** @type {AbortController | null} */
	let running = null;
	let isStopped = false;
	let hasBegun = false;

	return {
		async load() {
			// Start the first search, or retry one that a lost connection interrupted.
			if (!hasBegun) search();
			// Poll while idle, to detect an unreachable member.
			else if (!running) await get("ui/about.json");
		},
		draw: (ifEmpty) =>
			h(
				"div",
				{ class: "panel" },
				h(
					"div",
					{ class: "title" },
					h("p", { role: "status" }, progress()),
					h("a", { href: link("keys", { prefix }) }, "Show folders"),
				),
				h("ol", { class: `found ${value.length ? "deep" : ""}`, "aria-label": "Search results" }, found.map(row)),
				!running && next && hasBegun && button("Continue search", search),
				!running && !next && !found.length && ifEmpty,
			),
		stop,
		isRunning: () => running !== null,
	};

	async function search() {
		const mine = new AbortController();
		running = mine;
		hasBegun = true;
		isStopped = false;
		const before = searched;
		const request = {
			prefix: toBase64(prefix),
			key_part: toBase64(name),
			value_part: toBase64(value),
			after: toBase64(next ?? none),
			limit: LIMIT,
		};
		page.redraw();
		try {
			for await (const response of stream("rusd/search", request, mine.signal)) {
				const rows = (response.found ?? []).map(read);
				await addPreviews(rows, mine.signal);
				found = [...found, ...rows];
				searched = { keys: before.keys + number(response.searched_keys), bytes: before.bytes + number(response.searched_bytes) };
				next = found.at(-1)?.key ?? next;
				if (response.done) next = response.next ? fromBase64(response.next) : null;
				page.redraw();
			}
		} catch (error) {
			if (!mine.signal.aborted) {
				// Retry after reconnecting or signing in.
				hasBegun = !(error instanceof UnreachableError || (error instanceof RpcError && error.needsSignIn));
				page.fail(error);
			}
		}
		if (running === mine) running = null;
		page.redraw();
	}

	function stop() {
		running?.abort();
		isStopped = true;
	}

	function progress() {
		const looked = `${plural(searched.keys, "key")} searched${searched.bytes ? `, ${size(searched.bytes)} of values read` : ""}`;
		const summary = `${count(found.length)} found · ${looked}`;
		if (running) return `Searching … ${summary}`;
		if (!next) return found.length ? `${summary}. Search complete.` : `No matches. ${looked}.`;
		return isStopped ? `Stopped. ${summary}.` : `${summary}. More keys may match.`;
	}

	/** @param {KeyRow} one */
	function row(one) {
		const text = marked(escapeBytes(one.key), escapeBytes(name), escapeBytes(prefix).length);
		return keyRow(one, h("a", { href: link("key", { name: one.key }) }, text), toText(value) ?? "");
	}

	/** @param {any} found a Found message @returns {KeyRow} */
	function read(found) {
		const match = { excerpt: fromBase64(found.value_begin), revision: number(found.mod_revision) };
		return { key: fromBase64(found.key), bytes: number(found.value_bytes), ...(value.length > 0 && { match }) };
	}
}
