// @ts-check
// Backups view: this member's scheduled backups, from its metrics.

import { metrics, rpc } from "./api.js";
import { facts, heading, note, quiet } from "./components.js";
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
		draw: () => [heading("Backups of ", page.about.name), values && h("div", { class: "panel overview" }, status(values, isLeader))],
	};
}

/** @param {Map<string, number>} values @param {boolean} isLeader @returns {Child[]} */
function status(values, isLeader) {
	if (!values.size) return [quiet("Scheduled backups are off. ", h("code", {}, "--rusd-backup-dir"), " turns them on.")];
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
