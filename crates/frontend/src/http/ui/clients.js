// @ts-check
// Clients view: this member's per-client request rates, and its slow requests.

import { rpc } from "./api.js";
import { escapeBytes, fromBase64 } from "./bytes.js";
import { heading, quiet, section, table } from "./components.js";
import { h } from "./dom.js";
import { brief, count, duration, number, rate, size } from "./format.js";

/** Cumulative counters. Rates come from the difference between two responses. */
const COUNTERS = ["calls", "writes", "written_bytes", "sent_bytes"];

/** @param {Page} page @returns {View} */
export function clients(page) {
	/** @type {any[]} */
	let rows = [];
	/** @type {any[]} */
	let slow = [];
	let taken = 0;
	let timer = 0;
	let order = { by: "Requests", isBackward: false };

	return {
		title: "Clients",
		async load() {
			const response = await rpc("rusd/clients");
			const now = performance.now();
			const old = new Map(rows.map((row) => [id(row), row]));
			const seconds = taken && (now - taken) / 1000;
			rows = (response.clients ?? []).map((/** @type {any} */ client) => counted(client, old.get(id(client)), seconds));
			slow = [...(response.slow ?? [])].reverse();
			// Rates need two samples, so fetch the second one early.
			if (!taken) timer = window.setTimeout(page.refresh, 1000);
			taken = now;
		},
		draw: () => [
			heading("Clients of ", page.about.name),
			quiet("Statistics are per member. Rates cover the last few seconds."),
			taken > 0 && h("div", { class: "panel scroll" }, rows.length ? list() : quiet("No client requests yet.")),
			taken > 0 && section("Slow requests", slow.length ? slowCalls(slow) : quiet("No recent slow requests.")),
		],
		close: () => clearTimeout(timer),
	};

	function list() {
		const sort = (/** @type {typeof order} */ next) => {
			order = next;
			page.redraw();
		};
		return table("Clients", COLUMNS, rows, { id, order, sort });
	}
}

/** @param {any} client */
function id(client) {
	return `${client.host ?? ""} ${client.user ?? ""}`;
}

/**
 * Adds rates to a client's counters.
 * @param {any} client @param {any} old @param {number} seconds
 */
function counted(client, old, seconds) {
	const rates = COUNTERS.map((name) => {
		const grown = number(client[name]) - number(old?.[name]);
		// All counts of a new client accrued since the last response.
		return [`${name}_rate`, seconds ? Math.max(0, grown) / seconds : 0];
	});
	return { ...client, ...Object.fromEntries(rates) };
}

/**
 * @param {string} name @param {string} field @param {(value: number) => string} format
 * @param {boolean} [isWide] @returns {Column<any>}
 */
function figure(name, field, format, isWide) {
	const by = (/** @type {any} */ client) => number(client[field]);
	return { name, by, cell: (client) => (by(client) ? format(by(client)) : "–"), isNumber: true, isWide };
}

/** A client's most frequent requests, from a sample. @param {any} client @returns {string} */
function asks(client) {
	return (client.asks ?? []).map((/** @type {any} */ ask) => `${ask.method} ${escapeBytes(fromBase64(ask.prefix ?? ""))}*`).join(", ");
}

/** @type {Column<any>[]} */
const COLUMNS = [
	{ name: "Client", by: id, cell: (client) => h("span", { class: "host" }, client.host || h("i", {}, "all others")) },
	{ name: "User", by: (client) => client.user ?? "", cell: (client) => client.user, isWide: true },
	{ name: "Top requests", by: asks, cell: (client) => h("span", { class: "name" }, asks(client)), isWide: true },
	figure("Requests", "calls_rate", rate),
	figure("Writes", "writes_rate", rate),
	figure("Written", "written_bytes_rate", (value) => `${size(value)}/s`, true),
	figure("Sent", "sent_bytes_rate", (value) => `${size(value)}/s`, true),
	figure("Watchers", "watchers", brief, true),
	figure("Late events", "late_events", count, true),
	figure("Rejected", "refused", count, true),
	figure("Total requests", "calls", brief, true),
];

/** @param {any[]} calls */
function slowCalls(calls) {
	/** @type {Column<any>[]} */
	const columns = [
		{ name: "Finished", isShort: true, cell: (call) => `${duration(number(call.ago_millis))} ago` },
		{ name: "Duration", cell: (call) => `${count(number(call.took_millis))} ms`, isNumber: true },
		{ name: "Request", cell: (call) => [h("strong", {}, call.method), " ", h("span", { class: "name" }, call.content)] },
		{ name: "Client", cell: (call) => call.client, isShort: true, isWide: true },
		{ name: "Status", cell: (call) => call.code, isShort: true, isWide: true },
	];
	return h("div", { class: "calls" }, table("Slow requests", columns, calls, { id: (call) => String(calls.indexOf(call)) }));
}
