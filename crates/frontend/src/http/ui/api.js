// @ts-check
// API client: calls the member that served the web UI through its JSON gateway, and the
// UI's own queries.

import { token } from "./session.js";

/** A member that does not respond within this time counts as unreachable. */
const REQUEST_TIMEOUT_MILLIS = 15_000;
/** gRPC status codes, as etcd uses them. */
const CODES = { denied: 7, compacted: 11, unauthenticated: 16 };
/** etcd's errors for an unauthenticated client. Only some have a status code of their own. */
const AUTH_ERRORS = /user name is empty|invalid auth token|revision of auth store is old/;

/** The member rejected the request. */
export class RpcError extends Error {
	/** @param {number} code @param {string} message */
	constructor(code, message) {
		super(message.replace(/^etcdserver: /, ""));
		this.code = code;
	}
	/** Whether the user must sign in first. */
	get needsSignIn() {
		return this.code === CODES.unauthenticated || AUTH_ERRORS.test(this.message);
	}
	/** Whether the user lacks permission. */
	get isDenied() {
		return this.code === CODES.denied;
	}
	/** Whether the requested revision has been compacted. */
	get isCompacted() {
		return this.code === CODES.compacted && this.message.includes("compacted");
	}
}

/** The member is unreachable. */
export class UnreachableError extends Error {}

/**
 * Makes a unary RPC and returns its response.
 * @param {string} path below `/v3/`, such as `kv/range`
 * @param {object} [request] @param {AbortSignal} [signal]
 * @returns {Promise<any>}
 */
export function rpc(path, request = {}, signal) {
	return post(`v3/${path}`, request, signal);
}

/**
 * Makes one of the UI's own queries (`ui_queries/mod.rs`).
 * @param {string} name @param {object} [request] @param {AbortSignal} [signal]
 */
export function query(name, request = {}, signal) {
	return post(`ui/api/${name}`, request, signal);
}

/** @param {string} path @param {object} request @param {AbortSignal} [signal] @returns {Promise<any>} */
async function post(path, request, signal) {
	const limits = [AbortSignal.timeout(REQUEST_TIMEOUT_MILLIS), ...(signal ? [signal] : [])];
	const response = await send(path, request, AbortSignal.any(limits), signal);
	const body = await guard(response.text(), signal);
	return parseResponse(response, body);
}

/**
 * Makes a server-streaming RPC, whose responses are newline-delimited JSON.
 * @param {string} path @param {object} request @param {AbortSignal} signal aborts it
 * @returns {AsyncGenerator<any>}
 */
export async function* stream(path, request, signal) {
	const response = await send(`v3/${path}`, request, signal, signal);
	if (!response.ok || !response.body) parseResponse(response, await guard(response.text(), signal));
	const reader = /** @type {ReadableStream<Bytes>} */ (response.body).getReader();
	const decoder = new TextDecoder();
	let rest = "";
	for (;;) {
		const { done, value } = await guard(reader.read(), signal);
		const lines = (rest + decoder.decode(value, { stream: !done })).split("\n");
		rest = done ? "" : (lines.pop() ?? "");
		for (const line of lines.filter((text) => text.trim())) {
			const { result, error } = JSON.parse(line);
			if (error) throw new RpcError(error.code ?? 0, error.message ?? "");
			yield result ?? {};
		}
		if (done) return;
	}
}

/** Returns the member's metrics that begin with `prefix`, by name and labels. @param {string} prefix */
export async function metrics(prefix) {
	const response = await guard(fetch(new URL("metrics", document.baseURI), { signal: AbortSignal.timeout(REQUEST_TIMEOUT_MILLIS) }));
	const text = await guard(response.text());
	if (!response.ok) parseResponse(response, text);
	const lines = text.split("\n").filter((line) => line.startsWith(prefix));
	return new Map(lines.map((line) => [line.slice(0, line.lastIndexOf(" ")), Number(line.slice(line.lastIndexOf(" ")))]));
}

/** Fetches a JSON page that needs no credentials. @param {string} path */
export async function get(path) {
	const response = await guard(fetch(new URL(path, document.baseURI), { signal: AbortSignal.timeout(REQUEST_TIMEOUT_MILLIS) }));
	return guard(response.json());
}

/**
 * @param {string} path @param {object} request @param {AbortSignal} limit
 * @param {AbortSignal | undefined} signal
 */
function send(path, request, limit, signal) {
	// Relative to the page, so that a reverse proxy may add a path prefix.
	const address = new URL(path, document.baseURI);
	const headers = { "Content-Type": "application/json", ...(token() && { Authorization: token() }) };
	return guard(fetch(address, { method: "POST", headers, body: JSON.stringify(request), signal: limit }), signal);
}

/**
 * Maps any transport error to `UnreachableError`, unless the caller aborted the request.
 * @template T @param {Promise<T>} work @param {AbortSignal} [signal] @returns {Promise<T>}
 */
async function guard(work, signal) {
	try {
		return await work;
	} catch (error) {
		if (signal?.aborted) throw error;
		throw new UnreachableError("The member is unreachable.", { cause: error });
	}
}

/** @param {Response} response @param {string} text @returns {any} */
function parseResponse(response, text) {
	/** @type {any} */
	let body = null;
	try {
		body = JSON.parse(text);
	} catch {
		// A proxy, or the member itself, may respond in plain text.
	}
	if (response.ok && body) return body;
	if (!body && response.status >= 502) throw new UnreachableError("A proxy cannot reach the member.");
	const message = body?.message ?? body?.error?.message ?? text.trim().slice(0, 200);
	throw new RpcError(body?.code ?? body?.error?.code ?? 0, message || `HTTP status ${response.status}.`);
}
