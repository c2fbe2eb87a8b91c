// @ts-check
// The member's metrics for the last hour, as plots and as a table.

import { query, rpc } from "./api.js";
import { quiet, table } from "./components.js";
import { h } from "./dom.js";
import { brief, clock, duration, latency, number, rate, size } from "./format.js";
import { figure } from "./plot.js";

/** The member's sampling interval. */
const STEP_MILLIS = 10_000;
const MINUTE = 60_000;
const HOUR = 60 * MINUTE;
/** Time span of one table row. */
const ROW_MILLIS = 300_000;

/** Fetches the samples. In its first minute a member also has one for every second. */
export async function load() {
	const response = await rpc("rusd/recent");
	const isNew = (response.samples?.length ?? 0) * STEP_MILLIS < MINUTE;
	return recent(isNew ? await query("startup") : response);
}

/** @param {any} response a RecentResponse @returns {Recent} */
function recent(response) {
	const step = number(response.step_millis) || STEP_MILLIS;
	/** @type {any[]} */
	const samples = response.samples ?? [];
	const each = (/** @type {string} */ field, factor = 1) => samples.map((sample) => number(sample[field]) * factor);
	// An interval without requests has no latency, rather than a latency of zero.
	const optional = (/** @type {string} */ field) => samples.map((sample) => number(sample[field]) || null);
	const perSecond = 1000 / step;
	/**
	 * @type {(title: string, format: (value: number) => string, ...lines: [string, (number | null)[]][]) => Plot}
	 */
	const plot = (title, format, ...lines) => ({
		title,
		format,
		lines: lines.map(([name, values], at) => ({ name, values, tone: name === "failed" ? "red" : ["one", "two"][at] })),
	});
	const plots = [
		plot(
			"Requests",
			rate,
			["reads", each("reads", perSecond)],
			["writes", each("writes", perSecond)],
			["failed", each("failed", perSecond)],
		),
		plot("Read latency", latency, ["p99", optional("read_micros_p99")], ["p50", optional("read_micros_p50")]),
		plot("Write latency", latency, ["p99", optional("write_micros_p99")], ["p50", optional("write_micros_p50")]),
		plot("Disk sync latency", latency, ["p99", optional("sync_micros_p99")]),
		plot("DB size", size, ["total", each("db_size")], ["in use", each("db_in_use")]),
		plot("Memory (RSS)", size, ["", each("resident_bytes")]),
		plot("CPU", (value) => `${brief(value)}%`, ["", each("cpu_micros", perSecond / 10_000)]),
		plot("Watchers", brief, ["", each("watchers")]),
	];
	const ages = each("ago_millis");
	// The plots span the time for which there are samples.
	const span = ages.length ? ages[0] - ages[ages.length - 1] + step : 0;
	const times = { ages, span, step, taken: Date.now(), leaderless: samples.map((sample) => !sample.had_leader) };
	return { plots, times, keys: number(samples.at(-1)?.keys) };
}

/**
 * @param {string} member @param {Recent} recent
 * @param {number | null} chosen the selected sample
 * @param {(chosen: number | null) => void} choose
 */
export function draw(member, recent, chosen, choose) {
	const { plots, times } = recent;
	const title = `Last ${times.span && Math.abs(times.span - HOUR) > MINUTE ? duration(times.span) : "hour"} on ${member}`;
	const last = times.ages.length - 1;
	if (last < 0)
		return [h("h2", {}, title), quiet("No data yet: the member has just started. The first sample arrives in a few seconds.")];
	const at = chosen ?? last;
	const label = chosen === null ? "now" : `${clock(new Date(times.taken - times.ages[at]))}, ${duration(times.ages[at])} ago`;
	const slid = (/** @type {any} */ event) => choose(Number(event.target.value) === last ? null : Number(event.target.value));
	const slider = h("input", {
		type: "range",
		min: 0,
		max: last,
		value: String(at),
		"aria-label": "Selected time",
		"aria-valuetext": label,
		oninput: slid,
	});
	return [
		h("div", { class: "title" }, h("h2", {}, title), h("div", { class: "time-picker quiet" }, h("output", {}, label), slider)),
		h(
			"div",
			{ class: "plots" },
			plots.map((plot) => figure(plot, times, chosen, choose)),
		),
		h("details", {}, h("summary", {}, "Show as table"), asTable(recent)),
	];
}

/** Five-minute averages. @param {Recent} recent */
function asTable({ plots, times }) {
	const rows = Array.from({ length: HOUR / ROW_MILLIS }, (_, row) => {
		const places = [...times.ages.keys()].filter((at) => Math.floor(times.ages[at] / ROW_MILLIS) === row);
		return { until: times.taken - row * ROW_MILLIS, places };
	}).filter(({ places }) => places.length);
	/** @type {Column<typeof rows[0]>[]} */
	const columns = plots.flatMap(({ title, format, lines }) =>
		lines.map(({ name, values }) => ({
			name: `${title}${name && ` ${name}`}`,
			isNumber: true,
			cell: ({ places }) => {
				const known = places.map((at) => values[at]).filter((value) => value !== null);
				return known.length ? format(known.reduce((sum, value) => sum + value, 0) / known.length) : "no data";
			},
		})),
	);
	columns.unshift({ name: "Until", cell: ({ until }) => clock(new Date(until)) });
	const whole = table("Last hour, 5-minute averages", columns, rows, { id: ({ until }) => String(until) });
	return h("div", { class: "scroll", tabindex: 0, role: "region", "aria-label": "Last hour as a table" }, whole);
}
