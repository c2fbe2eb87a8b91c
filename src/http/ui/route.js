// @ts-check
// Hash routing: the view and its parameters are in the URL fragment, so links can be shared:
// `#key?name=/registry/pods/default/web`. Names and prefixes may be arbitrary bytes.

import { fromAddress, fromText, toAddress } from "./bytes.js";

/** @param {string} fragment with its `#` @returns {Route} */
export function read(fragment) {
	const [view, rest = ""] = fragment.replace(/^#/, "").split(/\?(.*)/s);
	/** @type {Words} */
	const words = {};
	for (const pair of rest.split("&").filter(Boolean)) {
		const [name, value = ""] = pair.split(/=(.*)/s);
		words[name] = fromAddress(value);
	}
	return { view, words };
}

/**
 * Returns the URL of a view. Empty parameters are omitted.
 * @param {string} view @param {Record<string, Bytes | string | undefined>} [words]
 */
export function link(view, words = {}) {
	const pairs = Object.entries(words).flatMap(([name, value]) => {
		const bytes = typeof value === "string" ? fromText(value) : value;
		return bytes?.length ? [`${name}=${toAddress(bytes)}`] : [];
	});
	return `#${view}${pairs.length ? "?" : ""}${pairs.join("&")}`;
}
