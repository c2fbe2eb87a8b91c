// @ts-check
// Human-readable formatting of counts, sizes, rates and durations.

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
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
	return date.toLocaleTimeString([], { hour: "2-digit", minute: "2-digit", second: "2-digit", hourCycle: "h23" });
}

/** @param {number} amount @param {string} one @param {string} [many] */
export function plural(amount, one, many = `${one}s`) {
	return `${count(amount)} ${amount === 1 ? one : many}`;
}
