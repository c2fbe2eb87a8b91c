// Builds values in Kubernetes' storage format: protobuf in an envelope. The field numbers are those
// of its public schemas.

/** @typedef {string | number | bigint | Buffer | Field[]} Value a list is a message */
/** @typedef {[number, Value]} Field */

const VARINT = 0;
const BYTES = 2;
/** A fixed base time, so that every run generates the same data. */
const BEGIN = 1_790_000_000;

/** @param {number | bigint} value */
function varint(value) {
	const bytes = [];
	let rest = BigInt.asUintN(64, BigInt(value));
	while (rest > 0x7fn) {
		bytes.push(Number(rest & 0x7fn) | 0x80);
		rest >>= 7n;
	}
	return Buffer.from([...bytes, Number(rest)]);
}

/** @param {Field[]} fields @returns {Buffer} */
function message(fields) {
	const parts = fields.flatMap(([number, value]) => {
		if (typeof value === "number" || typeof value === "bigint") {
			return [varint((number << 3) | VARINT), varint(value)];
		}
		const bytes = Array.isArray(value) ? message(value) : Buffer.from(value);
		return [varint((number << 3) | BYTES), varint(bytes.length), bytes];
	});
	return Buffer.concat(parts);
}

/** @param {string} version @param {string} kind @param {Field[]} fields */
export function object(version, kind, fields) {
	/** @type {Field[]} */
	const type = [
		[1, version],
		[2, kind],
	];
	const envelope = message([
		[1, type],
		[2, message(fields)],
		[3, ""],
		[4, ""],
	]);
	return Buffer.concat([Buffer.from("k8s\0"), envelope]);
}

/** @param {number} field @param {Record<string, string>} pairs @returns {Field[]} */
function map(field, pairs) {
	return Object.entries(pairs).map(([key, value]) => [
		field,
		[
			[1, key],
			[2, value],
		],
	]);
}

/**
 * @param {string} namespace @param {string} name @param {Record<string, string>} [labels]
 * @returns {Field}
 */
export function metadata(namespace, name, labels = {}) {
	const age = [...name].reduce((sum, character) => (sum * 31 + character.charCodeAt(0)) % 8_000_000, 7);
	return [
		1,
		[
			[1, name],
			[2, ""],
			[3, namespace],
			[5, `0b1f6c3e-${String(age).padStart(8, "0").slice(0, 4)}-4d2a-9a57-${String(age).padStart(12, "4")}`],
			[7, 1],
			[8, [[1, BEGIN + age]]],
			...map(11, labels),
		],
	];
}

/**
 * @param {string} namespace @param {string} name @param {string} app @param {string} image
 * @param {string} node
 */
export function pod(namespace, name, app, image, node) {
	const ready = ["PodScheduled", "Initialized", "ContainersReady", "Ready"];
	/** @type {Field[]} */
	const port = [
		[1, "http"],
		[3, 8080],
		[4, "TCP"],
	];
	/** @type {Field[]} */
	const variable = [
		[1, "LOG_LEVEL"],
		[2, "info"],
	];
	/** @type {Field[]} */
	const container = [
		[1, app],
		[2, image],
		[6, port],
		[7, variable],
		[14, "IfNotPresent"],
	];
	/** @type {Field[]} */
	const status = [
		[1, "Running"],
		...ready.map(
			(type) =>
				/** @type {Field} */ ([
					2,
					/** @type {Field[]} */ ([
						[1, type],
						[2, "True"],
					]),
				]),
		),
		[5, "10.0.3.17"],
		[6, "10.42.7.81"],
	];
	return object("v1", "Pod", [
		metadata(namespace, name, { app, "pod-template-hash": name.split("-").at(-2) ?? "" }),
		[
			2,
			/** @type {Field[]} */ ([
				[2, container],
				[3, "Always"],
				[8, app],
				[10, node],
				[11, 0],
			]),
		],
		[3, status],
	]);
}

/** @param {string} namespace @param {string} name @param {Record<string, string>} data */
export function configMap(namespace, name, data) {
	return object("v1", "ConfigMap", [metadata(namespace, name), ...map(2, data)]);
}

/** @param {string} namespace @param {string} name @param {Record<string, string>} data */
export function secret(namespace, name, data) {
	return object("v1", "Secret", [metadata(namespace, name), ...map(2, data), [3, "Opaque"]]);
}

/** @param {string} namespace @param {string} name @param {string} holder @param {number} seconds */
export function lease(namespace, name, holder, seconds) {
	return object("coordination.k8s.io/v1", "Lease", [
		metadata(namespace, name),
		[
			2,
			/** @type {Field[]} */ ([
				[1, holder],
				[2, 40],
				[
					4,
					[
						[1, BEGIN + seconds],
						[2, 0],
					],
				],
			]),
		],
	]);
}
