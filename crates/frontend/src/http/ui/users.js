// @ts-check
// Users view: users with their roles, and roles with their permissions. Requires the root role.

import { rpc } from "./api.js";
import { escapeBytes, fromBase64, fromText } from "./bytes.js";
import { heading, pager, quiet, section, table } from "./components.js";
import { h } from "./dom.js";
import { place } from "./signin.js";

/** Users, and roles, per page. Each costs a request. */
const PAGE_SIZE = 25;

/** @param {Page} _page @param {Params} params @returns {View} */
export function users(_page, params) {
	const paging = pager("users", params, PAGE_SIZE);
	/** @type {{ isEnabled: boolean, total: number, users: any[], roles: any[] } | null} */
	let data = null;

	return {
		title: "Users",
		async load() {
			// These RPCs go through the Raft log, so they are not polled.
			if (data) return;
			const [status, { users = [] }, { roles = [] }] = await Promise.all(
				["auth/status", "auth/user/list", "auth/role/list"].map((path) => rpc(path)),
			);
			data = {
				isEnabled: Boolean(status.enabled),
				total: Math.max(users.length, roles.length),
				users: await Promise.all(paging.slice(users).map(async (name) => ({ name, ...(await rpc("auth/user/get", { name })) }))),
				roles: await Promise.all(
					paging.slice(roles).map(async (name) => ({ name, ...(await rpc("auth/role/get", { role: name })) })),
				),
			};
		},
		draw: () => [
			heading("Users and roles"),
			data && quiet(data.isEnabled ? "Authentication is enabled." : "Authentication is disabled, so roles restrict nothing."),
			data &&
				section("Users", data.users.length ? table("Users", USERS, data.users, { id: (user) => user.name }) : quiet("No users.")),
			data &&
				section("Roles", data.roles.length ? table("Roles", ROLES, data.roles, { id: (role) => role.name }) : quiet("No roles.")),
			data && paging.draw(data.total),
		],
	};
}

/** @param {string} name */
function label(name) {
	return h("div", { class: "name" }, escapeBytes(fromText(name)));
}

/** @param {any} permission */
function describe({ permType = "READ", key, range_end }) {
	return h("div", { class: "name" }, `${permType.toLowerCase()} `, place(fromBase64(key), fromBase64(range_end)));
}

/** @type {Column<any>[]} */
const USERS = [
	{ name: "User", cell: (user) => label(user.name) },
	{ name: "Roles", cell: (user) => (user.roles ?? []).map(label) },
];

/** @type {Column<any>[]} */
const ROLES = [
	{ name: "Role", cell: (role) => label(role.name) },
	{ name: "Permissions", cell: (role) => (role.name === "root" ? "everything" : (role.perm ?? []).map(describe)) },
];
