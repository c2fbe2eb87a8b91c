// @ts-check
// Key view: one key's value, metadata and revision history.

import { rpc } from "./api.js";
import { escapeBytes, toText } from "./bytes.js";
import { button, facts, note, path, quiet } from "./components.js";
import { h } from "./dom.js";
import { editor } from "./edit.js";
import { count, duration, number, size } from "./format.js";
import { history } from "./history.js";
import * as layouts from "./layout.js";
import { link } from "./route.js";
import { readKey } from "./state.js";
import { text } from "./text.js";

/** Stands in for the lines of a hidden secret. @type {string[]} */
const NOTHING = [];

/** @param {Page} page @param {Params} params @returns {View} */
export function key(page, params) {
	const name = params.name ?? new Uint8Array();
	const revision = toText(params.revision ?? new Uint8Array()) ?? "";
	/** The displayed revision; null if the key does not exist. @type {State | null | undefined} */
	let state;
	/** The key's current mod revision. */
	let newest = "";
	let lease = "";
	/** The display format that the user selected. */
	let displayMode = "";
	let isRevealed = false;
	const past = history(page, name);
	const edit = editor(page, name);

	return {
		title: escapeBytes(name),
		async load() {
			if (state === undefined) {
				state = await readKey(name, revision);
				past.begin(state);
			}
			const now = await readKey(name, "", true);
			newest = now?.mod ?? "";
			lease = now?.mod === state?.mod && number(state?.lease) ? await describeTtl(state?.lease ?? "") : "";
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
		if (isHidden(known)) return { ...known, lines: NOTHING };
		return displayMode === "Hex" ? layouts.bytes(value) : displayMode === "Text" ? layouts.plain(value) : known;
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
		const quoted = toText(name) === escapeBytes(name) && `'${escapeBytes(name).replaceAll("'", "'\\''")}'`;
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
		const modes = [known.isFormatted && "Formatted", isText && "Text", "Hex"].filter((displayMode) => displayMode !== false);
		// NUL and other control characters are valid UTF-8, but suggest binary data.
		const chosen = modes.includes(displayMode) ? displayMode : lines === layouts.bytes(value).lines ? "Hex" : modes[0];
		const buttons = modes.map((one) => button(one, () => choose(one), { "aria-pressed": String(one === chosen) }));
		const choices =
			modes.length > 1 && !isHidden(known) && h("div", { class: "choice", role: "group", "aria-label": "Display format" }, buttons);
		return h(
			"section",
			{ class: "panel" },
			h("div", { class: "title" }, h("h2", {}, "Value ", h("span", { class: "quiet" }, known.kind)), choices),
			isHidden(known)
				? note("plain", "Secret value hidden. ", button("Reveal", reveal))
				: value.length
					? text(page, lines)
					: quiet("Empty value."),
		);
	}

	/** @param {Layout} known */
	function isHidden(known) {
		return known.isSecret && !isRevealed;
	}

	/** @param {string} next */
	function choose(next) {
		displayMode = next;
		page.redraw();
	}

	function reveal() {
		isRevealed = true;
		page.redraw();
	}
}

/** Describes a lease's remaining TTL. @param {string} id */
async function describeTtl(id) {
	const response = await rpc("lease/timetolive", { ID: id });
	const seconds = number(response.TTL);
	return seconds < 0 ? "expired" : `expires in ${duration(seconds * 1000)} unless kept alive`;
}
