// @ts-check
// Cluster view: overall health, the member list, and this member's metrics for the last hour.

import { rpc } from "./api.js";
import { facts, heading, quiet, section, table } from "./components.js";
import { h } from "./dom.js";
import { count, number, plural, size } from "./format.js";
import * as recents from "./recent.js";
import { link } from "./route.js";

/** @param {Page} page @returns {View} */
export function cluster(page) {
	/** @type {Overview | null} */
	let overview = null;
	/** @type {Recent | null} */
	let recent = null;
	/** @type {number | null} */
	let chosen = null;

	return {
		title: "Cluster",
		async load() {
			const isOld = !recent || Date.now() - recent.times.taken > recent.times.step;
			const [first, second] = await Promise.all([rpc("rusd/overview"), isOld && recents.load()]);
			overview = first;
			// Freeze the plots while the user inspects a sample.
			if (second && chosen === null) recent = second;
		},
		draw: () => [
			overview &&
				h(
					"div",
					{ class: "panel overview" },
					h(
						"div",
						{ role: "status" },
						health(overview),
						overview.notes?.map((note) => quiet(note.split("`").map((part, at) => (at % 2 ? h("code", {}, part) : part)))),
					),
					figures(overview, recent),
				),
			overview?.canary && verdict(overview.canary),
			overview && section("Members", members(overview)),
			recent && h("section", { class: "panel" }, recents.draw(page.about.name, recent, chosen, choose)),
		],
	};

	/** @param {number | null} next */
	function choose(next) {
		if (next === chosen) return;
		chosen = next;
		page.redraw();
	}
}

/** The member's findings, which are those of `rusd status`. @param {Overview} overview */
function health({ findings, members = [], leader_id }) {
	if (findings?.length) return findings.map(finding);
	const leader = members.find((member) => member.id === leader_id);
	const summary =
		members.length === 1 ? "Single-member cluster." : `${count(members.length)} members reachable. Leader: ${name(leader)}.`;
	return [h("div", { class: "finding good" }, heading("Cluster healthy"), h("p", {}, summary))];
}

/** How a canary compares with the etcd that it follows. @param {CanaryVerdict} canary */
function verdict({ is_stopped, summary, etcd_member, figures = [], note }) {
	/** @type {Column<CanaryFigure>[]} */
	const columns = [
		{ name: "Resource", cell: (figure) => figure.name },
		{ name: "rusd (this canary)", isShort: true, cell: (figure) => figure.canary },
		{ name: etcd_member || "etcd", isShort: true, cell: (figure) => figure.etcd },
	];
	return section(
		["Canary", is_stopped && h("span", { class: "badge gone" }, "stopped")],
		h("p", {}, summary),
		figures.length > 0 && table("Canary and etcd", columns, figures, { id: (figure) => figure.name }),
		note && quiet(note),
	);
}

/** The most urgent finding is the page heading. @param {Finding} finding @param {number} at */
function finding({ name, text, next = [], is_critical }, at) {
	const [first, ...rest] = text.split(". ");
	const fault = first.replace(/\.$/, "");
	const isAboutSpace = name === "quota" || name === "alarm_nospace";
	return h(
		"div",
		{ class: `finding ${is_critical ? "bad" : "warn"}` },
		at ? h("h2", {}, fault) : heading(fault),
		h("p", {}, rest.join(". "), " ", isAboutSpace && h("a", { href: link("prefixes") }, "View usage by prefix")),
		next.map(({ on, command }) => h("div", {}, on && `On ${on}: `, h("code", {}, command))),
	);
}

/** @param {Member | undefined} member */
function name(member) {
	return member?.name || (member ? `member ${BigInt(member.id ?? 0).toString(16)}` : "none");
}

/** @param {Overview} overview */
function members(overview) {
	const all = [...(overview.members ?? [])].sort((one, other) => (name(one) < name(other) ? -1 : 1));
	const quota = number(overview.quota_bytes);
	const largest = Math.max(1, quota, ...all.map((member) => number(member.db_size)));
	/** @type {Column<Member>[]} */
	const columns = [
		{
			name: "Member",
			cell: (member) => [
				h("strong", {}, name(member)),
				member.id === overview.leader_id && h("span", { class: "badge" }, "leader"),
				member.is_learner && h("span", { class: "badge plain" }, member.is_standby ? "standby" : "learner"),
				member.lag_millis && h("span", { class: "quiet" }, ` lag ${(number(member.lag_millis) / 1000).toFixed(1)} s`),
				member.id === overview.member_id && h("span", { class: "quiet" }, " this member"),
			],
		},
		{ name: "Status", isShort: true, cell: (member) => state(member, overview) },
		{
			name: quota ? `DB size (quota ${size(quota)})` : "DB size",
			isShort: true,
			cell: (member) =>
				member.answers && !member.is_etcd && [h("span", { class: "bar" }, ...bars(member, largest)), size(number(member.db_size))],
		},
		{ name: "Version", isWide: true, cell: (member) => [member.is_etcd && "etcd ", member.version] },
		{
			name: "Client URLs",
			isWide: true,
			cell: (member) => (member.is_etcd ? member.client_urls?.join(" ") : member.client_urls?.flatMap(address)),
		},
	];
	return table("Members", columns, all, { id: (member) => member.id });
}

/** Links to a member's own web UI, which has its clients and metrics. @param {string} url */
function address(url) {
	// Advertised URLs are untrusted.
	return [/^https?:\/\//.test(url) ? h("a", { href: `${url}/ui` }, url) : url, " "];
}

/**
 * Bars for the allocated size and the size in use.
 * @param {Member} member @param {number} largest
 */
function bars(member, largest) {
	const share = (/** @type {"db_size" | "db_in_use"} */ field) => ({ width: `${(100 * number(member[field])) / largest}%` });
	return [h("i", { class: "taken", style: share("db_size") }), h("i", { style: share("db_in_use") })];
}

/** @param {Member} member @param {Overview} overview */
function state(member, { members = [], findings = [], canary }) {
	if (!member.answers) return h("span", { class: "state bad" }, "unreachable");
	if (canary?.is_stopped && !member.is_etcd) return h("span", { class: "state bad" }, "stopped");
	// etcd's members report no log position to compare with.
	if (canary) return h("span", { class: "state" }, "reachable");
	const behind = Math.max(...members.map((other) => number(other.applied_index))) - number(member.applied_index);
	const tone = findings.some((one) => one.name === "member_lags" && one.members?.includes(name(member))) ? "warn" : "";
	// Under write load a small lag is normal.
	return h("span", { class: `state ${tone}` }, behind > 10 ? `${plural(behind, "entry", "entries")} behind` : "up to date");
}

/** @param {Overview} overview @param {Recent | null} recent */
function figures(overview, recent) {
	const own = (overview.members ?? []).find((member) => member.id === overview.member_id);
	const keys = recent && recent.times.ages.length > 0 && recent.keys;
	return facts([
		typeof keys === "number" && ["Keys", count(keys)],
		["Revision", count(number(overview.revision))],
		own && ["DB in use", size(number(own.db_in_use))],
	]);
}
