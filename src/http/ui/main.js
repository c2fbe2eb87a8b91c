// @ts-check
// Entry point of the web UI: routing, polling and error handling.

import { Away, file, Refusal } from "./api.js";
import { clients } from "./clients.js";
import { cluster } from "./cluster.js";
import { draw, h } from "./dom.js";
import { clock } from "./format.js";
import { key } from "./key.js";
import { keys } from "./keys.js";
import { button, note } from "./parts.js";
import { prefixes } from "./prefixes.js";
import { link, read } from "./route.js";
import { remember, session } from "./session.js";
import { grants, signIn } from "./signin.js";

/** @type {Record<string, (page: Page, words: Words) => View>} */
const VIEWS = { cluster, prefixes, keys, key, clients };
const TABS = { cluster: "Cluster", prefixes: "Prefixes", keys: "Keys", clients: "Clients" };
/** Polling interval while the tab is visible. */
const PAUSE_MILLIS = 5000;
/** Polling interval while the member is unreachable. */
const RETRY_MILLIS = 1000;

const page = {
	about: { version: "", name: "", edit: false },
	redraw,
	refresh: () => void refresh(),
	fail: (/** @type {unknown} */ error) => {
		isLasting = !(error instanceof Away);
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
let turn = 0;
/** The generation of the current view. */
let opened = 0;
/** The error notice for the last request. @type {Child} */
let problem = null;
/** Whether the error outlives a successful poll, because it came from another request. */
let isLasting = false;
/** When the member became unreachable. @type {Date | null} */
let away = null;
let wantsUser = false;
let timer = 0;
let isDrawing = false;

const entrance = signIn(redraw, async () => {
	wantsUser = false;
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
		away && `Member unreachable since ${clock(away)}. The data shown is stale. Reconnecting automatically.`,
	]);
	// Stale data must not look current.
	document.body.classList.toggle("stale", away !== null);
	draw(/** @type {Element} */ (document.getElementById("main")), [
		// The key keeps a view from inheriting another's inputs and scroll positions.
		wantsUser ? entrance() : h("div", { key: opened }, problem, ...(view?.draw() ?? [])),
	]);
	document.title = `${wantsUser ? "Sign in" : (view?.title ?? "rusd")} – ${page.about.name}`;
}

function head() {
	const links = Object.entries(TABS).map(([name, text]) => h("a", { href: link(name), "aria-current": name === tab && "page" }, text));
	const user = session()?.name;
	const leave = () => {
		remember(null);
		open();
	};
	return [
		h("a", { class: "brand", href: link("cluster"), title: `rusd ${page.about.version}` }, h("b", {}, "rusd"), " ", page.about.name),
		h("nav", { "aria-label": "Views" }, links),
		user && h("span", { class: "user" }, user, " ", button("Sign out", leave)),
	];
}

/** Opens the view that the URL names. The previous view stays until the new one has data. */
async function open() {
	turn += 1;
	const mine = turn;
	clearTimeout(timer);
	const route = read(location.hash);
	const name = Object.hasOwn(VIEWS, route.view) ? route.view : "cluster";
	const next = VIEWS[name](page, route.words);
	document.body.setAttribute("aria-busy", "true");
	const failure = await asked(next);
	if (mine !== turn) {
		next.close?.();
		return;
	}
	document.body.removeAttribute("aria-busy");
	const isFirst = !view;
	view?.close?.();
	[view, opened] = [next, mine];
	tab = name === "key" ? "keys" : name;
	[problem, isLasting, wantsUser] = [null, false, false];
	settle(failure);
	show();
	if (isFirst) return;
	window.scrollTo(0, 0);
	document.getElementById("title")?.focus({ preventScroll: true });
}

/** Polls now, and then every few seconds. */
async function refresh() {
	const asking = view;
	if (!asking) return;
	const failure = await asked(asking);
	if (asking === view) settle(failure);
}

/** @param {View} view @returns {Promise<unknown>} the error, if any */
async function asked(view) {
	try {
		await Promise.all([page.about.version || introduce(), view.ask()]);
		return null;
	} catch (error) {
		return error;
	}
}

/** Loads the member's name and version, even if other requests fail. */
async function introduce() {
	page.about = await file("about.json");
	redraw();
}

/** Records the outcome of the last poll and schedules the next. @param {unknown} failure */
function settle(failure) {
	if (failure) fail(failure);
	else away = null;
	if (!failure && !isLasting) problem = null;
	redraw();
	clearTimeout(timer);
	// Do not poll during sign-in or while the tab is hidden.
	if (!document.hidden && !wantsUser) timer = window.setTimeout(refresh, away ? RETRY_MILLIS : PAUSE_MILLIS);
}

/** @param {unknown} error */
function fail(error) {
	if (error instanceof Away) {
		away ??= new Date();
	} else if (error instanceof Refusal && error.wantsUser) {
		remember(null);
		wantsUser = true;
	} else if (error instanceof Refusal && error.isDenied) {
		away = null;
		const mine = turn;
		const told = (/** @type {Child} */ text) => mine === turn && tell(text);
		grants().then(told, () => told(note("warn", "Permission denied.")));
	} else {
		away = null;
		tell(note("bad", h("strong", {}, "Request failed: "), error instanceof Error ? error.message : String(error)));
	}
	redraw();
}

/** @param {Child} text */
function tell(text) {
	problem = text;
	redraw();
}

document.addEventListener("visibilitychange", () => {
	clearTimeout(timer);
	if (!document.hidden && !wantsUser) refresh();
});
window.addEventListener("hashchange", open);
open();
