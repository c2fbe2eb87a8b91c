// @ts-check
// Line diff: the shortest edit script between two texts (Myers: An O(ND) Difference Algorithm).
// Unchanged lines far from any change are elided.

/** Beyond this many edits, the old and new lines are shown one after the other. */
const EDITS_MAX = 400;
/** Number of context lines around a change. */
const CONTEXT_LINES = 2;

/** @param {string[]} old @param {string[]} now @returns {Change[]} empty if they are equal */
export function diff(old, now) {
	let begin = 0;
	while (begin < old.length && begin < now.length && old[begin] === now[begin]) begin += 1;
	let end = 0;
	const most = Math.min(old.length, now.length) - begin;
	while (end < most && old[old.length - 1 - end] === now[now.length - 1 - end]) end += 1;
	const before = old.slice(begin, old.length - end);
	const after = now.slice(begin, now.length - end);
	if (!before.length && !after.length) return [];
	const same = (/** @type {string} */ text) => /** @type {Change} */ ({ sign: " ", text });
	return shortened([...old.slice(0, begin).map(same), ...middle(before, after), ...old.slice(old.length - end).map(same)]);
}

/** @param {string[]} old @param {string[]} now @returns {Change[]} */
function middle(old, now) {
	const steps = walk(old, now);
	if (!steps) return [...old.map((text) => change("-", text)), ...now.map((text) => change("+", text))];
	/** @type {Change[]} */
	const found = [];
	let [x, y] = [old.length, now.length];
	// Backtrack from the end along the furthest-reaching paths.
	for (let edits = steps.length - 1; edits >= 0; edits -= 1) {
		const reached = steps[edits];
		const diagonal = x - y;
		const isDown = diagonal === -edits || (diagonal !== edits && at(reached, diagonal - 1) < at(reached, diagonal + 1));
		const from = diagonal + (isDown ? 1 : -1);
		const fromX = edits ? at(reached, from) : 0;
		const fromY = edits ? fromX - from : 0;
		while (x > fromX && y > fromY && old[x - 1] === now[y - 1]) {
			found.push(change(" ", old[x - 1]));
			x -= 1;
			y -= 1;
		}
		if (edits) {
			found.push(isDown ? change("+", now[y - 1]) : change("-", old[x - 1]));
			[x, y] = [fromX, fromY];
		}
	}
	return found.reverse();
}

/** @param {Change["sign"]} sign @param {string} text @returns {Change} */
function change(sign, text) {
	return { sign, text };
}

/** @param {Map<number, number>} reached @param {number} diagonal */
function at(reached, diagonal) {
	return reached.get(diagonal) ?? -1;
}

/**
 * Returns the furthest point on each diagonal before each edit count, or null if there are too many
 * edits.
 * @param {string[]} old @param {string[]} now
 */
function walk(old, now) {
	/** @type {Map<number, number>} */
	let reached = new Map([[1, 0]]);
	const steps = [];
	for (let edits = 0; edits <= Math.min(EDITS_MAX, old.length + now.length); edits += 1) {
		steps.push(reached);
		const next = new Map(reached);
		for (let diagonal = -edits; diagonal <= edits; diagonal += 2) {
			const isDown = diagonal === -edits || (diagonal !== edits && at(next, diagonal - 1) < at(next, diagonal + 1));
			let x = isDown ? at(next, diagonal + 1) : at(next, diagonal - 1) + 1;
			while (x < old.length && x - diagonal < now.length && old[x] === now[x - diagonal]) x += 1;
			next.set(diagonal, x);
			if (x >= old.length && x - diagonal >= now.length) return steps;
		}
		reached = next;
	}
	return null;
}

/** Elides unchanged lines that are far from every change. @param {Change[]} changes */
function shortened(changes) {
	const near = new Set();
	changes.forEach(({ sign }, at) => {
		for (let place = at - CONTEXT_LINES; sign !== " " && place <= at + CONTEXT_LINES; place += 1) near.add(place);
	});
	return changes.flatMap((change, at) => {
		if (near.has(at)) return [change];
		const isFirst = at === 0 || near.has(at - 1);
		return isFirst ? [{ sign: /** @type {const} */ ("~"), text: "" }] : [];
	});
}
