// A real browser without a window, and what tests ask of the page in it.

import assert from "node:assert/strict";
import { accessSync, constants } from "node:fs";
import { delimiter, join } from "node:path";
import { chromium } from "playwright-core";

const NAMES = ["chromium", "chromium-browser", "google-chrome"];
/** It must not look for anything but the member. */
const FLAGS = [
	"--disable-gpu",
	"--disable-quic",
	"--no-first-run",
	"--disable-background-networking",
	"--disable-component-update",
	"--disable-sync",
];
/** How long the page may take for anything, on a busy machine and with a debug build. */
const PATIENCE_MILLIS = 15_000;

/** Finds the browser on PATH, unless CHROMIUM names it. */
function program() {
	const folders = (process.env.PATH ?? "").split(delimiter);
	const paths = folders.flatMap((folder) => NAMES.map((name) => join(folder, name)));
	const found = process.env.CHROMIUM ?? paths.find(isProgram);
	assert(found, "there is no Chromium on PATH: install the package chromium, or name one in CHROMIUM");
	return found;
}

/** @param {string} path */
function isProgram(path) {
	try {
		accessSync(path, constants.X_OK);
		return true;
	} catch {
		return false;
	}
}

/** Starts a browser with an empty profile. Whoever has started it must close it. */
export function start() {
	return chromium.launch({ executablePath: program(), args: FLAGS });
}

/**
 * Opens the page as somebody who was never there.
 * @param {import("node:test").TestContext} test fails if the page does anything that it may not
 * @param {import("playwright-core").Browser} browser @param {string} url
 * @param {import("playwright-core").BrowserContextOptions} [options]
 */
export async function open(test, browser, url, options) {
	const context = await browser.newContext({ viewport: { width: 1280, height: 800 }, reducedMotion: "reduce", ...options });
	context.setDefaultTimeout(PATIENCE_MILLIS);
	const page = await context.newPage();
	/** @type {string[]} */
	const errors = [];
	page.on("pageerror", (error) => errors.push(String(error.stack)));
	// What breaks the policy is told here, too. A refusal of the member isn't an error of the page.
	page.on("console", (message) => {
		if (message.type() === "error" && !message.text().startsWith("Failed to load resource")) errors.push(message.text());
	});
	page.on("dialog", (dialog) => errors.push(`a dialog: ${dialog.message()}`));
	page.on("request", (request) => {
		if (!request.url().startsWith(new URL(url).origin) && !request.url().startsWith("data:")) errors.push(`asks ${request.url()}`);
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
