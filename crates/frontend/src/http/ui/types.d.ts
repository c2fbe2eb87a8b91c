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
type Times = { ages: number[]; span: number; step: number; taken: number; leaderless: boolean[] };
type Recent = { plots: Plot[]; times: Times; keys: number };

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
	/** Whether the lines differ from the raw text. */
	isFormatted: boolean;
}
/** `~` stands for elided lines. */
type Change = { sign: " " | "+" | "-" | "~"; text: string };
type Comparison = { changes: Change[]; summary: string; isHidden: boolean; manager?: string; isStatusOnly?: boolean; undo?: string };
/** How the user wants to see values. */
type Display = { mode: "Formatted" | "Text" | "Hex"; isRevealed: boolean; hasManagedFields: boolean };
/** A revision that was current at a time, in milliseconds since 1970. */
type RevisionTime = { time: number; revision: number };

// Lists of keys (folder.js, search.js, preview.js)

/** What the member's decoder says about a value. */
type Described = { is_secret: boolean; kind?: string; api_version?: string; encryption?: string; holder?: string };
interface KeyRow {
	key: Bytes;
	bytes: number;
	/** Where a search has matched the value. */
	match?: { excerpt: Bytes; revision: number };
	/** Null if the key is gone. */
	preview?: (Described & { revision: number; has_lease: boolean; begin?: string }) | null;
}
interface KeyList {
	load(): Promise<void>;
	draw(ifEmpty: Child): Child;
	stop(): void;
	isRunning?(): boolean;
}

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
	canary?: CanaryVerdict;
}
interface CanaryVerdict {
	is_stopped?: boolean;
	summary?: string;
	etcd_member?: string;
	figures?: CanaryFigure[];
	note?: string;
}
type CanaryFigure = { name: string; canary?: string; etcd?: string };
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
	is_etcd?: boolean;
	is_standby?: boolean;
	lag_millis?: string;
	answers?: boolean;
	version?: string;
	applied_index?: string;
	db_size?: string;
	db_in_use?: string;
}
