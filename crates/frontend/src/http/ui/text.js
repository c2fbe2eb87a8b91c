// @ts-check
// Text viewer with minimal syntax highlighting: field names are bold.

import { button } from "./components.js";
import { h } from "./dom.js";
import { count } from "./format.js";

/** Further lines are shown on request, because they are slow to render. */
const LINES_MAX = 2000;
/** `name: value` in YAML and JSON. */
const NAMED = /^(\s*(?:- )*)("(?:[^"\\]|\\.)*"|[^\s:"][^:"]{0,200}):(?=\s|$)(.*)$/s;

/** The text that the user has expanded. @type {string[] | null} */
let wanted = null;

/** @param {{ redraw: () => void }} page @param {string[]} all */
export function text(page, all) {
	const some = wanted === all ? all : all.slice(0, LINES_MAX);
	const more = () => {
		wanted = all;
		page.redraw();
	};
	return h(
		"div",
		{},
		h("pre", { class: "text", tabindex: 0, role: "region", "aria-label": "Value contents" }, some.flatMap(named)),
		some.length < all.length && button(`Show all ${count(all.length)} lines`, more),
	);
}

/** @param {string} line */
export function named(line) {
	const [, margin, name, rest] = NAMED.exec(line) ?? [];
	return name ? [margin, h("b", {}, name), `:${rest}\n`] : [`${line}\n`];
}
