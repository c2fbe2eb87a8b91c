// @ts-check
// Prefix tree. The member returns a flat list of up to 1,000 prefixes, some of them deep
// (`/registry/pods/shop/`). This groups them by the next path segment (`pods/`) for drill-down.

import { escapeBytes, same, startsWith } from "./bytes.js";
import { number } from "./format.js";

const SLASH = 0x2f;
/** Below this share of the total, a treemap tile is no larger than its label. */
const HEAVY_SHARE = 0.03;
/** Each expanded prefix costs one request. */
const HEAVY_MAX = 8;

/**
 * @param {any} prefix a Prefix message @param {number} seconds the window of its change count
 * @returns {Part}
 */
export function part(prefix, seconds, name = prefix.name) {
	return {
		name,
		isKey: Boolean(prefix.is_key),
		parts: [],
		keys: number(prefix.keys),
		bytes: number(prefix.bytes),
		history: number(prefix.history_bytes),
		changes: seconds ? number(prefix.changes) / seconds : 0,
		watchers: number(prefix.watchers),
	};
}

/**
 * Groups prefixes by their next path segment.
 * @param {Bytes} prefix common to all parts @param {Part[]} parts sorted by name
 * @returns {Part[]}
 */
export function grouped(prefix, parts) {
	const begin = common(prefix, parts);
	/** @type {Part[]} */
	const groups = [];
	for (const part of parts) {
		const slash = part.name.indexOf(SLASH, Math.max(begin, 1));
		const name = slash < 0 ? part.name : part.name.subarray(0, slash + 1);
		const last = groups.at(-1);
		if (last && slash >= 0 && !last.isKey && same(last.name, name)) {
			add(last, part);
		} else {
			const isWhole = name.length === part.name.length;
			groups.push({ ...part, name, isKey: part.isKey && isWhole, parts: isWhole ? [] : [part] });
		}
	}
	// Collapse single-child groups.
	return groups.map((group) => (group.parts.length === 1 ? group.parts[0] : group));
}

/**
 * Replaces a group with its children while it holds most of the total: a lone `/registry/` row is
 * not informative.
 * @param {Part[]} groups @returns {Part[]}
 */
export function spread(groups) {
	const all = groups.reduce((sum, { history }) => sum + history, 0);
	const large = groups.find(({ parts, history }) => parts.length && history > all / 2);
	if (!large) return groups;
	return spread(groups.flatMap((group) => (group === large ? grouped(group.name, group.parts) : [group])));
}

/** @param {Part} group @param {Part} part */
function add(group, part) {
	// The group began as a single prefix, which becomes its first child.
	if (!group.parts.length) group.parts.push({ ...group, parts: [] });
	group.parts.push(part);
	group.keys += part.keys;
	group.bytes += part.bytes;
	group.history += part.history;
	group.changes += part.changes;
	// A watcher of the whole group is counted in each child.
	group.watchers = Math.max(group.watchers, part.watchers);
}

/**
 * Attaches separately fetched children to the leaves.
 * @param {Part[]} parts @param {Map<string, Part[]>} inside by their names @returns {Part[]}
 */
export function filled(parts, inside) {
	return parts.map((part) => ({
		...part,
		parts: part.parts.length ? filled(part.parts, inside) : (inside.get(escapeBytes(part.name)) ?? []),
	}));
}

/** Returns the leaves that hold a large share of the total. @param {Part[]} parts */
export function heavy(parts) {
	const all = parts.reduce((sum, { history }) => sum + history, 0);
	return leaves(parts)
		.filter(({ isKey, keys, history }) => !isKey && keys > 1 && history > all * HEAVY_SHARE)
		.sort((one, other) => other.history - one.history)
		.slice(0, HEAVY_MAX);
}

/** @param {Part[]} parts @returns {Part[]} */
function leaves(parts) {
	return parts.flatMap((part) => (part.parts.length ? leaves(part.parts) : [part]));
}

/**
 * Returns the length of the names' common prefix, up to a slash.
 * @param {Bytes} prefix @param {Part[]} parts
 */
export function common(prefix, parts) {
	const first = parts[0]?.name ?? prefix;
	const last = parts.at(-1)?.name ?? prefix;
	// The names are sorted, so comparing the first and the last is enough.
	for (let at = first.lastIndexOf(SLASH); at >= prefix.length; at = first.lastIndexOf(SLASH, at - 1)) {
		if (parts.length > 1 && startsWith(last, first.subarray(0, at + 1))) return at + 1;
		if (at === 0) break;
	}
	return prefix.length;
}
