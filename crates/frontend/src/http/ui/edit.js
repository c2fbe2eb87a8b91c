// @ts-check
// Key editor, for signed-in users of a member started with `--rusd-ui-edit`. Writes are
// compare-and-swap on the mod revision, so they never overwrite a concurrent change.

import { RpcError, rpc } from "./api.js";
import { escapeBytes, fromText, toBase64, toText } from "./bytes.js";
import { button, focus, submitted } from "./components.js";
import { h } from "./dom.js";
import { session } from "./session.js";

/** A missing key. etcd also compares its mod revision as 0. @type {State} */
const MISSING_KEY = { value: new Uint8Array(), create: "0", mod: "0", version: "0", lease: "0" };

/**
 * gRPC codes that mean a write was rejected. After others, such as a timeout, it may still apply.
 */
const REJECTION_CODES = [3, 5, 7, 8, 9, 11, 16];

/** Whether to offer editing. @param {Page} page */
export function mayEdit(page) {
	return page.about.edit && session() !== null;
}

/** @param {Page} page @param {Bytes} name */
export function editor(page, name) {
	/** The action awaiting confirmation. @type {"" | "put" | "delete"} */
	let intent = "";
	let problem = "";

	return { buttons, form };

	/** The available actions. @param {State | null} state null if there is no such key */
	function buttons(state) {
		if (!mayEdit(page) || intent) return null;
		const change = editable(state ?? MISSING_KEY) === null ? null : button(state ? "Edit" : "Create", () => intend("put"));
		return h("div", { class: "buttons" }, change, state && button("Delete", () => intend("delete")));
	}

	/** The confirmation form for the pending action. @param {State | null} found */
	function form(found) {
		if (!intent) return null;
		const state = found ?? MISSING_KEY;
		return h(
			"section",
			{ class: "panel" },
			intent === "put" ? put(state) : remove(state),
			problem && h("p", { class: "bad", role: "alert" }, problem),
		);
	}

	/** @param {State} state */
	function put(state) {
		const write = submitted((field) => {
			const request = { key: toBase64(name), value: toBase64(fromText(field("value"))), ignore_lease: state.lease !== "0" };
			change(state, { request_put: request });
		});
		const area = h("textarea", { name: "value", rows: 16, spellcheck: "false", onCreate: focus, value: editable(state) ?? "" });
		const prompt = `Write this value to ${escapeBytes(name)}? This affects all clients of the cluster.`;
		return h("form", { onsubmit: write }, h("label", {}, "New value", area), h("p", {}, prompt), confirmButtons("Save", "main"));
	}

	/** @param {State} state */
	function remove(state) {
		const write = submitted(() => change(state, { request_delete_range: { key: toBase64(name) } }));
		const prompt = `Delete ${escapeBytes(name)}? This affects all clients of the cluster.`;
		return h("form", { onsubmit: write }, h("p", {}, prompt), confirmButtons("Delete key", "danger"));
	}

	/** @param {string} yes @param {string} tone */
	function confirmButtons(yes, tone) {
		// Focus Cancel, so that a stray Enter deletes nothing.
		const no = button("Cancel", () => intend(""), { onCreate: intent === "delete" && focus });
		return h("div", { class: "buttons" }, h("button", { type: "submit", class: tone }, yes), no);
	}

	/** @param {"" | "put" | "delete"} next */
	function intend(next) {
		intent = next;
		problem = "";
		page.redraw();
	}

	/** @param {State} state @param {object} operation */
	async function change(state, operation) {
		const compare = [{ key: toBase64(name), target: "MOD", result: "EQUAL", mod_revision: state.mod }];
		try {
			const { succeeded } = await rpc("kv/txn", { compare, success: [operation] });
			if (succeeded) return page.reload();
			problem = "Write conflict: the key was modified after it was read. Nothing was written. Reload the key first.";
		} catch (error) {
			const { message } = /** @type {Error} */ (error);
			const isRejected = error instanceof RpcError && REJECTION_CODES.includes(error.code);
			problem = isRejected
				? `Write rejected: ${message}`
				: `Outcome unknown: the write may have been applied. Reload the key. (${message})`;
		}
		page.redraw();
	}
}

/** Returns the value as a string, or null if a textarea would alter it. @param {State} state */
function editable({ value }) {
	const text = toText(value);
	return text?.includes("\r") ? null : text;
}
