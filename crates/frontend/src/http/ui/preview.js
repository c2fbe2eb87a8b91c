// @ts-check
// One-line value previews for the key list.

import { h } from "./dom.js";
import { encryption, kindOf } from "./kubernetes.js";

const lenient = new TextDecoder();

/**
 * Previews the printable part of a value's first bytes, or of the bytes around a search match.
 * @param {Bytes} bytes @param {string} key @param {boolean} isSearched
 */
export function preview(bytes, key, isSearched) {
	const kind = kindOf(bytes);
	if (kind === "Secret" || key.includes("/secrets/")) return "Secret";
	// The object's name is already in the key.
	if (kind && !isSearched) return kind;
	if (encryption(bytes)) return "encrypted by Kubernetes";
	const text = lenient.decode(bytes).replace(/^k8s\0/, "");
	return text.replace(/[\p{C}\ufffd\s]+/gu, " ").trim();
}

/**
 * Highlights the first case-insensitive match of `part`.
 * @param {string} text @param {string} part @param {number} from
 * @returns {Child[]}
 */
export function marked(text, part, from) {
	const lower = (/** @type {string} */ text) => text.replace(/[A-Z]/g, (character) => character.toLowerCase());
	const at = part ? lower(text).indexOf(lower(part), from) : -1;
	if (at < 0) return [text];
	const end = at + part.length;
	return [text.slice(0, at), h("mark", {}, text.slice(at, end)), text.slice(end)];
}
