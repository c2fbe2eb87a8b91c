// Fills a member with the objects of a small Kubernetes cluster.

import { configMap, lease, metadata, object, pod, secret } from "./objects.js";

const APPS = ["web", "cart", "checkout", "search", "mail", "ledger", "images", "api"];
const SPACES = { shop: 120, "shop-staging": 40, payments: 60, monitoring: 30, "kube-system": 45, analytics: 90 };
const NODES = 24;
/** Operations per transaction. */
const BATCH = 100;
/** Concurrent transactions. Group commit makes several as fast as one. */
const AT_ONCE = 8;

/** @param {string} text a number that is the same for the same text @param {number} digits */
function hash(text, digits) {
	let sum = 17n;
	for (const character of text) sum = (sum * 1_000_003n + BigInt(character.charCodeAt(0))) % 0xffff_ffff_ffffn;
	return sum.toString(32).padStart(digits, "x").slice(-digits);
}

/** @returns {Generator<[string, Buffer | string]>} */
export function* cluster() {
	for (const [space, pods] of Object.entries(SPACES)) {
		yield [`/registry/namespaces/${space}`, object("v1", "Namespace", [metadata("", space)])];
		for (let at = 0; at < pods; at += 1) {
			const app = APPS[at % APPS.length];
			const name = `${app}-${hash(space + app, 9)}-${hash(space + at, 5)}`;
			const image = `registry.example.com/${app}:2.${at % 7}.1`;
			yield [`/registry/pods/${space}/${name}`, pod(space, name, app, image, `node-${at % NODES}`)];
			yield [`/registry/events/${space}/${name}.${hash(name, 12)}`, event(space, name)];
			if (at % 3 === 0)
				yield [`/registry/secrets/${space}/${app}-${at}`, secret(space, `${app}-${at}`, { token: hash(name, 12).repeat(40) })];
			if (at % 4 === 0)
				yield [`/registry/configmaps/${space}/${app}-${at}`, configMap(space, `${app}-${at}`, { "app.yaml": settings(app, at) })];
		}
		for (const app of APPS) {
			yield [
				`/registry/deployments/${space}/${app}`,
				object("apps/v1", "Deployment", [metadata(space, app, { app }), [2, [[1, 3]]]]),
			];
			yield [
				`/registry/services/specs/${space}/${app}`,
				object("v1", "Service", [metadata(space, app, { app }), [2, [[3, "10.43.0.12"]]]]),
			];
		}
	}
	for (let node = 0; node < NODES; node += 1) {
		yield [
			`/registry/minions/node-${node}`,
			object("v1", "Node", [metadata("", `node-${node}`, { "kubernetes.io/arch": "amd64" }), [2, [[1, `10.42.${node}.0/24`]]]]),
		];
		yield [`/registry/leases/kube-node-lease/node-${node}`, lease("kube-node-lease", `node-${node}`, `node-${node}`, 0)];
	}
	yield [
		"/registry/example.com/backups/shop/nightly",
		JSON.stringify({
			apiVersion: "example.com/v1",
			kind: "Backup",
			metadata: { name: "nightly", namespace: "shop" },
			spec: { schedule: "0 3 * * *", keep: 14 },
		}),
	];
}

/** @param {string} space @param {string} pod */
function event(space, pod) {
	return object("v1", "Event", [
		metadata(space, pod),
		[3, "Pulled"],
		[4, `Container image already present on machine for ${pod}`],
		[8, 1],
		[9, "Normal"],
	]);
}

/** @param {string} app @param {number} at */
function settings(app, at) {
	const routes = Array.from(
		{ length: 12 + (at % 5) * 20 },
		(_, route) => `  - path: /${app}/v1/${hash(`${app}${route}`, 6)}\n    timeout: ${route % 9}s`,
	);
	return `listen: 0.0.0.0:8080\nlog: info\nworkers: ${(at % 7) + 1}\nroutes:\n${routes.join("\n")}\n`;
}

/**
 * Puts many keys, in no order.
 * @param {(path: string, request: object) => Promise<any>} call calls the gateway
 * @param {Iterable<[string | Buffer, string | Buffer]>} pairs
 */
export async function fill(call, pairs) {
	const base64 = (/** @type {string | Buffer} */ bytes) => Buffer.from(bytes).toString("base64");
	const left = pairs[Symbol.iterator]();
	const some = async () => {
		for (;;) {
			const batch = [];
			for (let next = left.next(); !next.done; next = left.next()) {
				const [key, value] = next.value;
				batch.push({ request_put: { key: base64(key), value: base64(value) } });
				if (batch.length === BATCH) break;
			}
			if (!batch.length) return;
			await call("kv/txn", { success: batch });
		}
	};
	await Promise.all(Array.from({ length: AT_ONCE }, some));
}
