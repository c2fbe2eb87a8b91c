// @ts-check
// Sign-in form, which uses etcd's Authenticate RPC, and the "permission denied" notice.

import { ask } from "./api.js";
import { fromBase64, same, shown } from "./bytes.js";
import { h } from "./dom.js";
import { field, focus, heading, note, quiet, submitted } from "./parts.js";
import { link } from "./route.js";
import { remember, session } from "./session.js";

/** @param {() => void} redraw @param {() => void} done */
export function signIn(redraw, done) {
	let problem = "";
	let isAsking = false;
	const submit = submitted(async (field) => {
		const name = field("name");
		isAsking = true;
		redraw();
		try {
			const { token } = await ask("auth/authenticate", { name, password: field("password") });
			remember({ name, token });
			problem = "";
			done();
		} catch (error) {
			const { message } = /** @type {Error} */ (error);
			const isWrong = message.includes("invalid user ID or password");
			problem = isWrong ? "Invalid username or password." : `Sign-in failed: ${message}`;
		}
		isAsking = false;
		redraw();
	});

	return () =>
		h(
			"form",
			{ key: "sign-in", class: "panel sign-in", onsubmit: submit },
			heading("Sign in"),
			quiet("Authentication is enabled. Use the same credentials as for etcdctl."),
			field("Username", "name", { required: true, autocomplete: "username", made: focus }),
			field("Password", "password", { type: "password", autocomplete: "current-password" }),
			problem && h("p", { class: "bad", role: "alert" }, problem),
			h("button", { type: "submit", class: "main", disabled: isAsking }, "Sign in"),
		);
}

/**
 * Returns a "permission denied" notice that lists the keys the user can read.
 * @returns {Promise<Child>}
 */
export async function grants() {
	const name = session()?.name;
	const told = h("strong", {}, "Permission denied. ");
	if (!name) return note("warn", told, "Ask for a role that grants access.");
	const { roles = [] } = await ask("auth/user/get", { name });
	const answers = await Promise.all(roles.map((/** @type {string} */ role) => ask("auth/role/get", { role })));
	const rights = answers.flatMap((answer) => answer.perm ?? []).filter((right) => right.permType !== "WRITE");
	const links = rights.map((right) => h("li", {}, place(fromBase64(right.key), fromBase64(right.range_end))));
	return note(
		"warn",
		told,
		links.length ? `${name} can read:` : `${name} has no read permissions.`,
		links.length > 0 && h("ul", {}, links),
	);
}

/** @param {Bytes} from @param {Bytes} to */
function place(from, to) {
	if (!to.length) return h("a", { href: link("key", { name: from }) }, shown(from));
	if (same(to, end(from))) return h("a", { href: link("keys", { prefix: from }) }, `${shown(from)}…`);
	return `${shown(from)} to ${shown(to)}`;
}

/** Returns the range end of a prefix. @param {Bytes} prefix */
function end(prefix) {
	const last = prefix.findLastIndex((byte) => byte < 0xff);
	return last < 0 ? Uint8Array.of(0) : Uint8Array.of(...prefix.subarray(0, last), prefix[last] + 1);
}
