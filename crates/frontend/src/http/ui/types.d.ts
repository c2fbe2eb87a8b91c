// biome-ignore-all lint/suspicious/noExplicitAny: attributes may be anything.
// Types shared by the web UI's modules. For the type checker only: this file is not served.

type Bytes = Uint8Array;

// Rendering (dom.js, components.js)

/** Attributes, and the special props that `h` documents. */
type Props = Record<string, any>;
type VNode = { tag: string; props: Props; children: Child[] };
type Child = VNode | string | number | null | undefined | false;

/** The application services available to a view. */
interface Page {
	about: { version: string; name: string; edit: boolean };
	/** Schedules a render after a local state change. */
	redraw(): void;
	/** Polls the member immediately. */
	refresh(): void;
	/** Reports an error that occurred outside `load`. */
	fail(error: unknown): void;
	go(address: string): void;
	/** Reopens the current view. */
	reload(): void;
}

interface View {
	title: string;
	/** Fetches the view's data. Called on opening and every few seconds. */
	load(): Promise<void>;
	draw(): Child[];
	close?(): void;
}

/** URL parameters, which may be arbitrary bytes. */
type Params = Record<string, Bytes>;
type Route = { view: string; params: Params };

interface Column<Row> {
	name: string;
	cell(row: Row): Child | Child[];
	/** The sort key. Numbers sort in descending order first. */
	by?(row: Row): number | string;
	isNumber?: boolean;
	/** Never wraps. */
	isShort?: boolean;
	/** Hidden on narrow screens. */
	isWide?: boolean;
}
type Order = { by: string; isBackward: boolean };

// Plots (plot.js, recent.js)

type Line = { name: string; tone: string; values: (number | null)[] };
type Plot = { title: string; format(value: number): string; lines: Line[] };
/** In milliseconds, the oldest first. */
type Times = { ages: number[]; span: number; leaderless: boolean[] };
type Recent = { plots: Plot[]; times: Times; taken: number; keys: number };

// Prefixes (groups.js, map.js, treemap.js)

type Measure = "bytes" | "history" | "keys" | "changes";
interface Part extends Record<Measure, number> {
	name: Bytes;
	isKey: boolean;
	watchers: number;
	/** The children. */
	parts: Part[];
}
type Box = { x: number; y: number; width: number; height: number };

// Keys (state.js, layout.js, diff.js)

/** A key at one revision. Revisions and lease IDs stay strings, because they are 64-bit. */
type State = { value: Bytes; create: string; mod: string; version: string; lease: string };
interface Layout {
	/** A description of the detected format. */
	kind: string;
	lines: string[];
	/** Whether it is hidden until the user reveals it. */
	isSecret: boolean;
	/** Whether the lines differ from the raw text. */
	isFormatted: boolean;
}
/** `~` stands for elided lines. */
type Change = { sign: " " | "+" | "-" | "~"; text: string };
/** A field of a protobuf message. */
type Field = { number: number; value: bigint | Bytes };

// Responses of `rusd.inspect.Inspect`. The gateway encodes 64-bit integers as strings and omits
// empty fields.

interface Overview {
	member_id?: string;
	leader_id?: string;
	members?: Member[];
	alarms?: string[];
	quota_bytes?: string;
	revision?: string;
	findings?: Finding[];
	notes?: string[];
}
interface Finding {
	name: string;
	members?: string[];
	text: string;
	next?: { on?: string; command: string }[];
	is_critical?: boolean;
}
interface Member {
	id: string;
	name?: string;
	client_urls?: string[];
	is_learner?: boolean;
	answers?: boolean;
	version?: string;
	applied_index?: string;
	db_size?: string;
	db_in_use?: string;
}
