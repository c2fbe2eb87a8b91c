// @ts-check
// Decoder for Kubernetes' protobuf storage format: the magic `k8s\0`, then an envelope with the
// type, the raw object and its content encoding. The output resembles `kubectl get -o yaml`, with
// field numbers for unknown fields.

import { escapeBytes, hex, startsWith, toText } from "./bytes.js";
import { fieldsOf } from "./kinds.js";
import { fields } from "./protobuf.js";

/** @typedef {{ version: string, kind: string, lines: string[] }} KubernetesObject */

const MAGIC = Uint8Array.of(0x6b, 0x38, 0x73, 0);
/** The prefix of values encrypted at rest: `k8s:enc:aescbc:v1:NAME:`. */
const ENCRYPTED = /^k8s:enc:([\w-]+):(?:v\d+:)?([^:]{0,100}):/;
const DEPTH_MAX = 40;
const LINES_MAX = 20_000;
/** Binary fields are truncated to this many bytes. */
const BYTES_MAX = 64;

/**
 * Returns null if the value is not a Kubernetes object.
 * @param {Bytes} value @returns {KubernetesObject | null}
 */
export function object(value) {
	const envelope = startsWith(value, MAGIC) ? fields(value.subarray(MAGIC.length)) : null;
	const raw = envelope && part(envelope, 2);
	if (!envelope || !raw || part(envelope, 3)?.length) return null;
	const { version, kind } = typeOf(envelope);
	const type = fieldsOf(kind).size ? kind : "Object";
	const lines = [`apiVersion: ${version}`, `kind: ${kind}`];
	write(lines, fields(raw) ?? [], type, 0);
	if (lines.length > LINES_MAX) lines.splice(LINES_MAX, lines.length, "... truncated, see the hex view");
	return { version, kind, lines };
}

/** Returns an object's kind, given only its first bytes. @param {Bytes} begin */
export function kindOf(begin) {
	// The first field of the envelope is its type.
	if (!startsWith(begin, MAGIC) || begin[4] !== 0x0a) return null;
	const envelope = fields(begin.subarray(MAGIC.length, MAGIC.length + 2 + begin[5]));
	return envelope && typeOf(envelope).kind;
}

/** Returns a value's encryption provider and key name, or null. @param {Bytes} value */
export function encryption(value) {
	const found = ENCRYPTED.exec(escapeBytes(value.subarray(0, 200)));
	return found && `${found[1]}${found[2] && `, key ${found[2]}`}`;
}

/** @param {Field[]} envelope */
function typeOf(envelope) {
	const type = fields(part(envelope, 1) ?? new Uint8Array()) ?? [];
	return { version: escapeBytes(part(type, 1) ?? new Uint8Array()), kind: escapeBytes(part(type, 2) ?? new Uint8Array()) };
}

/** @param {Field[]} message @param {number} number @returns {Bytes | undefined} */
function part(message, number) {
	const value = message.find((field) => field.number === number)?.value;
	return value instanceof Uint8Array ? value : undefined;
}

/**
 * Appends the fields of a message, one per line.
 * @param {string[]} lines @param {Field[]} message @param {string} type @param {number} depth
 */
function write(lines, message, type, depth) {
	const known = fieldsOf(type);
	/** @type {Map<number, Field["value"][]>} */
	const byNumber = new Map();
	for (const { number, value } of message) {
		if (!byNumber.has(number)) byNumber.set(number, []);
		byNumber.get(number)?.push(value);
	}
	for (const [number, values] of byNumber) {
		if (lines.length > LINES_MAX) return;
		const { name, type, isList } = known.get(number) ?? { name: `field ${number}`, type: "", isList: false };
		const label = `${"  ".repeat(depth)}${name}:`;
		if (type === "hidden") lines.push(`${label} (not shown)`);
		else if (type === "{}") pairs(lines, label, values, depth);
		else if (isList || values.length > 1) list(lines, label, values, type, depth);
		else entry(lines, label, values[0], type, depth + 1);
	}
}

/**
 * @param {string[]} lines @param {string} label @param {Field["value"][]} values
 * @param {number} depth
 */
function pairs(lines, label, values, depth) {
	lines.push(label);
	for (const value of values) {
		const pair = (value instanceof Uint8Array && fields(value)) || [];
		const name = escapeBytes(part(pair, 1) ?? new Uint8Array());
		entry(lines, `${"  ".repeat(depth + 1)}${name}:`, part(pair, 2) ?? new Uint8Array(), "{}", depth + 2);
	}
}

/**
 * @param {string[]} lines @param {string} label @param {Field["value"][]} values
 * @param {string} type
 * @param {number} depth
 */
function list(lines, label, values, type, depth) {
	lines.push(label);
	for (const value of values) {
		/** @type {string[]} */
		const inner = [];
		entry(inner, "", value, type, depth + 2);
		// Each item's first line starts with a dash.
		const first = inner.findIndex((line) => line !== "");
		const dash = `${"  ".repeat(depth + 1)}-`;
		const begin = inner[first]?.trimStart() ?? '""';
		lines.push(`${dash} ${begin}`);
		for (const line of inner.slice(first + 1)) lines.push(line);
	}
}

/**
 * Appends a value after its label, or below it if it spans several lines.
 * @param {string[]} lines @param {string} label @param {Field["value"]} value @param {string} type
 * @param {number} depth of nested lines
 */
function entry(lines, label, value, type, depth) {
	const short = typeof value === "bigint" ? numeral(value, type) : special(value, type);
	if (short !== null) {
		if (short) lines.push(label ? `${label} ${short}` : short);
		return;
	}
	const bytes = /** @type {Bytes} */ (value);
	const text = readable(bytes);
	const message = depth < DEPTH_MAX && (fieldsOf(type).size || text === null) ? fields(bytes) : null;
	if (message) {
		lines.push(label);
		write(lines, message, type, depth);
	} else if (text?.trimEnd().includes("\n")) {
		const indent = "  ".repeat(depth);
		lines.push(`${label} |`);
		// Spreading this many lines into one call could overflow the stack.
		for (const line of text.trimEnd().split("\n")) lines.push(indent + seen(line));
	} else {
		const plain = text === null ? dump(bytes) : quoted(text.trimEnd());
		lines.push(label ? `${label} ${plain}` : plain);
	}
}

/** @param {bigint} value @param {string} type */
function numeral(value, type) {
	return type === "bool" ? String(value !== 0n) : String(BigInt.asIntN(64, value));
}

/**
 * Formats well-known types. Returns an empty string for an empty field.
 * @param {Bytes} bytes @param {string} type
 */
function special(bytes, type) {
	// Kubernetes encodes most strings even if they are empty.
	if (!bytes.length) return type === "{}" ? '""' : "";
	const inner = type === "Time" || type === "IntOrString" ? fields(bytes) : null;
	if (type === "Time" && inner) {
		const seconds = inner.find(({ number }) => number === 1)?.value;
		const date = new Date(typeof seconds === "bigint" ? Number(BigInt.asIntN(64, seconds)) * 1000 : 0);
		return Number.isNaN(date.getTime()) ? "(invalid time)" : date.toISOString().replace(".000Z", "Z");
	}
	if (type === "IntOrString" && inner) {
		const text = part(inner, 3);
		return text?.length ? escapeBytes(text) : String(inner.find(({ number }) => number === 2)?.value ?? 0);
	}
	return null;
}

/** Returns null if the bytes look like a nested message. @param {Bytes} bytes */
function readable(bytes) {
	const text = toText(bytes);
	// A message starts with a field tag, which reads as a control character.
	return text === null || /^[\n\t]|[^\P{Cc}\n\t\r]/u.test(text) ? null : text;
}

/** @param {string} line */
function seen(line) {
	return line.replace(/\p{Cf}|\r/gu, (character) => `\\u{${character.codePointAt(0)?.toString(16)}}`);
}

/** Quotes strings that YAML would parse as something else. @param {string} text */
function quoted(text) {
	const isOther = /^$|^\s|^[-+]?[\d.]+$|^(true|false|null|yes|no)$|^[[{"'&*|>!%@`#]|: |\s#/.test(text);
	return isOther ? JSON.stringify(text) : seen(text);
}

/** @param {Bytes} bytes */
function dump(bytes) {
	const begin = [...bytes.subarray(0, BYTES_MAX)].map(hex).join(" ");
	return bytes.length > BYTES_MAX ? `${begin} ... (${bytes.length} bytes)` : begin;
}
