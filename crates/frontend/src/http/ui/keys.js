// @ts-check
// Keys view: search by prefix, key substring and value substring. The member runs the search and
// streams the matches, up to a limit or until the user stops it.

import { file, RpcError, stream, UnreachableError } from "./api.js";
import { escapeBytes, fromBase64, fromText, toBase64, toText, unescapeBytes } from "./bytes.js";
import { button, field, heading, submitted } from "./components.js";
import { h } from "./dom.js";
import { mayEdit } from "./edit.js";
import { count, number, plural, size } from "./format.js";
import { marked, preview } from "./preview.js";
import { link } from "./route.js";

/** Page size. */
const LIMIT = 100;

/**
 * @typedef {{ key: Uint8Array, value: Uint8Array, bytes: number, revision: string, hasLease: boolean }} Found
 */

/** @param {Page} page @param {Params} params @returns {View} */
export function keys(page, params) {
	const none = new Uint8Array();
	const { prefix = none, name = none, value = none } = params;
	/** @type {Found[]} */
	let found = [];
	let searched = { keys: 0, bytes: 0 };
	/** Pagination cursor; null when the search is complete. @type {Bytes | null} */
	let next = none;
	/** @type {AbortController | null} */
	let running = null;
	let isStopped = false;
	let hasBegun = false;

	return {
		title: prefix.length ? `Keys ${escapeBytes(prefix)}` : "Keys",
		async load() {
			// Start the first search, or retry one that a lost connection interrupted.
			if (!hasBegun) search();
			// Poll while idle, to detect an unreachable member.
			else if (!running) await file("about.json");
		},
		draw: () => [
			heading("Keys"),
			form(),
			h(
				"div",
				{ class: "panel" },
				h("p", { role: "status" }, progress()),
				h("ol", { class: `found ${value.length ? "deep" : ""}`, "aria-label": "Search results" }, found.map(row)),
				!running && next && hasBegun && button("Continue search", search),
				!running && !next && !found.length && prefix.length > 0 && mayEdit(page) && create(),
			),
		],
		close: () => running?.abort(),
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
				found = [...found, ...(response.found ?? []).map(read)];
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

	function form() {
		const submit = submitted((field) =>
			page.go(
				link("keys", {
					prefix: unescapeBytes(field("prefix")),
					name: unescapeBytes(field("name")),
					value: fromText(field("value")),
				}),
			),
		);
		return h(
			"form",
			{ class: "search", role: "search", onsubmit: submit },
			field("Prefix", "prefix", { value: escapeBytes(prefix), placeholder: "/registry/pods/" }),
			field("Key contains", "name", { value: escapeBytes(name), placeholder: "web" }),
			field("Value contains", "value", { value: toText(value) ?? escapeBytes(value), placeholder: "any text" }),
			running ? button("Stop", stop, { key: "stop" }) : h("button", { key: "go", type: "submit", class: "main" }, "Search"),
		);
	}

	function create() {
		return h("p", {}, h("a", { href: link("key", { name: prefix }) }, `Create key ${escapeBytes(prefix)}`));
	}

	function progress() {
		const looked = `${plural(searched.keys, "key")} searched${searched.bytes ? `, ${size(searched.bytes)} of values read` : ""}`;
		const summary = `${count(found.length)} found · ${looked}`;
		if (running) return `Searching … ${summary}`;
		if (!next) return found.length ? `${summary}. Search complete.` : `No matches. ${looked}.`;
		return isStopped ? `Stopped. ${summary}.` : `${summary}. More keys may match.`;
	}

	/** @param {Found} one */
	function row({ key, value: text, bytes, revision, hasLease }) {
		return h(
			"li",
			{ key: escapeBytes(key) },
			h("a", { href: link("key", { name: key }) }, marked(escapeBytes(key), escapeBytes(name), escapeBytes(prefix).length)),
			h("span", { class: "value" }, marked(preview(text, escapeBytes(key), value.length > 0), toText(value) ?? "", 0)),
			h("span", { class: "number quiet" }, size(bytes)),
			h("span", { class: "number quiet" }, `${hasLease ? "leased, " : ""}revision ${count(Number(revision))}`),
		);
	}
}

/** @param {any} found a Found message @returns {Found} */
function read(found) {
	return {
		key: fromBase64(found.key),
		value: fromBase64(found.value_begin),
		bytes: number(found.value_bytes),
		revision: found.mod_revision ?? "0",
		hasLease: number(found.lease) !== 0,
	};
}
