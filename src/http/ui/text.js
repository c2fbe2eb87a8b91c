// @ts-check
// Lines of text, with the names in them a little stronger than what they name.

import { h } from "./dom.js";
import { count } from "./format.js";
import { button } from "./parts.js";

/** More lines are shown only to who asks: a browser takes long for them. */
const LINES_MAX = 2000;
/** `name: value` in YAML, JSON and what we make of protobuf. */
const NAMED = /^(\s*(?:- )*)("(?:[^"\\]|\\.)*"|[^\s:"][^:"]{0,200}):(?=\s|$)(.*)$/s;

/** The lines of which somebody wants to see all. @type {string[] | null} */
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
