// Development server: serves the web UI from the working tree and proxies all other requests to a
// member, so that UI changes need no rebuild.
//
// node serve.js PORT http://127.0.0.1:2379

import { readFile } from "node:fs/promises";
import http from "node:http";
import { extname } from "node:path";
import { fileURLToPath } from "node:url";

const UI_DIR = new URL("../../crates/frontend/src/http/ui/", import.meta.url);
/** @type {Record<string, string>} */
const TYPES = { ".html": "text/html; charset=utf-8", ".css": "text/css; charset=utf-8", ".js": "text/javascript; charset=utf-8" };

/** @param {number} port @param {string} member */
export function serve(port, member) {
	const server = http.createServer((request, response) => {
		const name = /^\/ui(?:\/([\w.]+))?$/.exec(request.url ?? "");
		const isFile = name && name[1] !== "about.json";
		(isFile ? file(member, name[1] ?? "page.html", response) : pass(member, request, response)).catch(() => response.destroy());
	});
	return new Promise((resolve) => server.listen(port, "127.0.0.1", () => resolve(server)));
}

/** @param {string} member @param {string} name @param {http.ServerResponse} response */
async function file(member, name, response) {
	const text = await readFile(new URL(name, UI_DIR)).catch(() => null);
	// Use the member's Content-Security-Policy.
	const { headers } = await fetch(`${member}/ui`, { method: "HEAD" });
	const policy = headers.get("content-security-policy") ?? "default-src 'none'";
	response.writeHead(text ? 200 : 404, { "Content-Type": TYPES[extname(name)] ?? "text/plain", "Content-Security-Policy": policy });
	response.end(text);
}

/**
 * @param {string} member @param {http.IncomingMessage} request
 * @param {http.ServerResponse} response
 */
async function pass(member, request, response) {
	const { method, headers } = request;
	const onward = http.request(new URL(request.url ?? "/", member), { method, headers }, (upstream) => {
		response.writeHead(upstream.statusCode ?? 502, upstream.headers);
		upstream.pipe(response);
	});
	onward.on("error", () => response.destroy());
	// Propagate cancellation, so that a stopped search stops on the member.
	response.on("close", () => onward.destroy());
	request.pipe(onward);
}

if (process.argv[1] === fileURLToPath(import.meta.url)) {
	const [port, member] = process.argv.slice(2);
	await serve(Number(port), member);
}
