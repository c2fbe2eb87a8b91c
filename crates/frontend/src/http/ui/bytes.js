// @ts-check
// Lossless encodings of keys and values, which are arbitrary bytes: base64 for the gateway, escaped
// strings for display, and percent-encoding for URLs.

const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const encoder = new TextEncoder();

/** Characters to escape: invisible ones, bidirectional controls, and the backslash. */
const HIDDEN = /[\\\p{Cc}\p{Cf}\p{Zl}\p{Zp}\p{Co}\p{Cn}]/gu;
/** @type {Record<string, string>} */
const SHORT = { "\\": "\\\\", "\n": "\\n", "\r": "\\r", "\t": "\\t" };
const ESCAPES = /\\(?:x([0-9a-fA-F]{2})|u\{([0-9a-fA-F]{1,6})\}|([\\nrt]))/g;

/** @param {string | undefined} text @returns {Bytes} */
export function fromBase64(text) {
	return Uint8Array.from(atob(text ?? ""), (character) => character.charCodeAt(0));
}

/** @param {Bytes} bytes */
export function toBase64(bytes) {
	let text = "";
	for (let at = 0; at < bytes.length; at += 8192) {
		text += String.fromCharCode(...bytes.subarray(at, at + 8192));
	}
	return btoa(text);
}

/** @param {string} text @returns {Bytes} */
export function fromText(text) {
	return encoder.encode(text);
}

/** Returns null if the bytes are not valid UTF-8. @param {Bytes} bytes */
export function toText(bytes) {
	try {
		return decoder.decode(bytes);
	} catch {
		return null;
	}
}

/** Escapes bytes for display. `unescapeBytes` is the inverse. @param {Bytes} bytes */
export function escapeBytes(bytes) {
	let text = "";
	for (const part of parts(bytes)) {
		text += typeof part === "number" ? `\\x${hex(part)}` : part.replace(HIDDEN, escaped);
	}
	return text;
}

/** Escapes what is invisible or reorders text, but keeps lines and backslashes. @param {string} text */
export function visible(text) {
	return text.replace(HIDDEN, (character) => ("\\\n\t".includes(character) ? character : escaped(character)));
}

/** @param {string} character */
function escaped(character) {
	return SHORT[character] ?? `\\u{${character.codePointAt(0)?.toString(16)}}`;
}

/**
 * Yields the valid UTF-8 as strings, and each invalid byte as a number.
 * @param {Bytes} bytes @returns {Generator<string | number>}
 */
function* parts(bytes) {
	const whole = toText(bytes);
	if (whole !== null) {
		yield whole;
		return;
	}
	for (let at = 0; at < bytes.length;) {
		const first = bytes[at];
		const length = first < 0x80 ? 1 : first < 0xe0 ? 2 : first < 0xf0 ? 3 : 4;
		const character = toText(bytes.subarray(at, at + length));
		yield character ?? first;
		at += character === null ? 1 : length;
	}
}

/** Parses the escapes that `escapeBytes` writes. @param {string} text @returns {Bytes} */
export function unescapeBytes(text) {
	const parts = [];
	let end = 0;
	for (const found of text.matchAll(ESCAPES)) {
		parts.push(fromText(text.slice(end, found.index)));
		parts.push(decodeEscape(found));
		end = found.index + found[0].length;
	}
	return joined([...parts, fromText(text.slice(end))]);
}

/** @param {RegExpMatchArray} found @returns {Bytes} */
function decodeEscape([whole, byte, character]) {
	if (byte) return Uint8Array.of(Number.parseInt(byte, 16));
	if (character) {
		const point = Number.parseInt(character, 16);
		return fromText(point <= 0x10ffff ? String.fromCodePoint(point) : whole);
	}
	const known = Object.entries(SHORT).find(([, short]) => short === whole);
	return fromText(known?.[0] ?? whole);
}

/** @param {Bytes[]} parts @returns {Bytes} */
export function joined(parts) {
	const whole = new Uint8Array(parts.reduce((sum, part) => sum + part.length, 0));
	let at = 0;
	for (const part of parts) {
		whole.set(part, at);
		at += part.length;
	}
	return whole;
}

/** @param {Bytes} bytes */
export function percentEncode(bytes) {
	let text = "";
	for (const byte of bytes) {
		const character = String.fromCharCode(byte);
		text += /[\w/.:@~,-]/.test(character) ? character : `%${hex(byte)}`;
	}
	return text;
}

/** @param {string} text @returns {Bytes} */
export function percentDecode(text) {
	return unescapeBytes(text.replaceAll("\\", "\\\\").replace(/%([0-9a-fA-F]{2})/g, "\\x$1"));
}

/** @param {number} byte */
export function hex(byte) {
	return byte.toString(16).padStart(2, "0");
}

/** @param {Bytes} one @param {Bytes} other */
export function same(one, other) {
	return one.length === other.length && startsWith(one, other);
}

/** @param {Bytes} bytes @param {Bytes} begin */
export function startsWith(bytes, begin) {
	return bytes.length >= begin.length && begin.every((byte, at) => bytes[at] === byte);
}

/** The length of a key up to and including its last slash. @param {Bytes} key */
export function parentLength(key) {
	return key.lastIndexOf(0x2f) + 1;
}

/**
 * Quotes one word for a shell. Returns null for a NUL byte, which no argument can hold.
 * @param {Bytes | string} word
 */
export function shellWord(word) {
	const bytes = typeof word === "string" ? fromText(word) : word;
	if (bytes.includes(0)) return null;
	const plain = /^[\w./:,@%+-]+$/;
	const text = toText(bytes);
	if (text !== null && plain.test(text)) return text;
	if (text === escapeBytes(bytes)) return `'${text.replaceAll("'", "'\\''")}'`;
	// Without quotes inside, this is still one harmless word in a shell that lacks the form.
	const escapes = [...bytes].map((byte) => {
		const character = String.fromCharCode(byte);
		return plain.test(character) ? character : `\\${byte.toString(8).padStart(3, "0")}`;
	});
	return `$'${escapes.join("")}'`;
}
