// @ts-check
// Sign-in form, which uses etcd's Authenticate RPC, and the "permission denied" notice.

import { metrics, rpc } from "./api.js";
import { escapeBytes, fromBase64, same } from "./bytes.js";
import { field, focus, heading, note, quiet, submitted } from "./components.js";
import { h } from "./dom.js";
import { link } from "./route.js";
import { saveSession, session } from "./session.js";

const NO_QUORUM =
	"this member cannot reach a quorum, and signing in needs one. " +
	"Start the members that are down; “rusd doctor” on this member's host names them.";

/** Fails at once where signing in would only time out. The metrics need no credentials. */
async function requireLeader() {
	const values = await metrics("etcd_server_has_leader").catch(() => null);
	if (values?.get("etcd_server_has_leader") === 0) throw new Error("no leader");
}

/** @param {() => void} redraw @param {() => void} done */
export function signIn(redraw, done) {
	let problem = "";
	let isLoading = false;
	const submit = submitted(async (field) => {
		const name = field("name");
		isLoading = true;
		redraw();
		try {
			await requireLeader();
			const { token } = await rpc("auth/authenticate", { name, password: field("password") });
			saveSession({ name, token });
			problem = "";
			done();
		} catch (error) {
			const { message } = /** @type {Error} */ (error);
			const isWrong = message.includes("invalid user ID or password");
			problem = isWrong
				? "Invalid username or password."
				: `Sign-in failed: ${/timed out|no leader/.test(message) ? NO_QUORUM : message}`;
		}
		isLoading = false;
		redraw();
	});

	return () =>
		h(
			"form",
			{ key: "sign-in", class: "panel sign-in", onsubmit: submit },
			heading("Sign in"),
			quiet("Authentication is enabled. Use the same credentials as for etcdctl."),
			field("Username", "name", { required: true, autocomplete: "username", onCreate: focus }),
			field("Password", "password", { type: "password", autocomplete: "current-password" }),
			problem && h("p", { class: "bad", role: "alert" }, problem),
			h("button", { type: "submit", class: "main", disabled: isLoading }, "Sign in"),
		);
}

/**
 * Returns a "permission denied" notice that lists the keys the user can read.
 * @returns {Promise<Child>}
 */
export async function grants() {
	const name = session()?.name;
	const title = h("strong", {}, "Permission denied. ");
	if (!name) return note("warn", title, "Ask for a role that grants access.");
	const { roles = [] } = await rpc("auth/user/get", { name });
	const responses = await Promise.all(roles.map((/** @type {string} */ role) => rpc("auth/role/get", { role })));
	const rights = responses.flatMap((response) => response.perm ?? []).filter((right) => right.permType !== "WRITE");
	const links = rights.map((right) => h("li", {}, place(fromBase64(right.key), fromBase64(right.range_end))));
	return note(
		"warn",
		title,
		links.length ? `${name} can read:` : `${name} has no read permissions.`,
		links.length > 0 && h("ul", {}, links),
	);
}

/** @param {Bytes} from @param {Bytes} to */
export function place(from, to) {
	if (!to.length) return h("a", { href: link("key", { name: from }) }, escapeBytes(from));
	if (same(to, end(from))) return h("a", { href: link("keys", { prefix: from }) }, `${escapeBytes(from)}…`);
	return `${escapeBytes(from)} to ${escapeBytes(to)}`;
}

/** Returns the range end of a prefix. @param {Bytes} prefix */
function end(prefix) {
	const last = prefix.findLastIndex((byte) => byte < 0xff);
	return last < 0 ? Uint8Array.of(0) : Uint8Array.of(...prefix.subarray(0, last), prefix[last] + 1);
}
