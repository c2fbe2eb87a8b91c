// @ts-check
// Entry point of the web UI: routing, polling and error handling.

import { get, RpcError, UnreachableError } from "./api.js";
import { backups } from "./backups.js";
import { clients } from "./clients.js";
import { cluster } from "./cluster.js";
import { button, note } from "./components.js";
import { deletions } from "./deletions.js";
import { draw, h } from "./dom.js";
import { clock } from "./format.js";
import { key } from "./key.js";
import { keys } from "./keys.js";
import { leases } from "./leases.js";
import { limits } from "./limits.js";
import { prefixes } from "./prefixes.js";
import { link, read } from "./route.js";
import { saveSession, session } from "./session.js";
import { grants, signIn } from "./signin.js";
import { users } from "./users.js";

/** @type {Record<string, (page: Page, params: Params) => View>} */
const VIEWS = { cluster, prefixes, keys, key, deletions, clients, leases, users, limits, backups };
const TABS = {
	cluster: "Cluster",
	prefixes: "Prefixes",
	keys: "Keys",
	deletions: "Deletions",
	clients: "Clients",
	leases: "Leases",
	users: "Users",
	limits: "Limits",
	backups: "Backups",
};
/** Polling interval while the tab is visible. */
const POLL_INTERVAL_MILLIS = 5000;
/** Polling interval while the member is unreachable. */
const RETRY_MILLIS = 1000;

const page = {
	about: { version: "", name: "", edit: false },
	redraw,
	refresh: () => void refresh(),
	fail: (/** @type {unknown} */ error) => {
		isSticky = !(error instanceof UnreachableError);
		fail(error);
	},
	go: (/** @type {string} */ address) => {
		if (address === location.hash) open();
		else location.hash = address;
	},
	reload: () => void open(),
};

/** @type {View | null} */
let view = null;
let tab = "";
/** Counts navigations, so that a late response cannot replace a newer view. */
let generation = 0;
/** The generation of the current view. */
let opened = 0;
/** The error notice for the last request. @type {Child} */
let problem = null;
/** Whether the error outlives a successful poll, because it came from another request. */
let isSticky = false;
/** When the member became unreachable. @type {Date | null} */
let unreachableSince = null;
let needsSignIn = false;
let timer = 0;
let isDrawing = false;

const signInForm = signIn(redraw, async () => {
	needsSignIn = false;
	await refresh();
	show();
	document.getElementById("title")?.focus();
});

/** Schedules a render, at most one per animation frame. */
function redraw() {
	if (isDrawing) return;
	isDrawing = true;
	requestAnimationFrame(() => {
		isDrawing = false;
		show();
	});
}

function show() {
	draw(/** @type {Element} */ (document.getElementById("head")), head());
	draw(/** @type {Element} */ (document.getElementById("unreachable")), [
		unreachableSince && `Member unreachable since ${clock(unreachableSince)}. The data shown is stale. Reconnecting automatically.`,
	]);
	// Stale data must not look current.
	document.body.classList.toggle("stale", unreachableSince !== null);
	draw(/** @type {Element} */ (document.getElementById("main")), [
		// The key keeps a view from inheriting another's inputs and scroll positions.
		needsSignIn ? signInForm() : h("div", { key: opened }, problem, ...(view?.draw() ?? [])),
	]);
	document.title = `${needsSignIn ? "Sign in" : (view?.title ?? "rusd")} – ${page.about.name}`;
}

function head() {
	const links = Object.entries(TABS).map(([name, text]) => h("a", { href: link(name), "aria-current": name === tab && "page" }, text));
	const user = session()?.name;
	const signOut = () => {
		saveSession(null);
		open();
	};
	return [
		h("a", { class: "brand", href: link("cluster"), title: `rusd ${page.about.version}` }, h("b", {}, "rusd"), " ", page.about.name),
		h("nav", { "aria-label": "Views" }, links),
		user && h("span", { class: "user" }, user, " ", button("Sign out", signOut)),
	];
}

/** Opens the view that the URL names. The previous view stays until the new one has data. */
async function open() {
	generation += 1;
	const mine = generation;
	clearTimeout(timer);
	const route = read(location.hash);
	const name = Object.hasOwn(VIEWS, route.view) ? route.view : "cluster";
	const next = VIEWS[name](page, route.params);
	document.body.setAttribute("aria-busy", "true");
	const failure = await loadView(next);
	if (mine !== generation) {
		next.close?.();
		return;
	}
	document.body.removeAttribute("aria-busy");
	const isFirst = !view;
	view?.close?.();
	[view, opened] = [next, mine];
	tab = name === "key" ? "keys" : name;
	[problem, isSticky, needsSignIn] = [null, false, false];
	settle(failure);
	show();
	if (isFirst) return;
	window.scrollTo(0, 0);
	document.getElementById("title")?.focus({ preventScroll: true });
}

/** Polls now, and then every few seconds. */
async function refresh() {
	const polled = view;
	if (!polled) return;
	const failure = await loadView(polled);
	if (polled === view) settle(failure);
}

/** @param {View} view @returns {Promise<unknown>} the error, if any */
async function loadView(view) {
	try {
		await Promise.all([page.about.version || loadAbout(), view.load()]);
		return null;
	} catch (error) {
		return error;
	}
}

/** Loads the member's name and version, even if other requests fail. */
async function loadAbout() {
	page.about = await get("ui/about.json");
	redraw();
}

/** Records the outcome of the last poll and schedules the next. @param {unknown} failure */
function settle(failure) {
	if (failure) fail(failure);
	else unreachableSince = null;
	if (!failure && !isSticky) problem = null;
	redraw();
	clearTimeout(timer);
	// Do not poll during sign-in or while the tab is hidden.
	if (!document.hidden && !needsSignIn) timer = window.setTimeout(refresh, unreachableSince ? RETRY_MILLIS : POLL_INTERVAL_MILLIS);
}

/** @param {unknown} error */
function fail(error) {
	if (error instanceof UnreachableError) {
		unreachableSince ??= new Date();
	} else if (error instanceof RpcError && error.needsSignIn) {
		saveSession(null);
		needsSignIn = true;
	} else if (error instanceof RpcError && error.isDenied) {
		unreachableSince = null;
		const mine = generation;
		const report = (/** @type {Child} */ text) => mine === generation && showProblem(text);
		grants().then(report, () => report(note("warn", "Permission denied.")));
	} else {
		unreachableSince = null;
		showProblem(note("bad", h("strong", {}, "Request failed: "), error instanceof Error ? error.message : String(error)));
	}
	redraw();
}

/** @param {Child} text */
function showProblem(text) {
	problem = text;
	redraw();
}

document.addEventListener("visibilitychange", () => {
	clearTimeout(timer);
	if (!document.hidden && !needsSignIn) refresh();
});
window.addEventListener("hashchange", open);
open();
