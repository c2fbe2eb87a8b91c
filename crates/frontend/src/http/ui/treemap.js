// @ts-check
// Treemap layout: divides a rectangle into near-square tiles with areas proportional to their
// weights (Bruls, Huizing and van Wijk: Squarified Treemaps).

/**
 * @template T @param {T[]} items the largest first @param {(item: T) => number} weight
 * @param {Box} box
 * @returns {{ item: T, box: Box }[]} without those that weigh nothing
 */
export function squarify(items, weight, box) {
	const found = [];
	const heavy = items.filter((item) => weight(item) > 0);
	let left = heavy.reduce((sum, item) => sum + weight(item), 0);
	let rest = box;
	for (let from = 0; from < heavy.length;) {
		const scale = (rest.width * rest.height) / left;
		const side = Math.min(rest.width, rest.height);
		let to = from + 1;
		let sum = weight(heavy[from]);
		const worst = (/** @type {number} */ sum, /** @type {number} */ last) =>
			ratio(sum * scale, weight(heavy[from]) * scale, last * scale, side);
		while (to < heavy.length && worst(sum + weight(heavy[to]), weight(heavy[to])) <= worst(sum, weight(heavy[to - 1]))) {
			sum += weight(heavy[to]);
			to += 1;
		}
		const row = heavy.slice(from, to);
		found.push(...laid(row, weight, sum, rest, left));
		rest = without(rest, sum / left);
		left -= sum;
		from = to;
	}
	return found;
}

/** The worst aspect ratio in a row. */
/** @param {number} sum @param {number} first @param {number} last @param {number} side */
function ratio(sum, first, last, side) {
	const square = side * side;
	return Math.max((square * first) / (sum * sum), (sum * sum) / (square * last));
}

/**
 * Lays a row along the shorter side.
 * @template T @param {T[]} row @param {(item: T) => number} weight @param {number} sum
 * @param {Box} box @param {number} left
 */
function laid(row, weight, sum, box, left) {
	const isUpright = box.width >= box.height;
	const depth = (isUpright ? box.width : box.height) * (sum / left);
	let along = isUpright ? box.y : box.x;
	return row.map((item) => {
		const length = (isUpright ? box.height : box.width) * (weight(item) / sum);
		const begin = along;
		along += length;
		return {
			item,
			box: isUpright ? { x: box.x, y: begin, width: depth, height: length } : { x: begin, y: box.y, width: length, height: depth },
		};
	});
}

/** @param {Box} box @param {number} share @returns {Box} what a row has left */
function without(box, share) {
	return box.width >= box.height
		? { ...box, x: box.x + box.width * share, width: box.width * (1 - share) }
		: { ...box, y: box.y + box.height * share, height: box.height * (1 - share) };
}
