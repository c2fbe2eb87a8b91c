// @ts-check
// Value formatting: detects a value's format and pretty-prints it as lines for display and diffs.
// Kubernetes objects are decoded by the member.

import { hex, toText } from "./bytes.js";

/** Deeper JSON is shown as is, because the indentation would outweigh the content. */
const DEPTH_MAX = 100;
const BYTES_A_LINE = 16;
/** Hex dumps are truncated to this size. */
const BYTES_MAX = 64 * 1024;

/** The value in its detected format. */
export const layout = memoize(detect);
/** The value as plain text. */
const plain = memoize(written);
/** A hex dump with an ASCII column. */
const bytes = memoize(dumped);

/** @param {Bytes} value @param {Display["mode"]} mode */
export function inMode(value, mode) {
	return { Formatted: layout, Text: plain, Hex: bytes }[mode](value);
}

/**
 * Memoizes a formatter, because the page re-renders often.
 * @param {(value: Bytes) => Layout} make
 */
function memoize(make) {
	/** @type {WeakMap<Bytes, Layout>} */
	const known = new WeakMap();
	return (/** @type {Bytes} */ value) => {
		const found = known.get(value) ?? make(value);
		known.set(value, found);
		return found;
	};
}

/** @param {Bytes} value @returns {Layout} */
function detect(value) {
	const text = toText(value);
	// Any other control character means binary data.
	if (text === null || /[^\P{Cc}\n\r\t]/u.test(text)) return bytes(value);
	const inner = json(text);
	if (inner) return { kind: "JSON", lines: inner, isFormatted: true };
	return { kind: isYaml(text) ? "YAML" : "text", lines: split(text), isFormatted: false };
}

/** @param {Bytes} value @returns {Layout} */
function written(value) {
	const text = toText(value);
	return text === null ? bytes(value) : { kind: "text", lines: split(text), isFormatted: false };
}

/** @param {Bytes} value @returns {Layout} */
function dumped(value) {
	const lines = [];
	for (let at = 0; at < Math.min(value.length, BYTES_MAX); at += BYTES_A_LINE) {
		const row = [...value.subarray(at, at + BYTES_A_LINE)];
		const characters = row.map((byte) => (byte > 0x1f && byte < 0x7f ? String.fromCharCode(byte) : "·")).join("");
		const numbers = row
			.map(hex)
			.join(" ")
			.padEnd(3 * BYTES_A_LINE - 1);
		lines.push(`${at.toString(16).padStart(6, "0")}  ${numbers}  ${characters}`);
	}
	if (value.length > BYTES_MAX) lines.push(`... ${value.length - BYTES_MAX} more bytes`);
	return { kind: "binary", lines, isFormatted: false };
}

/** @param {string} text */
export function split(text) {
	return text.replace(/\r?\n$/, "").split(/\r?\n/);
}

/**
 * Pretty-prints JSON token by token. Re-serializing it would round large numbers.
 * @param {string} text @returns {string[] | null}
 */
function json(text) {
	if (!/^\s*[[{]/.test(text)) return null;
	try {
		JSON.parse(text);
	} catch {
		return null;
	}
	/** @type {string[]} */
	const lines = [];
	let line = "";
	let depth = 0;
	const open = () => {
		lines.push(line);
		line = "  ".repeat(depth);
	};
	for (const [token] of text.matchAll(/"[^"\\]*(?:\\.[^"\\]*)*"|[[{]\s*[\]}]|[[\]{},:]|[^\s[\]{},:"]+/g)) {
		if (token === "[" || token === "{") {
			line += token;
			depth += 1;
			if (depth > DEPTH_MAX) return null;
			open();
		} else if (token === "]" || token === "}") {
			depth -= 1;
			open();
			line += token;
		} else if (token === ",") {
			line += token;
			open();
		} else {
			line += token === ":" ? ": " : token.replace(/^([[{])\s+/, "$1");
		}
	}
	return [...lines, line];
}

/** @param {string} text */
function isYaml(text) {
	const lines = text.split("\n").filter((line) => line.trim() && !line.trimStart().startsWith("#"));
	const isPart = (/** @type {string} */ line) => /^\s*(- )?("[^"]*"|[\w./-]+):(\s|$)|^\s*- |^---$/.test(line);
	const isBegin = (/** @type {string} */ line) => /^("[^"]*"|[\w./-]+):(\s|$)|^- |^---$/.test(line);
	return lines.length > 1 && isBegin(lines[0]) && lines.filter(isPart).length > lines.length / 2;
}
