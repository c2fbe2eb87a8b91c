// @ts-check
// Schemaless parser for the protobuf wire format. It yields field numbers and raw values, whose
// types the caller must guess or know (`kubernetes.js`).

const VARINT = 0;
const FIXED64 = 1;
const BYTES = 2;
const FIXED32 = 5;
const VARINT_BYTES_MAX = 10;

/**
 * Returns null if the bytes are not a valid message.
 * @param {Bytes} bytes @returns {Field[] | null}
 */
export function fields(bytes) {
	/** @type {Field[]} */
	const found = [];
	const reader = { bytes, at: 0 };
	while (reader.at < bytes.length) {
		const tag = varint(reader);
		if (tag === null || tag >> 3n === 0n || tag >> 3n > 0x1fffffffn) return null;
		const value = content(reader, Number(tag & 7n));
		if (value === null) return null;
		found.push({ number: Number(tag >> 3n), value });
	}
	return found;
}

/** @typedef {{ bytes: Uint8Array, at: number }} Reader */

/** @param {Reader} reader @param {number} kind */
function content(reader, kind) {
	if (kind === VARINT) return varint(reader);
	if (kind === FIXED64) return fixed(take(reader, 8));
	if (kind === FIXED32) return fixed(take(reader, 4));
	const length = kind === BYTES ? varint(reader) : null;
	return length === null ? null : take(reader, Number(length));
}

/** @param {Reader} reader */
function varint(reader) {
	let value = 0n;
	for (let place = 0; place < VARINT_BYTES_MAX && reader.at < reader.bytes.length; place += 1) {
		const byte = reader.bytes[reader.at];
		reader.at += 1;
		value |= BigInt(byte & 0x7f) << BigInt(7 * place);
		if (byte < 0x80) return BigInt.asUintN(64, value);
	}
	return null;
}

/** @param {Reader} reader @param {number} length */
function take(reader, length) {
	const end = reader.at + length;
	if (end > reader.bytes.length) return null;
	const taken = reader.bytes.subarray(reader.at, end);
	reader.at = end;
	return taken;
}

/** @param {Bytes | null} bytes */
function fixed(bytes) {
	return bytes?.reduceRight((value, byte) => (value << 8n) | BigInt(byte), 0n) ?? null;
}
