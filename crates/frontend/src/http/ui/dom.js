// @ts-check
// Minimal virtual DOM: views are re-rendered after each change, and only the differences are
// applied to the document. This preserves focus, selection and partly typed input.
//
// To prevent XSS, strings become text nodes and attributes, never markup. Do not use innerHTML.

const SVG = "http://www.w3.org/2000/svg";
/** State that the user changes. It must be set as a property, because attributes go stale. */
const LIVE = new Set(["value", "checked", "open", "selected"]);

/** The props with which each element was last rendered. @type {WeakMap<Node, Props>} */
const drawn = new WeakMap();

/**
 * Creates a virtual node. Props are attributes, except `on...` (event handlers), `style` (an
 * object), `key` (identity among siblings) and `onCreate` (called once with the new element).
 * @param {string} tag @param {Props | null} [props] @param {...(Child | Child[])} children
 * @returns {VNode}
 */
export function h(tag, props, ...children) {
	return { tag, props: props ?? {}, children: children.flat() };
}

/**
 * Reconciles the parent's DOM children with the virtual nodes.
 * @param {Element} parent @param {Child[]} children
 */
export function draw(parent, children) {
	const focused = document.activeElement;
	fill(parent, children);
	// Browsers blur an element when it is moved.
	if (focused instanceof HTMLElement && focused !== document.activeElement) {
		if (parent.contains(focused)) focused.focus({ preventScroll: true });
	}
}

/** @param {Element} parent @param {Child[]} children */
function fill(parent, children) {
	const byKey = new Map();
	const keys = new Set(children.map((child) => child && typeof child === "object" && child.props.key));
	for (const node of [...parent.childNodes]) {
		const key = drawn.get(node)?.key;
		if (key === undefined) continue;
		// Remove these first, so that the others need not move.
		if (keys.has(key)) byKey.set(key, node);
		else node.remove();
	}
	/** @type {Node | null} */
	let next = parent.firstChild;
	for (const child of children) {
		if (child === null || child === undefined || child === false) continue;
		const wanted = typeof child === "object" ? byKey.get(child.props.key) : undefined;
		// With duplicate keys, the second node is created anew.
		if (wanted) byKey.delete(/** @type {VNode} */ (child).props.key);
		const old = wanted ?? next;
		const node = old && fits(old, child) ? old : make(parent, child);
		if (node === next) next = node.nextSibling;
		else parent.insertBefore(node, next);
		if (typeof child === "object") update(/** @type {Element} */ (node), child);
		else if (node.nodeValue !== String(child)) node.nodeValue = String(child);
	}
	while (next) {
		const gone = next;
		next = next.nextSibling;
		parent.removeChild(gone);
	}
}

/** @param {Node} node @param {VNode | string | number} child */
function fits(node, child) {
	if (typeof child !== "object") return node.nodeType === Node.TEXT_NODE;
	const props = drawn.get(node);
	return props !== undefined && node.nodeName.toLowerCase() === child.tag.toLowerCase() && props.key === child.props.key;
}

/** @param {Element} parent @param {VNode | string | number} child */
function make(parent, child) {
	if (typeof child !== "object") return document.createTextNode("");
	const isSvg = child.tag === "svg" || parent.namespaceURI === SVG;
	const node = isSvg ? document.createElementNS(SVG, child.tag) : document.createElement(child.tag);
	drawn.set(node, { key: child.props.key });
	if (child.props.onCreate) child.props.onCreate(node);
	return node;
}

/** @param {Element} node @param {VNode} child */
function update(node, { props, children }) {
	const old = drawn.get(node) ?? {};
	fill(node, children);
	for (const name of new Set([...Object.keys(old), ...Object.keys(props)])) {
		if (name !== "key" && name !== "onCreate" && old[name] !== props[name]) set(node, name, props[name]);
	}
	drawn.set(node, props);
}

/** @param {any} node @param {string} name @param {any} value */
function set(node, name, value) {
	if (name.startsWith("on")) {
		node[name] = value ?? null;
	} else if (name === "style") {
		for (const [property, text] of Object.entries(value ?? {})) node.style.setProperty(property, text);
	} else if (LIVE.has(name) && name in node) {
		node[name] = value ?? "";
	} else if (value === undefined || value === null || value === false) {
		node.removeAttribute(name);
	} else {
		node.setAttribute(name, value === true ? "" : String(value));
	}
}
