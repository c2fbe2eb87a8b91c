// @ts-check
// Cluster health checks: each finding has a one-line summary and a remedy.

import { count, number, plural, size } from "./format.js";

/** Warn about a member that lags by more entries than this. */
export const LAG_THRESHOLD = 1000;
/** Warn from this fraction of the quota. */
const NEARLY_FULL = 0.8;

/** @param {Overview} overview @returns {Finding[]} most severe first */
export function findings(overview) {
	const members = overview.members ?? [];
	const found = [...leaderless(overview), ...alarms(overview), ...absent(members), ...full(overview), ...behind(members)];
	return found.length ? found : [{ tone: "good", text: "Cluster healthy", advice: healthySummary(overview) }];
}

/** @param {Overview} overview */
function healthySummary(overview) {
	const members = overview.members ?? [];
	const leader = members.find((member) => member.id === overview.leader_id);
	return members.length === 1 ? "Single-member cluster." : `${count(members.length)} members reachable. Leader: ${name(leader)}.`;
}

/** @param {Member | undefined} member */
export function name(member) {
	return member?.name || (member ? `member ${BigInt(member.id ?? 0).toString(16)}` : "none");
}

/** @param {Overview} overview @returns {Finding[]} */
function leaderless(overview) {
	if (number(overview.leader_id)) return [];
	const advice = "Writes are blocked until a quorum of members is connected. Start the members that are down.";
	return [{ tone: "bad", text: "No leader", advice }];
}

/** @param {Overview} overview @returns {Finding[]} */
function alarms(overview) {
	return (overview.alarms ?? []).map((alarm) => {
		if (alarm.startsWith("NOSPACE")) {
			const advice = "Puts are rejected. Delete unneeded keys, then compact, defragment and disarm the alarm:";
			const command = "rusd ctl compact now && rusd ctl defrag && rusd ctl alarm disarm";
			return { tone: "bad", text: `Out of space: ${alarm}`, advice, command, relatedView: "prefixes" };
		}
		const advice = "Writes are rejected. Find the member whose hash differs, and replace it:";
		return { tone: "bad", text: `Data inconsistency: ${alarm}`, advice, command: "rusd ctl endpoint hashkv --cluster" };
	});
}

/** @param {Member[]} members @returns {Finding[]} */
function absent(members) {
	const voters = members.filter((member) => !member.is_learner);
	const down = members.filter((member) => !member.answers);
	if (!down.length) return [];
	const spare = voters.filter((member) => member.answers).length - (Math.floor(voters.length / 2) + 1);
	const advice = spare > 0 ? "The remaining members have quorum." : "One more failure loses quorum and blocks writes.";
	const text = `${down.map(name).join(" and ")} ${down.length === 1 ? "is" : "are"} unreachable`;
	return [{ tone: spare < 0 ? "bad" : "warn", text, advice: spare < 0 ? undefined : advice }];
}

/** @param {Overview} overview @returns {Finding[]} */
function full(overview) {
	const quota = number(overview.quota_bytes);
	const largest = Math.max(0, ...(overview.members ?? []).map((member) => number(member.db_size)));
	// The alarm already reports it.
	const hasAlarm = overview.alarms?.some((alarm) => alarm.startsWith("NOSPACE"));
	if (!quota || largest < quota * NEARLY_FULL || hasAlarm) return [];
	const text = `Database at ${Math.floor((100 * largest) / quota)}% of quota: ${size(largest)} of ${size(quota)}`;
	return [{ tone: "warn", text, advice: "Check which keys use the space before writes are rejected.", relatedView: "prefixes" }];
}

/** @param {Member[]} members @returns {Finding[]} */
function behind(members) {
	const late = members.filter((member) => lag(member, members) > LAG_THRESHOLD);
	return late.map((member) => ({
		tone: "warn",
		text: `${name(member)} is ${plural(lag(member, members), "entry", "entries")} behind`,
		advice: "It may be catching up after downtime. If the lag grows, check its disk and network.",
	}));
}

/** A member's lag, in applied entries. @param {Member} member @param {Member[]} members */
export function lag(member, members) {
	if (!member.answers) return 0;
	return Math.max(0, ...members.map((other) => number(other.applied_index))) - number(member.applied_index);
}
