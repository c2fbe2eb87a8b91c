// @ts-check
// Finds out what a value is, and lays it out in lines that people can read and compare.

import { hex, toText } from "./bytes.js";
import { encryption, object } from "./kubernetes.js";

/** Deeper JSON is shown as it is, because its margins would take more than its text. */
const DEPTH_MAX = 100;
const BYTES_A_LINE = 16;
/** More bytes than this aren't shown. */
const BYTES_MAX = 64 * 1024;

/** What the value is for, as far as that can be found out. */
export const layout = kept(recognized);
/** The value as text, whatever it means. */
export const plain = kept(written);
/** Each byte, with the letters that are among them beside it. */
export const bytes = kept(dumped);

/** The page is drawn often, and a value is laid out once. @param {(value: Bytes) => Layout} make */
function kept(make) {
	/** @type {WeakMap<Bytes, Layout>} */
	const known = new WeakMap();
	return (/** @type {Bytes} */ value) => {
		const found = known.get(value) ?? make(value);
		known.set(value, found);
		return found;
	};
}

/** @param {Bytes} value @returns {Layout} */
function recognized(value) {
	const thing = object(value);
	if (thing) {
		const kind = `Kubernetes ${thing.kind}, ${thing.version}`;
		return { kind, lines: thing.lines, isSecret: thing.kind === "Secret", isLaidOut: true };
	}
	const cipher = encryption(value);
	if (cipher) return { ...bytes(value), kind: `encrypted by Kubernetes (${cipher})` };
	const text = toText(value);
	// Other control letters don't stand in texts.
	if (text === null || /[^\P{Cc}\n\r\t]/u.test(text)) return bytes(value);
	const inner = json(text);
	if (inner) return { kind: "JSON", lines: inner, isSecret: isSecret(inner), isLaidOut: true };
	return { kind: isYaml(text) ? "YAML" : "text", lines: split(text), isSecret: false, isLaidOut: false };
}

/** @param {Bytes} value @returns {Layout} */
function written(value) {
	const text = toText(value);
	return text === null ? bytes(value) : { kind: "text", lines: split(text), isSecret: false, isLaidOut: false };
}

/** @param {Bytes} value @returns {Layout} */
function dumped(value) {
	const lines = [];
	for (let at = 0; at < Math.min(value.length, BYTES_MAX); at += BYTES_A_LINE) {
		const row = [...value.subarray(at, at + BYTES_A_LINE)];
		const letters = row.map((byte) => (byte > 0x1f && byte < 0x7f ? String.fromCharCode(byte) : "·")).join("");
		const numbers = row
			.map(hex)
			.join(" ")
			.padEnd(3 * BYTES_A_LINE - 1);
		lines.push(`${at.toString(16).padStart(6, "0")}  ${numbers}  ${letters}`);
	}
	if (value.length > BYTES_MAX) lines.push(`... ${value.length - BYTES_MAX} more bytes`);
	return { kind: "binary", lines, isSecret: false, isLaidOut: false };
}

/** @param {string} text */
function split(text) {
	return text.replace(/\r?\n$/, "").split(/\r?\n/);
}

/**
 * Breaks JSON into lines. It isn't read and written anew, for that would change large numbers.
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

/**
 * Whether it is a secret of Kubernetes, which may be stored as JSON, too.
 * @param {string[]} lines
 */
function isSecret(lines) {
	return lines.some((line) => /^ {2}"kind": "Secret",?$/.test(line));
}

/** @param {string} text */
function isYaml(text) {
	const lines = text.split("\n").filter((line) => line.trim() && !line.trimStart().startsWith("#"));
	const isPart = (/** @type {string} */ line) => /^\s*(- )?("[^"]*"|[\w./-]+):(\s|$)|^\s*- |^---$/.test(line);
	const isBegin = (/** @type {string} */ line) => /^("[^"]*"|[\w./-]+):(\s|$)|^- |^---$/.test(line);
	return lines.length > 1 && isBegin(lines[0]) && lines.filter(isPart).length > lines.length / 2;
}
