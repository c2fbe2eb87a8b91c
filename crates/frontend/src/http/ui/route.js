// @ts-check
// Hash routing: the view and its parameters are in the URL fragment, so links can be shared:
// `#key?name=/registry/pods/default/web`. Names and prefixes may be arbitrary bytes.

import { fromText, percentDecode, percentEncode } from "./bytes.js";

/** @param {string} fragment with its `#` @returns {Route} */
export function read(fragment) {
	const [view, rest = ""] = fragment.replace(/^#/, "").split(/\?(.*)/s);
	/** @type {Params} */
	const params = {};
	for (const pair of rest.split("&").filter(Boolean)) {
		const [name, value = ""] = pair.split(/=(.*)/s);
		params[name] = percentDecode(value);
	}
	return { view, params };
}

/**
 * Returns the URL of a view. Empty parameters are omitted.
 * @param {string} view @param {Record<string, Bytes | string | undefined>} [params]
 */
export function link(view, params = {}) {
	const pairs = Object.entries(params).flatMap(([name, value]) => {
		const bytes = typeof value === "string" ? fromText(value) : value;
		return bytes?.length ? [`${name}=${percentEncode(bytes)}`] : [];
	});
	return `#${view}${pairs.length ? "?" : ""}${pairs.join("&")}`;
}
