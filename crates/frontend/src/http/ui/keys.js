// @ts-check
// Keys view: a search form above either a folder or the results of a search.

import { escapeBytes, fromText, toText, unescapeBytes } from "./bytes.js";
import { button, field, heading, submitted } from "./components.js";
import { h } from "./dom.js";
import { mayEdit } from "./edit.js";
import { folder } from "./folder.js";
import { link } from "./route.js";
import { results } from "./search.js";

/** @param {Page} page @param {Params} params @returns {View} */
export function keys(page, params) {
	const none = new Uint8Array();
	const { prefix = none, name = none, value = none, from = none } = params;
	const isSearch = name.length > 0 || value.length > 0 || "flat" in params;
	const list = isSearch ? results(page, prefix, name, value) : folder(prefix, from);

	return {
		title: prefix.length ? `Keys ${escapeBytes(prefix)}` : "Keys",
		load: list.load,
		draw: () => [heading("Keys"), form(), list.draw(prefix.length > 0 && mayEdit(page) && create())],
		close: list.stop,
	};

	function form() {
		const submit = submitted((field) =>
			page.go(
				link("keys", {
					prefix: unescapeBytes(field("prefix")),
					name: unescapeBytes(field("name")),
					value: fromText(field("value")),
					flat: field("name") || field("value") ? "" : "1",
				}),
			),
		);
		return h(
			"form",
			{ class: "search", role: "search", onsubmit: submit },
			field("Prefix", "prefix", { value: escapeBytes(prefix), placeholder: "/registry/pods/" }),
			field("Key contains", "name", { value: escapeBytes(name), placeholder: "web" }),
			field("Value contains", "value", { value: toText(value) ?? escapeBytes(value), placeholder: "any text" }),
			list.isRunning?.()
				? button("Stop", list.stop, { key: "stop" })
				: h("button", { key: "go", type: "submit", class: "main" }, "Search"),
		);
	}

	function create() {
		return h("p", {}, h("a", { href: link("key", { name: prefix }) }, `Create key ${escapeBytes(prefix)}`));
	}
}
