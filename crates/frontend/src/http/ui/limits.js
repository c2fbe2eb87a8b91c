// @ts-check
// Limits view: the limits of `rusd limit`, with their usage on this member. Requires the root role.

import { rpc } from "./api.js";
import { escapeBytes, fromBase64, fromText } from "./bytes.js";
import { heading, quiet, table } from "./components.js";
import { h } from "./dom.js";
import { count, number, rate, size } from "./format.js";

/** The name and the unit of each kind. @type {Record<string, [string, (value: number) => string]>} */
const KINDS = {
	SIZE: ["Size of prefix", size],
	WRITES: ["Writes to prefix", rate],
	USER: ["Concurrent requests of user", count],
	CLIENT: ["Concurrent requests from", count],
};

/** @returns {View} */
export function limits() {
	/** @type {any[] | null} */
	let rows = null;
	return {
		title: "Limits",
		async load() {
			rows = (await rpc("rusd/limits/list")).limits ?? [];
		},
		draw: () => [
			heading("Limits"),
			quiet("Usage and rejections are this member's. Set limits with ", h("code", {}, "rusd limit"), "."),
			rows &&
				h(
					"div",
					{ class: "panel scroll" },
					rows.length ? table("Limits", COLUMNS, rows, { id: (row) => JSON.stringify(row.limit) }) : quiet("No limits."),
				),
		],
	};
}

/** @param {any} row @returns {[string, (value: number) => string]} */
function kind({ limit }) {
	return KINDS[limit.kind] ?? [limit.kind, count];
}

/** @type {Column<any>[]} */
const COLUMNS = [
	{ name: "Kind", cell: (row) => kind(row)[0] },
	{
		name: "Applies to",
		cell: ({ limit }) =>
			h("span", { class: "name" }, escapeBytes(limit.name ? fromText(limit.name) : fromBase64(limit.prefix)) || "all keys"),
	},
	{ name: "Used", isNumber: true, cell: (row) => kind(row)[1](number(row.used)) },
	{ name: "Limit", isNumber: true, cell: (row) => kind(row)[1](number(row.limit.most)) },
	{ name: "Rejected", isNumber: true, cell: (row) => count(number(row.refused)) },
];
