// @ts-check
// UI components shared by several views.

import { escapeBytes } from "./bytes.js";
import { h } from "./dom.js";
import { link } from "./route.js";

const SLASH = 0x2f;

/** A view's heading. It receives the focus after navigation. @param {...Child} children */
export function heading(...children) {
	return h("h1", { id: "title", tabindex: -1 }, children);
}

/** @param {Child | Child[]} title @param {...(Child | Child[])} children */
export function section(title, ...children) {
	return h("section", { class: "panel" }, h("h2", {}, title), ...children);
}

/** Secondary text. @param {...(Child | Child[])} children */
export function quiet(...children) {
	return h("p", { class: "quiet" }, ...children);
}

/** @param {string} text @param {() => void} onclick @param {Props} [props] */
export function button(text, onclick, props) {
	return h("button", { type: "button", onclick, ...props }, text);
}

/**
 * Values with their labels above them.
 * @param {([string, Child | Child[]] | false | 0 | null | undefined)[]} rows
 */
export function facts(rows) {
	const pairs = rows.flatMap((row) => (row ? [h("div", {}, h("dt", {}, row[0]), h("dd", {}, row[1]))] : []));
	return h("dl", { class: "facts" }, pairs);
}

/** For `onCreate`: focuses the new element. @param {HTMLElement} element */
export function focus(element) {
	// It isn't in the document yet.
	requestAnimationFrame(() => {
		if (element instanceof HTMLTextAreaElement) element.setSelectionRange(0, 0);
		element.focus();
	});
}

/** A labelled text input. @param {string} label @param {string} name @param {Props} [props] */
export function field(label, name, props) {
	const plain = { autocapitalize: "off", autocomplete: "off", spellcheck: "false" };
	return h("label", {}, label, h("input", { name, ...plain, ...props }));
}

/**
 * Returns a submit handler that processes the form client-side.
 * @param {(field: (name: string) => string) => void} handle
 */
export function submitted(handle) {
	return (/** @type {SubmitEvent} */ event) => {
		event.preventDefault();
		const data = new FormData(/** @type {HTMLFormElement} */ (event.target));
		// Forms normalize line endings to CRLF.
		handle((name) => String(data.get(name) ?? "").replaceAll("\r\n", "\n"));
	};
}

/** @param {"warn" | "bad" | "plain"} tone @param {...Child} children */
export function note(tone, ...children) {
	return h("div", { class: `note ${tone}` }, children);
}

/**
 * A key or prefix as a breadcrumb heading. Each segment links to its prefix.
 * @param {Bytes} name @param {string} [view] the link target
 */
export function path(name, view = "prefixes") {
	return [
		h("p", { class: "up" }, h("a", { href: link(view) }, "All keys")),
		h("h1", { id: "title", class: "path", tabindex: -1 }, crumbs(name, view)),
	];
}

/** @param {Bytes} name @param {string} view the link target */
export function crumbs(name, view) {
	const ends = [...name.keys()].filter((at) => name[at] === SLASH && at > 0 && at < name.length - 1);
	return [0, ...ends.map((at) => at + 1)].map((begin, at, all) => {
		const end = all[at + 1] ?? name.length;
		const text = [escapeBytes(name.subarray(begin, end)), h("wbr")];
		return end === name.length ? h("span", {}, text) : h("a", { href: link(view, { prefix: name.subarray(0, end) }) }, text);
	});
}

/** A shell command. Browsers have a clipboard only with TLS or on localhost. @param {string} text */
export function command(text) {
	const copy = async (/** @type {any} */ { target }) => {
		target.textContent = await navigator.clipboard.writeText(text).then(
			() => "Copied",
			() => "Not copied",
		);
	};
	return h(
		"div",
		{ class: "command" },
		h("code", {}, text),
		navigator.clipboard && h("button", { type: "button", onclick: copy }, "Copy"),
	);
}

/**
 * A segmented control whose options are links.
 * @param {string} label @param {string} chosen
 * @param {Record<string, string>} names by their values
 * @param {(value: string) => string} address
 */
export function choice(label, chosen, names, address) {
	const links = Object.entries(names).map(([value, name]) =>
		h("a", { href: address(value), "aria-current": value === chosen && "true" }, name),
	);
	return h("div", { class: "choice", role: "group", "aria-label": label }, links);
}

/**
 * Splits a view's lists into pages. The page number is a URL parameter.
 * @param {string} view @param {Params} params @param {number} size
 */
export function pager(view, params, size) {
	const at = Math.max(1, Number.parseInt(escapeBytes(params.page ?? new Uint8Array()), 10) || 1);
	const to = (/** @type {number} */ page, /** @type {string} */ text) => h("a", { href: link(view, { page: String(page) }) }, text);
	return {
		/** @template T @param {T[]} all */
		slice: (all) => all.slice((at - 1) * size, at * size),
		/** @param {number} total */
		draw: (total) =>
			(total > size || at > 1) &&
			quiet(
				`Page ${at} of ${Math.ceil(total / size)}. `,
				at > 1 && to(at - 1, "Previous"),
				" ",
				at * size < total && to(at + 1, "Next"),
			),
	};
}

/**
 * A table with sortable columns.
 * @template Row
 * @param {string} label @param {Column<Row>[]} columns @param {Row[]} rows
 * @param {{ id: (row: Row) => string, order?: Order, sort?: (order: Order) => void, most?: number }} how
 */
export function table(label, columns, rows, { id, order, sort, most = Number.POSITIVE_INFINITY }) {
	const classes = (/** @type {Column<Row>} */ { isNumber, isShort, isWide }) =>
		[isNumber && "number", isShort && "short", isWide && "wide"].filter(Boolean).join(" ") || null;
	const head = columns.map((column) => {
		const isChosen = column.name === order?.by;
		const next = { by: column.name, isBackward: isChosen && !order?.isBackward };
		const sorter = column.by && sort && button(column.name, () => sort(next));
		const isDown = column.isNumber !== Boolean(order?.isBackward);
		const direction = isChosen ? (isDown ? "descending" : "ascending") : null;
		return h("th", { scope: "col", class: classes(column), "aria-sort": direction }, sorter || column.name);
	});
	const cells = (/** @type {Row} */ row) => columns.map((column) => h("td", { class: classes(column) }, column.cell(row)));
	const body = sorted(columns, rows, order)
		.slice(0, most)
		.map((row) => h("tr", { key: id(row) }, cells(row)));
	return h("table", { "aria-label": label }, h("thead", {}, h("tr", {}, head)), h("tbody", {}, body));
}

/** @template Row @param {Column<Row>[]} columns @param {Row[]} rows @param {Order} [order] */
function sorted(columns, rows, order) {
	const column = columns.find(({ name }) => name === order?.by);
	const by = column?.by;
	if (!by) return rows;
	const sign = Boolean(column.isNumber) !== Boolean(order?.isBackward) ? -1 : 1;
	return [...rows].sort((one, other) => (by(one) < by(other) ? -sign : by(one) > by(other) ? sign : 0));
}
