// @ts-check
// Treemap of prefixes. Each tile is a link, and its shade shows the write rate.

import { escapeBytes, startsWith } from "./bytes.js";
import { h } from "./dom.js";
import { brief } from "./format.js";
import { common, grouped } from "./groups.js";
import { squarify } from "./treemap.js";

/** @typedef {{ part: Part, box: Box, isFrame: boolean, above: Uint8Array }} Tile */

/** Thresholds of the shades, in writes per second. */
const SHADES = [0.1, 1, 10, 100];
/** Height of the header of a tile with children, in pixels. */
const HEAD = 22;
/** Tiles with a shorter side are not drawn. */
const SIDE_MIN = 3;
/** Maximum number of sibling tiles. The smallest are dropped. */
const BOXES_MAX = 250;
/** Minimum sizes for a tile to show its children, and its label. */
const FRAME = { width: 90, height: 64 };
const NAMED = { width: 60, height: 18 };
/** Approximate width of a character. */
const CHARACTER_WIDTH = 7;
/** @type {Record<string, [number, number]>} */
const ARROWS = { ArrowLeft: [-1, 0], ArrowRight: [1, 0], ArrowUp: [0, -1], ArrowDown: [0, 1] };

/** @param {() => void} redraw */
export function map(redraw) {
	let width = 0;
	const observer = new ResizeObserver(([entry]) => {
		const next = Math.round(entry.contentRect.width);
		if (next === width) return;
		width = next;
		redraw();
	});

	return { draw, close: () => observer.disconnect() };

	/**
	 * @param {Bytes} prefix @param {Part[]} parts
	 * @param {"bytes" | "history" | "keys" | "changes"} by
	 * @param {(value: number) => string} format @param {(part: Part) => string} address
	 */
	function draw(prefix, parts, by, format, address) {
		// Fit the viewport below the headers.
		const height = Math.round(Math.max(300, Math.min(window.innerHeight - 220, width * 1.2)));
		const weight = (/** @type {Part} */ part) => part[by];
		// Labels omit the common prefix.
		const begin = parts[0]?.name.subarray(0, common(prefix, parts)) ?? prefix;
		const found = width ? tiles(parts, weight, { x: 0, y: 0, width, height }, begin) : [];
		const boxes = found.map((tile, at) => box(tile, format(weight(tile.part)), address(tile.part), at === 0));
		const empty = by === "changes" ? "No recent writes." : "No keys.";
		return h(
			"div",
			{ class: "map" },
			h(
				"div",
				{
					class: "boxes",
					role: "group",
					"aria-label": "Treemap of prefixes. Arrow keys move between tiles, Enter opens one.",
					style: { height: `${height}px` },
					onCreate: (/** @type {Element} */ element) => observer.observe(element),
					onkeydown: move,
				},
				boxes.length || !width ? boxes : h("p", { class: "quiet" }, empty),
			),
			legend(),
		);
	}
}

/**
 * @param {Part[]} parts @param {(part: Part) => number} weight @param {Box} box
 * @param {Bytes} above
 * @returns {Tile[]}
 */
function tiles(parts, weight, box, above) {
	const sorted = [...parts].sort((one, other) => weight(other) - weight(one));
	return squarify(sorted, weight, box)
		.slice(0, BOXES_MAX)
		.filter(({ box }) => Math.min(box.width, box.height) >= SIDE_MIN)
		.flatMap(({ item: part, box }) => {
			const isFrame = part.parts.length > 0 && box.width >= FRAME.width && box.height >= FRAME.height;
			const tile = { part, box, isFrame, above };
			if (!isFrame) return [tile];
			const inside = { x: box.x + 3, y: box.y + HEAD, width: box.width - 7, height: box.height - HEAD - 4 };
			return [tile, ...tiles(grouped(part.name, part.parts), weight, inside, part.name)];
		});
}

/** @param {Tile} tile @param {string} value @param {string} href @param {boolean} isFirst */
function box({ part, box, isFrame, above }, value, href, isFirst) {
	const name = escapeBytes(part.name);
	const own = startsWith(part.name, above) ? escapeBytes(part.name.subarray(above.length)) : name;
	const width = (/** @type {string} */ text) => 12 + text.length * CHARACTER_WIDTH;
	const isNamed = box.height >= NAMED.height && box.width >= Math.min(width(own), NAMED.width);
	const isValued = isFrame ? box.width > width(own + value) + 6 : box.height >= 2 * NAMED.height && box.width >= width(value);
	const shade = SHADES.filter((least) => part.changes >= least).length;
	const label = `${name}: ${value}${part.changes ? `, ${brief(part.changes)} writes/s` : ""}`;
	const style = {
		left: `${box.x}px`,
		top: `${box.y}px`,
		width: `${Math.max(1, box.width - 1)}px`,
		height: `${Math.max(1, box.height - 1)}px`,
	};
	return h(
		"a",
		// Roving tabindex: one tile is in the tab order, and arrow keys reach the others.
		{
			key: `${part.isKey}${name}`,
			href,
			style,
			class: isFrame ? "frame" : `shade${shade}${isNamed ? "" : " bare"}`,
			title: label,
			"aria-label": label,
			tabindex: isFirst ? 0 : -1,
		},
		isNamed && h("b", {}, own),
		isNamed && isValued && h("span", {}, value),
	);
}

function legend() {
	const shades = ["idle", ...SHADES.map((least) => `${least}/s`)];
	const boxes = shades.map((text, at) => h("span", {}, h("i", { class: `shade${at}` }), text));
	return h("p", { class: "quiet shades" }, "Area shows size. Write rate: ", boxes);
}

/** Moves the focus to the nearest tile in the arrow's direction. @param {KeyboardEvent} event */
function move(event) {
	const direction = ARROWS[event.key];
	const from = document.activeElement;
	if (!direction || !(from instanceof HTMLElement)) return;
	event.preventDefault();
	const [dx, dy] = direction;
	const here = middle(from);
	let best = null;
	let least = Number.POSITIVE_INFINITY;
	for (const other of /** @type {Element} */ (event.currentTarget).querySelectorAll("a")) {
		const there = middle(other);
		const along = (there.x - here.x) * dx + (there.y - here.y) * dy;
		const aside = Math.abs((there.x - here.x) * dy) + Math.abs((there.y - here.y) * dx);
		if (other !== from && along > 1 && along + 2 * aside < least) {
			least = along + 2 * aside;
			best = other;
		}
	}
	if (!best) return;
	from.tabIndex = -1;
	best.tabIndex = 0;
	best.focus();
}

/** @param {Element} element */
function middle(element) {
	const { left, top, width, height } = element.getBoundingClientRect();
	return { x: left + width / 2, y: top + height / 2 };
}
