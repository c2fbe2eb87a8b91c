// @ts-check
// The signed-in user's session. The token is kept in `sessionStorage`, so it is dropped with the
// tab.

const KEY = "rusd-session";

/** @typedef {{ name: string, token: string }} Session */

/** @returns {Session | null} */
export function session() {
	return JSON.parse(sessionStorage.getItem(KEY) ?? "null");
}

export function token() {
	return session()?.token;
}

/** @param {Session | null} session */
export function saveSession(session) {
	if (session) sessionStorage.setItem(KEY, JSON.stringify(session));
	else sessionStorage.removeItem(KEY);
}
