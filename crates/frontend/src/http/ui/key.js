// @ts-check
// Key view: one key's value, metadata and revision history.

import { query, rpc } from "./api.js";
import { escapeBytes, toBase64, toText, visible } from "./bytes.js";
import { button, facts, note, path, quiet } from "./components.js";
import { h } from "./dom.js";
import { editor } from "./edit.js";
import { count, duration, number, size } from "./format.js";
import { history } from "./history.js";
import { inMode, layout, split } from "./layout.js";
import { link } from "./route.js";
import { readKey } from "./state.js";
import { text } from "./text.js";

/** @param {Page} page @param {Params} params @returns {View} */
export function key(page, params) {
	const name = params.name ?? new Uint8Array();
	const revision = toText(params.revision ?? new Uint8Array()) ?? "";
	/** The displayed revision; null if the key does not exist. @type {State | null | undefined} */
	let state;
	/** The key's current mod revision. */
	let newest = "";
	let lease = "";
	/** What the member says about the value. @type {Described & { lines: string[] | null } | null} */
	let decoded = null;
	/** @type {Display} */
	const display = { mode: "Formatted", isRevealed: false, hasManagedFields: false };
	const reveal = () => choose({ isRevealed: true });
	const past = history(page, name, Number(revision) || Number.POSITIVE_INFINITY, display, reveal);
	const edit = editor(page, name);

	return {
		title: escapeBytes(name),
		async load() {
			if (state === undefined) state = await readKey(name, revision);
			await Promise.all([decoded ?? decode(), past.load()]);
			const now = await readKey(name, "", true);
			newest = now?.mod ?? "";
			lease = now?.mod === state?.mod && number(state?.lease) ? await describeTtl(state?.lease ?? "") : "";
		},
		draw: () => [
			...path(name, "keys"),
			changed(),
			state === null && missing(),
			state !== undefined && h("div", { class: "title" }, state && about(state), !revision && edit.buttons(state)),
			state !== undefined && edit.form(state),
			state && decoded && h("div", { class: "beside" }, value(state, decoded), past.draw(!decoded.is_secret)),
			state === null && past.versions().length > 0 && past.draw(true),
		],
	};

	async function decode() {
		if (!state) return;
		const asked = JSON.stringify(display);
		const options = { revision: Number(state.mod), secrets: display.isRevealed, managed_fields: display.hasManagedFields };
		const response = await query("decode", { key: toBase64(name), value: toBase64(state.value), ...options });
		if (asked === JSON.stringify(display)) decoded = { ...response, lines: response.yaml ? split(visible(response.yaml)) : null };
	}

	/** A notice that the displayed revision is not the latest. */
	function changed() {
		if (state === undefined || newest === (state?.mod ?? "")) return null;
		if (revision && !newest) return note("warn", `Showing revision ${revision}. The key has been deleted since. `, undoLink());
		if (revision) return note("plain", `Showing revision ${revision}. `, h("a", { href: link("key", { name }) }, "Show latest"));
		if (!newest) return note("warn", "The key has been deleted. Showing its last value.");
		return note("warn", `The key was modified at revision ${newest}. `, button("Show latest", page.reload));
	}

	function missing() {
		const when = revision ? `Key not found at revision ${revision}.` : "Key not found.";
		const [last, before] = past.versions();
		if (revision || last?.bytes !== null || !before) return note("plain", h("strong", {}, when));
		const value = h("a", { href: link("key", { name, revision: String(last.revision - 1) }) }, "Show its last value");
		return note("plain", h("strong", {}, when), ` It was deleted at revision ${count(last.revision)}. `, value, " · ", undoLink());
	}

	function undoLink() {
		return h("a", { href: link("deletions", { prefix: name, all: "1" }) }, "How to restore it");
	}

	/** @param {State} state */
	function about({ value, create, mod, version, lease: id }) {
		return facts([
			["Size", size(value.length)],
			["Modified", [`revision ${count(Number(mod))} `, past.when(Number(mod))]],
			["Created", [`revision ${count(Number(create))} `, past.when(Number(create))]],
			["Version", count(Number(version))],
			number(id) && ["Lease", `${BigInt(id).toString(16)}${lease && `, ${lease}`}`],
		]);
	}

	/** @param {State} state @param {NonNullable<typeof decoded>} object */
	function value({ value }, object) {
		const known = layout(value);
		const kind = object.encryption
			? `encrypted by Kubernetes (${object.encryption})`
			: object.kind && object.lines
				? `Kubernetes ${object.kind}, ${object.api_version}`
				: known.kind;
		const title = h("h2", {}, "Value ", h("span", { class: "quiet" }, kind));
		if (object.is_secret && !object.encryption && !display.isRevealed)
			return h("section", { class: "panel" }, title, note("plain", "Secret value hidden. ", button("Reveal", reveal)));
		const offered = { Formatted: object.lines || known.isFormatted, Text: toText(value) !== null, Hex: true };
		const modes = /** @type {const} */ (["Formatted", "Text", "Hex"]).filter((mode) => offered[mode]);
		// NUL and other control characters are valid UTF-8, but suggest binary data.
		const chosen = offered[display.mode] ? display.mode : known.kind === "binary" ? "Hex" : "Text";
		const buttons = modes.map((mode) => button(mode, () => choose({ mode }), { "aria-pressed": String(mode === chosen) }));
		const yaml = chosen === "Formatted" && object.lines;
		const onchange = () => choose({ hasManagedFields: !display.hasManagedFields });
		return h(
			"section",
			{ class: "panel" },
			h(
				"div",
				{ class: "title" },
				title,
				modes.length > 1 && h("div", { class: "choice", role: "group", "aria-label": "Display format" }, buttons),
			),
			value.length ? text(page, yaml || inMode(value, chosen).lines) : quiet("Empty value."),
			yaml &&
				object.kind &&
				h(
					"label",
					{ class: "option" },
					h("input", { type: "checkbox", checked: display.hasManagedFields, onchange }),
					"Show managedFields",
				),
		);
	}

	/** @param {Partial<Display>} change */
	function choose(change) {
		Object.assign(display, change);
		decode().then(page.redraw, page.fail);
		past.redo();
	}
}

/** Describes a lease's remaining TTL. @param {string} id */
async function describeTtl(id) {
	const response = await rpc("lease/timetolive", { ID: id });
	const seconds = number(response.TTL);
	return seconds < 0 ? "expired" : `expires in ${duration(seconds * 1000)} unless kept alive`;
}
