// @ts-check
// Prefixes view: space and write rate by key prefix, as a treemap and a table.

import { rpc } from "./api.js";
import { escapeBytes, fromBase64, toBase64, toText } from "./bytes.js";
import { button, choice, heading, path, quiet, table } from "./components.js";
import { h } from "./dom.js";
import { brief, count, number, plural, rate, size } from "./format.js";
import { filled, grouped, heavy, part, spread } from "./groups.js";
import { map } from "./map.js";
import { link } from "./route.js";

/** @type {Record<Measure, string>} */
const NAMES = { bytes: "Size", history: "With history", keys: "Keys", changes: "Writes" };
/** @type {Record<Measure, (value: number) => string>} */
const FORMATS = { bytes: size, history: size, keys: brief, changes: rate };
/** Further rows are shown on request. */
const ROWS_MAX = 100;

/** @param {Page} page @param {Params} params @returns {View} */
export function prefixes(page, params) {
	const prefix = params.prefix ?? new Uint8Array();
	const named = toText(params.by ?? new Uint8Array()) ?? "";
	const by = Object.hasOwn(NAMES, named) ? /** @type {Measure} */ (named) : "bytes";
	let order = { by: NAMES[by], isBackward: false };
	let most = ROWS_MAX;
	let isClosed = false;
	/** @type {Part | null} */
	let whole = null;
	/** @type {Part[]} */
	let parts = [];
	/**
	 * Children of the largest prefixes, by name, least recently fetched first.
	 * @type {Map<string, Part[]>}
	 */
	const inside = new Map();
	const drawn = map(page.redraw);
	const address = (/** @type {Part} */ part) =>
		part.isKey ? link("key", { name: part.name }) : link("prefixes", { prefix: part.name, by: by === "bytes" ? "" : by });

	return {
		title: prefix.length ? escapeBytes(prefix) : "Prefixes",
		async load() {
			const found = await fetchPrefixes(prefix);
			whole = found.whole;
			parts = grouped(prefix, found.parts);
			fetchChildren();
		},
		draw: () => [
			...(prefix.length ? path(prefix) : [heading("All keys")]),
			whole?.history === 0 && h("div", { class: "panel" }, "No keys."),
			...(whole?.history ? contents(whole) : []),
		],
		close() {
			isClosed = true;
			drawn.close();
		},
	};

	/** Fetches the children of the largest prefixes: all at first, then one per poll. */
	async function fetchChildren() {
		const large = heavy(parts);
		const order = [...inside.keys()];
		const fresh = large.filter(({ name }) => !inside.has(escapeBytes(name)));
		const oldest = large.toSorted((one, other) => order.indexOf(escapeBytes(one.name)) - order.indexOf(escapeBytes(other.name)));
		for (const { name } of fresh.length ? fresh : oldest.slice(0, 1)) {
			const found = await fetchPrefixes(name).catch(() => null);
			// The next poll reports the error.
			if (!found || isClosed) return;
			inside.delete(escapeBytes(name));
			inside.set(escapeBytes(name), found.parts);
			page.redraw();
		}
	}

	/** @param {Part} whole */
	function contents(whole) {
		const rows = spread(parts);
		return [
			h(
				"div",
				{ class: "title" },
				summary(whole, prefix),
				choice("Size and sort by", by, NAMES, (by) => link("prefixes", { prefix, by: by === "bytes" ? "" : by })),
			),
			h(
				"div",
				{ class: "beside" },
				drawn.draw(prefix, filled(parts, inside), by, FORMATS[by], address),
				h("div", { class: "panel" }, list(rows), rows.length > most && more(rows.length)),
			),
		];
	}

	/** @param {Part[]} rows */
	function list(rows) {
		const sort = (/** @type {Order} */ next) => {
			order = next;
			page.redraw();
		};
		/** @type {Column<Part>[]} */
		const columns = [
			{
				name: "Name",
				cell: (part) => h("a", { href: address(part) }, labelled(part.name, prefix)),
				by: (part) => escapeBytes(part.name),
			},
		];
		for (const measure of /** @type {Measure[]} */ (Object.keys(NAMES))) {
			const cell = (/** @type {Part} */ part) => (part[measure] ? FORMATS[measure](part[measure]) : "–");
			const isWide = measure !== by && measure !== "keys";
			columns.push({ name: NAMES[measure], cell, by: (part) => part[measure], isNumber: true, isWide });
		}
		const id = (/** @type {Part} */ part) => `${part.isKey}${escapeBytes(part.name)}`;
		return table("Usage by prefix", columns, rows, { id, order, sort, most });
	}

	/** @param {number} all */
	function more(all) {
		const show = () => {
			most = Number.POSITIVE_INFINITY;
			page.redraw();
		};
		return button(`Show all ${count(all)}`, show);
	}
}

/** Fetches the statistics under a prefix. @param {Bytes} prefix */
async function fetchPrefixes(prefix) {
	const response = await rpc("rusd/prefixes", { prefix: toBase64(prefix) });
	const seconds = number(response.lately_millis) / 1000;
	const read = (/** @type {any} */ one) => part({ ...one, name: fromBase64(one.name) }, seconds);
	return { whole: read(response.whole ?? {}), parts: /** @type {Part[]} */ ((response.parts ?? []).map(read)) };
}

/** @param {Part} whole @param {Bytes} prefix */
function summary(whole, prefix) {
	const figures = [
		plural(whole.keys, "key"),
		size(whole.bytes),
		`${size(whole.history)} with history`,
		`${brief(whole.changes)} writes/s`,
		plural(whole.watchers, "watcher"),
	];
	return quiet(figures.join(" · "), " · ", h("a", { href: link("keys", { prefix }) }, "Browse keys"));
}

/**
 * A name without its prefix, with line-break opportunities.
 * @param {Bytes} name @param {Bytes} prefix
 */
function labelled(name, prefix) {
	const text = escapeBytes(name.subarray(name.length > prefix.length ? prefix.length : 0));
	return text.split(/(?<=\/)/).flatMap((part) => [part, h("wbr")]);
}
