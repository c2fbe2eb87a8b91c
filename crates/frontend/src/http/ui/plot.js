// @ts-check
// Time-series plots of the last hour. They share a time axis and a cursor.

import { h } from "./dom.js";
import { clock, size } from "./format.js";

const WIDTH = 360;
const HEIGHT = 64;
/** The line breaks where samples are more than this many steps apart: the member was paused. */
const GAP_STEPS = 3;
/** Round distances between the labels of the time axis. */
const TICK_SECONDS = [1, 2, 3, 4, 6, 10, 15, 20, 30, 45, 60, 90, 120, 180, 240, 360, 600, 900, 1200, 1800];
const MAX_TICKS = 4;

/**
 * @param {Plot} plot @param {Times} times @param {number | null} chosen the selected sample
 * @param {(chosen: number | null) => void} choose
 */
export function figure(plot, times, chosen, choose) {
	const at = chosen ?? times.ages.length - 1;
	const most = top(plot);
	const marks = ticks(times);
	const legend = plot.lines.filter(isVisible).map(({ name, tone, values }) => {
		const value = values[at];
		const text = value === null || value === undefined ? "no data" : plot.format(value);
		const shade = tone === "red" && !value ? "" : tone;
		return h("span", { class: `legend ${shade}` }, name && `${name} `, h("b", {}, text));
	});
	const cross = chosen !== null && x(times, at).toFixed(1);
	const pointed = (/** @type {PointerEvent} */ event) => choose(nearest(event, times));
	const drawing = h(
		"svg",
		{
			viewBox: `0 0 ${WIDTH} ${HEIGHT}`,
			preserveAspectRatio: "none",
			"aria-hidden": "true",
			onpointermove: pointed,
			onpointerdown: pointed,
			onpointerleave: () => choose(null),
		},
		h("path", { class: "lost", d: lost(times) }),
		h("path", { class: "base", d: `M0 ${HEIGHT - 0.5}H${WIDTH}M0 ${HEIGHT / 2}H${WIDTH}` }),
		h("path", { class: "base", d: marks.map(({ share }) => `M${(share * WIDTH).toFixed(1)} 0V${HEIGHT}`).join("") }),
		h("path", { class: "below", d: path(times, plot.lines[0].values, most, true) }),
		plot.lines
			.filter(isVisible)
			.map(({ tone, values }) => h("path", { class: tone, d: path(times, tone === "red" ? raised(values) : values, most) })),
		cross && h("path", { class: "cross", d: `M${cross} 0V${HEIGHT}` }),
	);
	return h(
		"figure",
		{},
		h(
			"figcaption",
			{},
			h("strong", {}, plot.title),
			h("span", { class: "top", title: "Y-axis maximum" }, plot.format(most)),
			h("div", { class: "quiet" }, legend),
		),
		drawing,
		h(
			"div",
			{ class: "axis" },
			marks.map(({ share, text }) => h("span", { style: { "--at": `${100 * share}%` } }, text)),
		),
	);
}

/** Round clock times within the plots, each with its share of the width. @param {Times} times */
export function ticks({ ages, span, taken }) {
	const begin = taken - ages[ages.length - 1] - span;
	// Leave room for the labels at the edges, which are shifted inwards.
	const least = span / 1000 / (MAX_TICKS - 0.75);
	const step = 1000 * (TICK_SECONDS.find((seconds) => seconds >= least) ?? 3600 * Math.ceil(least / 3600));
	const times = Array.from({ length: MAX_TICKS }, (_, at) => (Math.ceil(begin / step) + at) * step);
	return times
		.map((time) => ({ share: (time - begin) / span, text: clock(new Date(time)).slice(0, step % 60_000 ? 8 : 5) }))
		.filter(({ share }) => share <= 1);
}

/** Hides the failure series while it is all zeros. @param {Line} line */
function isVisible({ tone, values }) {
	return tone !== "red" || values.some(Boolean);
}

/** Drops the stretches where a series is zero. @param {(number | null)[]} values */
function raised(values) {
	return values.map((value, at) => (value || values[at - 1] || values[at + 1] ? value : null));
}

/** The y-axis maximum, rounded up to a round number. @param {Plot} plot */
function top({ lines, format }) {
	const most = lines.reduce(
		(most, { values }) => values.reduce((/** @type {number} */ most, value) => Math.max(most, value ?? 0), most),
		0,
	);
	if (!most) return 1;
	const unit = format === size ? 1024 ** Math.floor(Math.log2(most) / 10) : 1;
	const zeros = unit * 10 ** Math.floor(Math.log10(most / unit));
	const end = zeros * ([1, 2, 5].find((digit) => digit * zeros >= most) ?? 10);
	// Round 1000 KiB up to 1 MiB, and so on.
	return end === 1000 * unit && unit > 1 ? 1024 * unit : end;
}

/** @param {Times} times @param {number} at */
function x({ ages, span }, at) {
	return WIDTH * (1 - (ages[at] - ages[ages.length - 1]) / span);
}

/**
 * Returns the SVG path of a line, or of the area below it.
 * @param {Times} times @param {(number | null)[]} values @param {number} most
 * @param {boolean} [isArea]
 */
function path(times, values, most, isArea) {
	/** Contiguous segments. @type {string[][]} */
	const pieces = [];
	values.forEach((value, at) => {
		if (value === null) return;
		const y = HEIGHT - 1 - (value / most) * (HEIGHT - 3);
		const point = `${x(times, at).toFixed(1)} ${y.toFixed(1)}`;
		const goesOn = at > 0 && values[at - 1] !== null && !isGap(times, at);
		if (goesOn) pieces.at(-1)?.push(point);
		// A sample covers the step before it.
		else pieces.push([`${(x(times, at) - (WIDTH * times.step) / times.span).toFixed(1)} ${y.toFixed(1)}`, point]);
	});
	const foot = (/** @type {string} */ point) => `${point.split(" ")[0]} ${HEIGHT}`;
	return pieces
		.map((points) => {
			if (!isArea) return `M${points.join("L")}`;
			return `M${foot(points[0])}L${points.join("L")}L${foot(points[points.length - 1])}z`;
		})
		.join("");
}

/** @param {Times} times @param {number} at */
function isGap({ ages, step }, at) {
	return at > 0 && ages[at - 1] - ages[at] > GAP_STEPS * step;
}

/** Shades the periods without a leader. @param {Times} times */
function lost(times) {
	const width = (WIDTH * times.step) / times.span;
	const parts = times.leaderless.map((is, at) =>
		is ? `M${(x(times, at) - width).toFixed(1)} 0h${width.toFixed(1)}V${HEIGHT}h-${width.toFixed(1)}z` : "",
	);
	return parts.join("");
}

/** @param {PointerEvent} event @param {Times} times */
function nearest(event, { ages, span }) {
	const box = /** @type {Element} */ (event.currentTarget).getBoundingClientRect();
	const ago = ages[ages.length - 1] + span * (1 - (event.clientX - box.left) / box.width);
	let best = 0;
	ages.forEach((other, at) => {
		if (Math.abs(other - ago) < Math.abs(ages[best] - ago)) best = at;
	});
	return ages.length ? best : null;
}
