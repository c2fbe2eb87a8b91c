// @ts-check
// When a revision was written. The store has no timestamps, but a member samples its revision every
// few seconds while it runs, so a time is known only as lying between two samples.

import { get } from "./api.js";
import { h } from "./dom.js";
import { dateTime, duration } from "./format.js";

/** Samples this close together give an approximate time, and others only a bound. */
const PRECISE_MILLIS = 15_000;

/**
 * Fetches the member's samples, on the browser's clock. A proxy may not forward their path.
 * @returns {Promise<RevisionTime[]>}
 */
export async function revisionTimes() {
	/** @type {{ revisions: [number, number][] }} */
	const { revisions } = await get("rusd/revisions").catch(() => ({ revisions: [] }));
	const now = Date.now();
	return revisions.map(([seconds, revision]) => ({ time: now - seconds * 1000, revision }));
}

/**
 * Describes the time of a revision, briefly and in full.
 * @param {RevisionTime[]} samples the oldest first @param {number} revision
 * @returns {{ text: string, detail: string, time?: number }}
 */
export function timeOf(samples, revision) {
	const earlier = samples.findLast((sample) => sample.revision < revision);
	const later = samples.find((sample) => sample.revision >= revision);
	if (!later) return { text: earlier ? `after ${dateTime(earlier.time)}` : "time unknown", detail: "Not sampled yet." };
	if (!earlier) return { text: `before ${dateTime(later.time)}`, detail: "The member knows no times from before it started." };
	return {
		text: `${later.time - earlier.time <= PRECISE_MILLIS ? "about" : "by"} ${dateTime(later.time)}`,
		detail: `Between ${dateTime(earlier.time)} and ${dateTime(later.time)}.`,
		time: later.time,
	};
}

/** @param {RevisionTime[]} samples @param {number} revision */
export function when(samples, revision) {
	const { text, detail, time } = timeOf(samples, revision);
	return h("span", { class: "when", title: detail }, text, time && `, ${duration(Date.now() - time)} ago`);
}
