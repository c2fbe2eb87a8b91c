// @ts-check
// Backups view: continuous backup and this member's scheduled backups, from its metrics.

import { metrics, rpc } from "./api.js";
import { facts, heading, note, quiet, section } from "./components.js";
import { h } from "./dom.js";
import { count, duration, plural, size } from "./format.js";

/** @param {Page} page @returns {View} */
export function backups(page) {
	/** @type {Map<string, number> | null} */
	let values = null;
	let isLeader = false;
	return {
		title: "Backups",
		async load() {
			const overview = await rpc("rusd/overview");
			isLeader = overview.leader_id === overview.member_id;
			values = await metrics("rusd_backup");
		},
		draw: () => [
			heading("Backups of ", page.about.name),
			values && section("Continuous backup", continuous(values)),
			values && section("Scheduled backups", scheduled(values, isLeader)),
		],
	};
}

/** @param {Map<string, number>} values @returns {Child[]} */
function continuous(values) {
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
			["Restorable from", point("oldest_restorable_age_seconds", "oldest")],
			["Restorable to", point("upload_age_seconds", "newest")],
			["Last verification", ago("verification_age_seconds")],
			["Uploaded revision", revision ? String(revision) : "none"],
			["Not uploaded yet", size(value("pending_bytes") ?? 0)],
		]),
	];
}

/** @param {Map<string, number>} values @param {boolean} isLeader @returns {Child[]} */
function scheduled(values, isLeader) {
	if (!values.has("rusd_backup_failing"))
		return [quiet("Scheduled backups are off. ", h("code", {}, "--rusd-backup-dir"), " turns them on.")];
	const [made, failed] = ["made", "failed"].map((outcome) => values.get(`rusd_backups_total{outcome="${outcome}"}`) ?? 0);
	const time = values.get("rusd_backup_timestamp_seconds");
	return [
		failed > 0 && note("bad", `${plural(failed, "backup")} failed since this member started. Its log has the cause.`),
		!isLeader && quiet("This member is not the leader, and by default only the leader writes backups."),
		facts([
			["Newest", time ? `${duration(Math.max(0, Date.now() - time * 1000))} ago` : "none"],
			time && ["Size", size(values.get("rusd_backup_size_bytes") ?? 0)],
			["Written since start", count(made)],
		]),
	];
}
