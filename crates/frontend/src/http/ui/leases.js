// @ts-check
// Leases view: leases with their keys, and the locks and elections that those keys form.

import { rpc } from "./api.js";
import { escapeBytes, fromBase64, fromText, same, toBase64 } from "./bytes.js";
import { heading, pager, quiet, section, table } from "./components.js";
import { h } from "./dom.js";
import { count, duration, number } from "./format.js";
import { addPreviews, summary } from "./preview.js";
import { link } from "./route.js";

/** Leases per page. Each costs a request per poll. */
const PAGE_SIZE = 25;
/** Keys shown per lease, and contenders per lock. */
const SHOWN = 10;

/** @typedef {{ id: string, ttl: number, granted: number, keys: Bytes[] }} Lease */
/** @typedef {{ name: Bytes, contenders: Bytes[], total: number, leader: string }} Lock */

/** @param {Page} _page @param {Params} params @returns {View} */
export function leases(_page, params) {
	const paging = pager("leases", params, PAGE_SIZE);
	/** @type {{ total: number, leases: Lease[], locks: Lock[] } | null} */
	let data = null;

	return {
		title: "Leases",
		async load() {
			const response = await rpc("lease/leases");
			/** @type {string[]} */
			const ids = (response.leases ?? []).map((/** @type {any} */ lease) => lease.ID);
			ids.sort((one, other) => (BigInt(one) < BigInt(other) ? -1 : 1));
			const leases = (await Promise.all(paging.slice(ids).map(readLease))).filter((lease) => lease.granted > 0);
			const names = new Map(leases.flatMap(lockNames).map((name) => [toBase64(name), name]));
			const locks = await Promise.all([...names.values()].slice(0, PAGE_SIZE).map(readLock));
			data = { total: ids.length, leases, locks: locks.filter((lock) => lock.total > 0) };
		},
		draw: () => [
			heading("Leases and locks"),
			data &&
				section(
					"Leases",
					data.leases.length ? table("Leases", LEASES, data.leases, { id: (lease) => lease.id }) : quiet("No leases."),
					paging.draw(data.total),
				),
			data &&
				section(
					"Locks and elections",
					quiet(
						`Up to ${PAGE_SIZE} in which the leases above take part. The oldest key holds the lock, or is the leader, and the others wait in order.`,
					),
					data.locks.length ? table("Locks", LOCKS, data.locks, { id: (lock) => toBase64(lock.name) }) : quiet("No locks."),
				),
		],
	};
}

/** @param {string} id @returns {Promise<Lease>} */
async function readLease(id) {
	const { TTL, grantedTTL, keys = [] } = await rpc("lease/timetolive", { ID: id, keys: true });
	return { id, ttl: number(TTL), granted: number(grantedTTL), keys: keys.map(fromBase64) };
}

/** A contender's key is `NAME/LEASE`, with the lease in hex. @param {Lease} lease @returns {Bytes[]} */
function lockNames({ id, keys }) {
	const suffix = fromText(`/${BigInt(id).toString(16)}`);
	return keys.filter((key) => same(key.subarray(-suffix.length), suffix)).map((key) => key.subarray(0, -suffix.length));
}

/** @param {Bytes} name @returns {Promise<Lock>} */
async function readLock(name) {
	const [key, range_end] = ["/", "0"].map((last) => btoa(atob(toBase64(name)) + last));
	const order = { sort_target: "CREATE", sort_order: "ASCEND" };
	const response = await rpc("kv/range", { key, range_end, limit: SHOWN, keys_only: true, serializable: true, ...order });
	/** @type {Bytes[]} */
	const contenders = (response.kvs ?? []).map((/** @type {any} */ kv) => fromBase64(kv.key));
	// A candidate's value is the name under which it campaigns. A lock has none.
	const holder = contenders.slice(0, 1).map((key) => ({ key, bytes: 0 }));
	await addPreviews(holder);
	return { name, total: number(response.count), contenders, leader: holder.map(summary).join("") };
}

/** @param {Bytes[]} keys @param {number} total @returns {Child[]} */
function keyLinks(keys, total) {
	const links = keys
		.slice(0, SHOWN)
		.map((name) => h("div", { class: "name" }, h("a", { href: link("key", { name }) }, escapeBytes(name))));
	return [...links, total > links.length && `and ${count(total - links.length)} more`];
}

/** @type {Column<Lease>[]} */
const LEASES = [
	{ name: "Lease", cell: (lease) => h("span", { class: "name" }, BigInt(lease.id).toString(16)) },
	{ name: "Expires in", isShort: true, cell: (lease) => duration(Math.max(0, lease.ttl) * 1000) },
	{ name: "TTL", isShort: true, isWide: true, cell: (lease) => duration(lease.granted * 1000) },
	{ name: "Keys", cell: (lease) => keyLinks(lease.keys, lease.keys.length) },
];

/** @type {Column<Lock>[]} */
const LOCKS = [
	{ name: "Name", cell: (lock) => h("span", { class: "name" }, escapeBytes(lock.name)) },
	{
		name: "Leader or holder",
		cell: (lock) => [lock.leader && h("strong", {}, lock.leader), ...keyLinks(lock.contenders.slice(0, 1), 1)],
	},
	{ name: "Waiters", cell: (lock) => keyLinks(lock.contenders.slice(1), lock.total - 1) },
];
