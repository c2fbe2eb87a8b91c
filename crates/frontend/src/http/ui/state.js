// @ts-check
// Reads a key and its metadata at one revision.

import { rpc } from "./api.js";
import { fromBase64, toBase64 } from "./bytes.js";

/**
 * Serializable read, which needs no leader. Returns null if the key does not exist.
 * @param {Bytes} name @param {string} revision empty for the newest
 * @param {boolean} [isBrief] without the value
 * @returns {Promise<State | null>}
 */
export async function readKey(name, revision, isBrief) {
	// The empty key never exists, and the gateway treats it specially.
	if (!name.length) return null;
	const which = { ...(revision && { revision }), ...(isBrief && { keys_only: true }) };
	const response = await rpc("kv/range", { key: toBase64(name), serializable: true, ...which });
	const found = response.kvs?.[0];
	if (!found) return null;
	const { create_revision: create = "0", mod_revision: mod = "0", version = "0", lease = "0" } = found;
	return { value: fromBase64(found.value), create, mod, version, lease };
}
