// @ts-check
// Human-readable formatting of counts, sizes, rates and durations.

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const timeOfDay = new Intl.DateTimeFormat("en", { timeStyle: "medium", hourCycle: "h23" });
const day = new Intl.DateTimeFormat("en", { month: "short", day: "numeric" });
const UNITS = ["B", "KiB", "MiB", "GiB", "TiB"];

/**
 * The gateway encodes 64-bit integers as strings and omits zeros.
 * @param {string | number | undefined} value
 */
export function number(value) {
	return Number(value ?? 0);
}

/** @param {number} value */
export function count(value) {
	return whole.format(value);
}

/** @param {number} value */
export function brief(value) {
	return value < 10 && value % 1 ? value.toPrecision(2) : short.format(value);
}

/** @param {number} value */
export function size(value) {
	let unit = 0;
	while (value >= 1000 && unit < UNITS.length - 1) {
		value /= 1024;
		unit += 1;
	}
	return `${unit && value < 100 ? Number(value.toPrecision(3)) : Math.round(value)} ${UNITS[unit]}`;
}

/** @param {number} value events per second */
export function rate(value) {
	return `${brief(value)}/s`;
}

/** @param {number} micros */
export function latency(micros) {
	if (micros < 1000) return `${Math.round(micros)} µs`;
	if (micros < 1e6) return `${brief(Number((micros / 1000).toPrecision(3)))} ms`;
	return `${Number((micros / 1e6).toPrecision(3))} s`;
}

/** @param {number} millis */
export function duration(millis) {
	const seconds = Math.round(millis / 1000);
	if (seconds < 90) return `${seconds} s`;
	if (seconds < 90 * 60) return `${Math.round(seconds / 60)} min`;
	if (seconds < 48 * 3600) return `${Math.round(seconds / 3600)} h`;
	return `${Math.round(seconds / 86400)} days`;
}

/** @param {Date} date */
export function clock(date) {
	return timeOfDay.format(date);
}

/** The local time, with the date unless it is today. @param {number} millis since 1970 */
export function dateTime(millis) {
	const date = new Date(millis);
	return date.toDateString() === new Date().toDateString() ? clock(date) : `${day.format(date)} ${clock(date)}`;
}

/** @param {number} amount @param {string} one @param {string} [many] */
export function plural(amount, one, many = `${one}s`) {
	return `${count(amount)} ${amount === 1 ? one : many}`;
}
