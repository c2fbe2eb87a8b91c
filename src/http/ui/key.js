// @ts-check
// Key view: one key's value, metadata and revision history.

import { ask } from "./api.js";
import { shown, toText } from "./bytes.js";
import { h } from "./dom.js";
import { editor } from "./edit.js";
import { count, duration, number, size } from "./format.js";
import { history } from "./history.js";
import * as layouts from "./layout.js";
import { button, facts, note, path, quiet } from "./parts.js";
import { link } from "./route.js";
import { look } from "./state.js";
import { text } from "./text.js";

/** Stands in for the lines of a hidden secret. @type {string[]} */
const NOTHING = [];

/** @param {Page} page @param {Words} words @returns {View} */
export function key(page, words) {
	const name = words.name ?? new Uint8Array();
	const revision = toText(words.revision ?? new Uint8Array()) ?? "";
	/** The displayed revision; null if the key does not exist. @type {State | null | undefined} */
	let state;
	/** The key's current mod revision. */
	let newest = "";
	let lease = "";
	/** The display format that the user selected. */
	let way = "";
	let isUnveiled = false;
	const past = history(page, name);
	const edit = editor(page, name);

	return {
		title: shown(name),
		async ask() {
			if (state === undefined) {
				state = await look(name, revision);
				past.begin(state);
			}
			const now = await look(name, "", true);
			newest = now?.mod ?? "";
			lease = now?.mod === state?.mod && number(state?.lease) ? await left(state?.lease ?? "") : "";
		},
		draw: () => [
			...path(name),
			changed(),
			state === null && missing(),
			state !== undefined && h("div", { class: "title" }, state && about(state), !revision && edit.buttons(state)),
			state !== undefined && edit.form(state),
			state && h("div", { class: "beside" }, value(state), past.draw(read)),
		],
	};

	/** @param {Bytes} value @returns {Layout} */
	function read(value) {
		const known = layouts.layout(value);
		if (isVeiled(known)) return { ...known, lines: NOTHING };
		return way === "Hex" ? layouts.bytes(value) : way === "Text" ? layouts.plain(value) : known;
	}

	/** A notice that the displayed revision is not the latest. */
	function changed() {
		if (state === undefined || newest === (state?.mod ?? "")) return null;
		if (revision) return note("plain", `Showing revision ${revision}. `, h("a", { href: link("key", { name }) }, "Show latest"));
		if (!newest) return note("warn", "The key has been deleted. Showing its last value.");
		return note("warn", `The key was modified at revision ${newest}. `, button("Show latest", page.reload));
	}

	function missing() {
		const when = revision ? `Key not found at revision ${revision}.` : "Key not found.";
		const quoted = toText(name) === shown(name) && `'${shown(name).replaceAll("'", "'\\''")}'`;
		const command = quoted && h("code", {}, `rusd history ${quoted}`);
		return note("plain", h("strong", {}, when), " If it was deleted recently, this command shows when, and its last value:", command);
	}

	/** @param {State} state */
	function about({ value, create, mod, version, lease: id }) {
		return facts([
			["Size", size(value.length)],
			["Modified", `revision ${count(Number(mod))}`],
			["Created", `revision ${count(Number(create))}`],
			["Version", count(Number(version))],
			number(id) && ["Lease", `${BigInt(id).toString(16)}${lease && `, ${lease}`}`],
		]);
	}

	/** @param {State} state */
	function value({ value }) {
		const known = layouts.layout(value);
		const { lines } = read(value);
		const isText = toText(value) !== null;
		const ways = [known.isLaidOut && "Formatted", isText && "Text", "Hex"].filter((way) => way !== false);
		// NUL and other control characters are valid UTF-8, but suggest binary data.
		const chosen = ways.includes(way) ? way : lines === layouts.bytes(value).lines ? "Hex" : ways[0];
		const buttons = ways.map((one) => button(one, () => choose(one), { "aria-pressed": String(one === chosen) }));
		const choices =
			ways.length > 1 && !isVeiled(known) && h("div", { class: "choice", role: "group", "aria-label": "Display format" }, buttons);
		return h(
			"section",
			{ class: "panel" },
			h("div", { class: "title" }, h("h2", {}, "Value ", h("span", { class: "quiet" }, known.kind)), choices),
			isVeiled(known)
				? note("plain", "Secret value hidden. ", button("Reveal", unveil))
				: value.length
					? text(page, lines)
					: quiet("Empty value."),
		);
	}

	/** @param {Layout} known */
	function isVeiled(known) {
		return known.isSecret && !isUnveiled;
	}

	/** @param {string} next */
	function choose(next) {
		way = next;
		page.redraw();
	}

	function unveil() {
		isUnveiled = true;
		page.redraw();
	}
}

/** Describes a lease's remaining TTL. @param {string} id */
async function left(id) {
	const answer = await ask("lease/timetolive", { ID: id });
	const seconds = number(answer.TTL);
	return seconds < 0 ? "expired" : `expires in ${duration(seconds * 1000)} unless kept alive`;
}
