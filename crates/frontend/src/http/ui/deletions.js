// @ts-check
// Deletions view: what is deleted and still in the history, grouped by Kubernetes namespace or else
// by folder, with the commands that bring it back.

import { query, RpcError } from "./api.js";
import { escapeBytes, fromBase64, fromText, parentLength, shellWord, toBase64, unescapeBytes, visible } from "./bytes.js";
import { button, command, field, heading, note, quiet, submitted } from "./components.js";
import { h } from "./dom.js";
import { count, plural } from "./format.js";
import { addPreviews } from "./preview.js";
import { link } from "./route.js";
import { revisionTimes, when } from "./times.js";

/** Groups shown at a time. */
const STEP = 20;
/** Keys listed when the user opens one folder. */
const MAX_LISTED = 500;

/**
 * @typedef {{ etcd_prefix: string, group: string, resource: string, namespace: string | null, is_namespace: boolean }} Resource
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
	/** @type {Map<string, KeyRow>} */
	let namespaces = new Map();

	return {
		title: "Deletions",
		async load() {
			const request = { prefix: toBase64(prefix), keys_per_folder: isDetailed ? MAX_LISTED : 0 };
			const response = await query("deletions", request);
			[namespaces, times] = await Promise.all([readNamespaces(response.folders), revisionTimes()]);
			data = response;
		},
		draw() {
			const groups = [...grouped(data?.folders ?? [])];
			return [
				heading("Recent deletions"),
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
		const state = kubernetes?.is_namespace ? "deleted" : namespaceState(namespaces.get(id), last);
		const undo = undoGroup(folders, state);
		const kinds = folders.map((folder) => folder.kubernetes && `${visible(resourceName(folder.kubernetes))} ${count(folder.count)}`);
		return h(
			"section",
			{ key: id, class: "panel deleted", "aria-label": title },
			h(
				"div",
				{ class: "title" },
				h("h2", {}, title, state && h("span", { class: "badge gone" }, state)),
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
				{ open: isDetailed || !undo },
				h("summary", {}, kubernetes ? "Objects" : "Keys"),
				h(
					"ul",
					{},
					folders.flatMap((folder) => rows(folder, !state || state === "recreated")),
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

/** Reads each group's Namespace as it is now, if the user may. @param {Folder[]} folders */
async function readNamespaces(folders) {
	/** @type {Map<string, KeyRow>} */
	const rows = new Map();
	for (const [id, [{ kubernetes }]] of grouped(folders)) {
		if (kubernetes?.namespace) rows.set(id, { key: fromText(`${kubernetes.etcd_prefix}namespaces/${kubernetes.namespace}`), bytes: 0 });
	}
	await addPreviews([...rows.values()]).catch((error) => {
		if (!(error instanceof RpcError && error.isDenied)) throw error;
	});
	return rows;
}

/**
 * Empty unless the objects went with their namespace.
 * @param {KeyRow | undefined} namespace @param {number} last the revision of the last deletion in it
 */
function namespaceState(namespace, last) {
	const now = namespace?.preview;
	if (now === null) return "deleted";
	if (now?.is_terminating) return "terminating";
	return now && now.created > last ? "recreated" : "";
}

/** The command for a whole group, if there is one. @param {Folder[]} folders @param {string} state */
function undoGroup(folders, state) {
	const { kubernetes, name, keys, count: total } = folders[0];
	// Kubernetes marks an object before it deletes it, so `undo` must find the revision.
	if (kubernetes && state)
		return { text: undoIn(kubernetes), effect: "Restores the namespace with its objects, but not the data on its volumes." };
	const single = folders.length === 1 && total === 1 && undoKey(kubernetes, keys[0]);
	if (single) return { text: single, effect: kubernetes ? "Restores the object with its dependents." : "Restores the key." };
	const revision = Math.min(...folders.map((folder) => folder.first_revision)) - 1;
	if (kubernetes?.namespace) {
		const effect =
			"Restores what the namespace has lost since that revision. An object that was created later, or was terminating then, needs its own command below.";
		return { text: `${undoIn(kubernetes)} --to-revision=${revision}`, effect };
	}
	const prefix = !kubernetes && name && shellWord(fromBase64(name));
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
			`Deletions up to revision ${count(compacted)} are compacted: restore them with `,
			h("code", {}, "--backup"),
			" or ",
			h("code", {}, "--snapshot"),
			".",
		],
	);
}
