// @ts-check
// Deletions view: Kubernetes' accidents, and then all that is deleted and still in the history, by
// namespace or else by folder. Each comes with the command that brings it back.

import { query, RpcError } from "./api.js";
import { escapeBytes, fromBase64, parentLength, shellWord, toBase64, unescapeBytes, visible } from "./bytes.js";
import { button, command, field, heading, note, quiet, submitted } from "./components.js";
import { h } from "./dom.js";
import { count, plural } from "./format.js";
import { link } from "./route.js";
import { revisionTimes, when } from "./times.js";

/** Groups shown at a time. */
const STEP = 20;
/** Keys listed when the user opens one folder. */
const MAX_LISTED = 500;
/** Finding accidents reads the whole history, so it is not repeated at each poll. */
const ACCIDENTS_MILLIS = 15_000;
const MAX_ETCD_PREFIXES = 5;

/**
 * @typedef {{ etcd_prefix: string, group: string, resource: string, namespace: string | null, is_namespace: boolean }} Resource
 * @typedef {{ title: string, details: string[], terminating: number, command: string }} Accident
 * @typedef {{ key: string, revision: number }} DeletedKey
 * @typedef {{ name: string, kubernetes: Resource | null, count: number, first_revision: number, last_revision: number, keys: DeletedKey[] }} Folder
 */

/** @param {Page} page @param {Params} params @returns {View} */
export function deletions(page, params) {
	const prefix = params.prefix ?? new Uint8Array();
	const isDetailed = "all" in params;
	/** @type {{ folders: Folder[], is_partial: boolean, compacted: number } | null} */
	let data = null;
	/** @type {RevisionTime[]} */
	let times = [];
	let shown = STEP;
	/** @type {{ accidents: Accident[], is_partial: boolean }[]} */
	let lists = [];
	let listedAt = 0;

	return {
		title: "Deletions",
		async load() {
			const request = { prefix: toBase64(prefix), keys_per_folder: isDetailed ? MAX_LISTED : 0 };
			const response = await query("deletions", request);
			times = await revisionTimes();
			if (Date.now() - listedAt > ACCIDENTS_MILLIS) {
				lists = await readAccidents(response.folders, times);
				listedAt = Date.now();
			}
			data = response;
		},
		draw() {
			const groups = [...grouped(data?.folders ?? [])];
			return [
				heading("Recent deletions"),
				lists.some((list) => list.is_partial) && note("warn", "The history is too long to list all accidents here. Run rusd undo."),
				...lists.flatMap((list) => list.accidents).map(accident),
				groups.some(([, [folder]]) => folder.kubernetes) && quiet("All deletions follow, also the routine ones of controllers."),
				h(
					"form",
					{
						class: "search filter",
						onsubmit: submitted((field) => page.go(link("deletions", { prefix: unescapeBytes(field("prefix")) }))),
					},
					field("Prefix", "prefix", { value: escapeBytes(prefix), placeholder: "all keys" }),
					h("button", { type: "submit" }, "Filter"),
				),
				data?.is_partial && note("warn", "Not all deletions are listed, and counts may be too low. Choose a longer prefix."),
				data && !groups.length && h("div", { class: "panel" }, "No deleted keys in the history."),
				...groups.slice(0, shown).map(group),
				groups.length > shown && button(`Show more (${count(groups.length - shown)} left)`, showMore),
				data && footer(data.compacted),
			];
		},
	};

	function showMore() {
		shown += STEP;
		page.redraw();
	}

	/** @param {[string, Folder[]]} group */
	function group([id, folders]) {
		const { kubernetes, name } = folders[0];
		const total = folders.reduce((sum, folder) => sum + folder.count, 0);
		const last = Math.max(...folders.map((folder) => folder.last_revision));
		const title = kubernetes
			? kubernetes.namespace
				? `Namespace ${visible(kubernetes.namespace)}`
				: "Cluster-scoped objects"
			: escapeBytes(fromBase64(name)) || "Keys without a folder";
		const undo = !kubernetes && undoFolder(folders[0]);
		const kinds = folders.map((folder) => folder.kubernetes && `${visible(resourceName(folder.kubernetes))} ${count(folder.count)}`);
		return h(
			"section",
			{ key: id, class: "panel deleted", "aria-label": title },
			h(
				"div",
				{ class: "title" },
				h("h2", {}, title),
				h(
					"span",
					{ class: "quiet" },
					`${plural(total, kubernetes ? "object" : "key")}${total > 1 ? ", the last" : ""} deleted `,
					when(times, last),
				),
			),
			kubernetes && quiet(kinds.sort().join(" · ")),
			undo && [command(undo.text), quiet(undo.effect)],
			h(
				"details",
				{ open: isDetailed || !(undo || kubernetes) },
				h("summary", {}, kubernetes ? "Objects" : "Keys"),
				h(
					"ul",
					{},
					folders.flatMap((folder) => rows(folder, !kubernetes?.is_namespace)),
				),
			),
		);
	}

	/** @param {Folder} folder @param {boolean} hasCommands an object cannot return without its namespace */
	function rows({ name, kubernetes, keys, count: total }, hasCommands) {
		const listed = keys.map((deleted) => {
			const key = fromBase64(deleted.key);
			const href = link("key", { name: key, revision: String(deleted.revision - 1) });
			const text = kubernetes ? visible(objectName(kubernetes, key)) : escapeBytes(key);
			const undo = hasCommands && undoKey(kubernetes, deleted);
			return h(
				"li",
				{ key: deleted.key },
				h("div", {}, h("a", { class: "name", href }, text), " ", when(times, deleted.revision)),
				undo && command(undo),
			);
		});
		const more = `${count(total - keys.length)} more ${kubernetes ? resourceName(kubernetes) : "keys"}`;
		const href = link("deletions", { prefix: fromBase64(name), all: "1" });
		return [...listed, total > keys.length && h("li", {}, isDetailed ? `${more}: choose a longer prefix.` : h("a", { href }, more))];
	}
}

/** Groups folders in their order, in which a deleted namespace comes first. @param {Folder[]} folders */
function grouped(folders) {
	/** @type {Map<string, Folder[]>} */
	const groups = new Map();
	for (const folder of folders) {
		const id = folder.kubernetes ? JSON.stringify([folder.kubernetes.etcd_prefix, folder.kubernetes.namespace]) : folder.name;
		groups.set(id, [...(groups.get(id) ?? []), folder]);
	}
	return groups;
}

/** Lists the accidents under each API server's prefix that the user may read. @param {Folder[]} folders @param {RevisionTime[]} times */
function readAccidents(folders, times) {
	const prefixes = new Set(["/registry/", ...folders.flatMap(({ kubernetes }) => kubernetes?.etcd_prefix ?? [])]);
	const ages = times.map(({ revision, time }) => [revision, Math.max(0, Math.round(Date.now() - time))]);
	const read = (/** @type {string} */ etcd_prefix) =>
		query("accidents", { etcd_prefix, ages }).catch((error) => {
			if (!(error instanceof RpcError && error.isDenied)) throw error;
			return { accidents: [], is_partial: false };
		});
	return Promise.all([...prefixes].slice(0, MAX_ETCD_PREFIXES).map(read));
}

/** @param {Accident} found */
function accident(found) {
	const title = `Accident: ${visible(found.title)}`;
	return h(
		"section",
		{ key: found.command, class: "panel deleted", "aria-label": title },
		h("div", { class: "title" }, h("h2", {}, title, found.terminating > 0 && h("span", { class: "badge gone" }, "terminating"))),
		found.details.map((line) => quiet(visible(line))),
		command(found.command),
	);
}

/** The command for a whole folder of plain keys, if there is one. @param {Folder} folder */
function undoFolder({ name, keys, count: total, first_revision }) {
	const single = total === 1 && undoKey(null, keys[0]);
	if (single) return { text: single, effect: "Restores the key." };
	const revision = first_revision - 1;
	const prefix = name && shellWord(fromBase64(name));
	if (!prefix) return null;
	return {
		text: `rusd undo --prefix=${prefix} --to-revision=${revision}`,
		effect: "Also reverts later changes of other keys with this prefix.",
	};
}

/** @param {Resource | null} resource @param {DeletedKey} deleted */
function undoKey(resource, deleted) {
	const key = fromBase64(deleted.key);
	const word = shellWord(resource ? unescapeBytes(objectName(resource, key)) : key);
	if (!word) return null;
	return resource
		? `${undoIn(resource)} --object=${word}`
		: `rusd undo --to-revision=${deleted.revision - 1} ${key[0] === 0x2d ? "-- " : ""}${word}`;
}

/** @param {Resource} resource */
function undoIn({ etcd_prefix, namespace }) {
	const prefix = etcd_prefix !== "/registry/" && `--etcd-prefix=${shellWord(etcd_prefix) ?? ""}`;
	return ["rusd undo", prefix, namespace && `--namespace=${shellWord(namespace) ?? ""}`].filter(Boolean).join(" ");
}

/** @param {Resource} resource */
function resourceName({ resource, group }) {
	return group ? `${resource}.${group}` : resource;
}

/** @param {Resource} resource @param {Bytes} key */
function objectName(resource, key) {
	return `${resourceName(resource)}/${escapeBytes(key.subarray(parentLength(key)))}`;
}

/** @param {number} compacted */
function footer(compacted) {
	return quiet(
		"Each command shows its plan and asks before it writes. Point it at a voting member with etcdctl's endpoint and TLS flags. ",
		"Keys that exist again are left out, and so are Kubernetes' events, leases and allocators. ",
		compacted > 0 && [
			`Deletions up to revision ${count(compacted)} are compacted: rusd undo lists and restores them from a local backup, or with `,
			h("code", {}, "--backup"),
			" or ",
			h("code", {}, "--snapshot"),
			".",
		],
	);
}
