// Headless Chromium, and helpers for driving the web UI in it.

import assert from "node:assert/strict";
import { accessSync, constants } from "node:fs";
import { delimiter, join } from "node:path";
import { chromium } from "playwright-core";

const NAMES = ["chromium", "chromium-browser", "google-chrome"];
/** The browser must contact nothing but the member. */
const FLAGS = [
	"--disable-gpu",
	"--disable-quic",
	"--no-first-run",
	"--disable-background-networking",
	"--disable-component-update",
	"--disable-sync",
];
/** Timeout for any browser action, allowing for a busy machine and a debug build. */
const TIMEOUT_MILLIS = 15_000;

/** Finds the browser on PATH, unless CHROMIUM names it. */
function findBrowser() {
	const directories = (process.env.PATH ?? "").split(delimiter);
	const paths = directories.flatMap((directory) => NAMES.map((name) => join(directory, name)));
	const found = process.env.CHROMIUM ?? paths.find(isExecutable);
	assert(found, "Chromium not found on PATH: install the package chromium, or name one in CHROMIUM");
	return found;
}

/** @param {string} path */
function isExecutable(path) {
	try {
		accessSync(path, constants.X_OK);
		return true;
	} catch {
		return false;
	}
}

/** Starts a browser with an empty profile. The caller must close it. */
export function start() {
	return chromium.launch({ executablePath: findBrowser(), args: FLAGS });
}

/**
 * Opens the web UI in a fresh browser context.
 * @param {import("node:test").TestContext} test fails on page errors and foreign requests
 * @param {import("playwright-core").Browser} browser @param {string} url
 * @param {import("playwright-core").BrowserContextOptions} [options]
 */
export async function open(test, browser, url, options) {
	const context = await browser.newContext({ viewport: { width: 1280, height: 800 }, reducedMotion: "reduce", ...options });
	context.setDefaultTimeout(TIMEOUT_MILLIS);
	const page = await context.newPage();
	/** @type {string[]} */
	const errors = [];
	page.on("pageerror", (error) => errors.push(String(error.stack)));
	// CSP violations are reported here, too. A rejected request is not a UI error.
	page.on("console", (message) => {
		if (message.type() === "error" && !message.text().startsWith("Failed to load resource")) errors.push(message.text());
	});
	page.on("dialog", (dialog) => errors.push(`a dialog: ${dialog.message()}`));
	page.on("request", (request) => {
		if (!request.url().startsWith(new URL(url).origin) && !request.url().startsWith("data:"))
			errors.push(`cross-origin request: ${request.url()}`);
	});
	test.after(async () => {
		await context.close();
		assert.deepEqual(errors, []);
	});
	await page.goto(url);
	return page;
}

/** @param {import("playwright-core").Page} page @param {string} name @param {string} password */
export async function signIn(page, name, password) {
	await page.getByLabel("Username", { exact: true }).fill(name);
	await page.getByLabel("Password").fill(password);
	await page.keyboard.press("Enter");
}
