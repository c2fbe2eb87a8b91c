// @ts-check
// Backups view: continuous backup and this member's scheduled backups.

import { metrics, query, RpcError, rpc } from "./api.js";
import { facts, heading, note, quiet, section, table } from "./components.js";
import { h } from "./dom.js";
import { count, dateTime, duration, plural, size } from "./format.js";

/**
 * @typedef {{ url: string, endpoint: string | null, is_encrypted: boolean, retention_secs: number }} Archive
 * @typedef {{ name: string, time_millis: number, revision: number, bytes: number }} BackupFile
 * @typedef {{ directory: string, interval_secs: number, keep: number, files?: BackupFile[], error?: string }} Directory
 */

const ROOT_ONLY = "shown to the role root only";

/** @param {Page} page @returns {View} */
export function backups(page) {
	/** @type {Map<string, number> | null} */
	let values = null;
	let isLeader = false;
	/** @type {{ continuous?: Archive, scheduled?: Directory }} */
	let destinations = {};
	return {
		title: "Backups",
		async load() {
			const overview = await rpc("rusd/overview");
			isLeader = overview.leader_id === overview.member_id;
			destinations = await query("backups").catch((error) => {
				if (error instanceof RpcError && error.isDenied) return {};
				throw error;
			});
			values = await metrics("rusd_backup");
		},
		draw: () => [
			heading("Backups of ", page.about.name),
			values && section("Continuous backup", continuous(values, destinations.continuous)),
			values && section("Scheduled backups", scheduled(values, isLeader, destinations.scheduled)),
		],
	};
}

/** @param {Map<string, number>} values @param {Archive} [archive] @returns {Child[]} */
function continuous(values, archive) {
	const value = (/** @type {string} */ name) => values.get(`rusd_backup_${name}`);
	const revision = value("uploaded_revision");
	if (revision === undefined) return [quiet("Continuous backup is off. ", h("code", {}, "--rusd-backup-to"), " turns it on.")];
	const ago = (/** @type {string} */ name) => {
		const seconds = value(name);
		return seconds === undefined ? "none" : `${duration(seconds * 1000)} ago`;
	};
	const point = (/** @type {string} */ age, /** @type {string} */ end) => {
		const restorable = value(`${end}_restorable_revision`);
		return restorable === undefined ? ago(age) : `revision ${restorable}, ${ago(age)}`;
	};
	const [from, to] = ["oldest_restorable_age_seconds", "upload_age_seconds"].map(value);
	const span = from !== undefined && to !== undefined && period(Date.now() - from * 1000, Date.now() - to * 1000);
	const gaps = value("gaps_total") ?? 0;
	return [
		value("upload_failing") === 1 && note("bad", "Uploads are failing. The leader's log has the cause."),
		value("broken") === 1 && note("bad", "The newest changes can't be restored until a new base is uploaded."),
		value("verification_blocked") === 1 && note("bad", "No member can finish a test restore. Their logs have the cause."),
		value("retention_failing") === 1 && note("bad", "Expired backups can't be deleted. The leader's log has the cause."),
		value("hold_exceeded") === 1 &&
			note("bad", "Compaction no longer keeps the changes that are not uploaded, so the backup may get a gap."),
		value("verification_failing") === 1 &&
			note("bad", "The latest test restore failed. ", h("code", {}, "rusd backup verify"), " names the object."),
		gaps > 0 &&
			note(
				"bad",
				`${plural(gaps, "gap")} since this member started. `,
				h("code", {}, "rusd backup list"),
				" shows what can be restored.",
			),
		facts([
			["Destination", archive ? [h("code", {}, archive.url), archive.endpoint && ` at ${archive.endpoint}`] : ROOT_ONLY],
			archive && ["Encryption", archive.is_encrypted ? "on" : "off"],
			archive && ["Retention", archive.retention_secs ? duration(archive.retention_secs * 1000) : "unlimited"],
		]),
		facts([
			["Restorable window", span ? h("strong", {}, span) : "not known yet"],
			["Restorable from", point("oldest_restorable_age_seconds", "oldest")],
			["Restorable to", point("upload_age_seconds", "newest")],
		]),
		facts([
			["Last verification", ago("verification_age_seconds")],
			["Uploaded revision", revision ? String(revision) : "none"],
			["Not uploaded yet", size(value("pending_bytes") ?? 0)],
		]),
	];
}

/** @param {Map<string, number>} values @param {boolean} isLeader @param {Directory} [place] @returns {Child[]} */
function scheduled(values, isLeader, place) {
	if (!values.has("rusd_backup_failing"))
		return [quiet("Scheduled backups are off. ", h("code", {}, "--rusd-backup-dir"), " turns them on.")];
	const [made, failed] = ["made", "failed"].map((outcome) => values.get(`rusd_backups_total{outcome="${outcome}"}`) ?? 0);
	const time = values.get("rusd_backup_timestamp_seconds");
	return [
		failed > 0 && note("bad", `${plural(failed, "backup")} failed since this member started. Its log has the cause.`),
		!isLeader && quiet("This member is not the leader, and by default only the leader writes backups."),
		isLeader && place?.error && note("warn", `The backups cannot be listed: ${place.error}`),
		facts([
			["Destination", place ? h("code", {}, place.directory) : ROOT_ONLY],
			place && [
				"Schedule",
				`every ${duration(place.interval_secs * 1000)}, keeping ${Number.isSafeInteger(place.keep) ? count(place.keep) : "all"}`,
			],
			["Newest", time ? `${duration(Math.max(0, Date.now() - time * 1000))} ago` : "none"],
			time && ["Size", size(values.get("rusd_backup_size_bytes") ?? 0)],
			["Written since start", count(made)],
		]),
		place?.files?.[0] && table("Restorable backups", FILES, place.files, { id: (file) => file.name }),
	];
}

/** @param {number} from @param {number} to in milliseconds since 1970 */
function period(from, to) {
	return `${dateTime(from)} to ${dateTime(to)} (${duration(Math.max(0, to - from))})`;
}

/** @type {Column<BackupFile>[]} */
const FILES = [
	{ name: "Restores to", isShort: true, cell: (file) => dateTime(file.time_millis) },
	{ name: "File", isWide: true, cell: (file) => h("span", { class: "name" }, file.name) },
	{ name: "Revision", isNumber: true, cell: (file) => count(file.revision) },
	{ name: "Size", isNumber: true, cell: (file) => size(file.bytes) },
];
