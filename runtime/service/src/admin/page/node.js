// The node that serves this page. Its data is that of summary.rs.

/** @typedef {{node: number, address: string, connected: boolean, round_trip_us: number | null, last_error: string | null}} Link */
/** @typedef {{p50: number, p99: number, count: number}} Quantiles */
/** @typedef {{stage: string, seconds: Quantiles | null}} Stage */
/** @typedef {{seq: number, unix_ms: number, kind: string, text: string}} NodeEvent */
/**
 * @typedef {{unready: string[], fenced: string | null, links: Link[], events: NodeEvent[],
 *   groups: {total: number, by_role: Record<string, number>, without_leader: number},
 *   lagging: {name: string, entries: number}[], chaos: {id: number, fault: Record<string, unknown>}[] | null,
 *   latency: {window_ms: number | null, stages: Stage[], batch_commands: Quantiles | null}}} Summary
 */

/** @type {Column<Link>[]} */
const LINK_COLUMNS = [
  {label: "Peer", cell: link => `node ${link.node}`},
  {label: "State", cell: ({connected, last_error: why}) =>
    connected ? {text: "connected", look: "good"} : {text: why ? `down: ${why}` : "down", look: "degraded"}},
  {label: "Address", cell: link => link.address},
  {label: "Round trip", isNumber: true, cell: link => link.round_trip_us === null ? NONE : duration(link.round_trip_us / 1e6)},
];

/** @type {Record<string, string>} */
const STAGE_NAMES = {proposal: "in all", log_commit: "journal"};
/** @type {Column<Stage>[]} */
const STAGE_COLUMNS = [
  {label: "Stage", cell: ({stage}) => STAGE_NAMES[stage] ?? stage},
  {label: "p50", isNumber: true, cell: ({seconds}) => seconds ? duration(seconds.p50) : NONE},
  {label: "p99", isNumber: true, cell: ({seconds}) => seconds ? duration(seconds.p99) : NONE},
];

/** @type {Record<string, Level>} */
const EVENT_LEVELS = {group_faulted: "outage", storage_failed: "outage", link_lost: "warning", actor_restarted: "warning",
  link_refused: "warning", fault_injected: "warning", events_missed: "warning"};

/**
 * @param {Head} head
 * @param {Summary} summary
 */
function showNode(head, summary) {
  const {groups, latency: {window_ms: span, stages, batch_commands: batch}} = summary;
  setText(byId("node-heading"), `Node ${head.node} is ${summary.fenced ? "fenced" : summary.unready.length ? "not ready" : "ready"}`);
  showTiles(byId("node-totals"), [
    {label: "Replicas here", value: count(groups.total), detail: "without the registry"},
    {label: "Led from here", value: count(groups.by_role.leader ?? 0)},
    {label: "Without a known leader", value: count(groups.without_leader)},
  ]);
  keyed(byId("node-notes"), nodeNotes(summary), ([text]) => text, ([text, level]) => element("li", {class: level}, text));
  showTable(byId("links"), LINK_COLUMNS, summary.links, link => String(link.node));
  setText(byId("window"), span === null ? "since the start" : `of the last ${Math.round(span / 1000)} s`);
  showTable(byId("stages"), STAGE_COLUMNS, stages, ({stage}) => stage);
  setText(byId("batch"), batch ? `Commands in a batch: p50 ${Math.ceil(batch.p50)}, p99 ${Math.ceil(batch.p99)}.` : "");
  byId("events-none").hidden = summary.events.length > 0;
  keyed(byId("events"), [...summary.events].reverse(), event => `${event.seq} ${event.unix_ms}`, event =>
    element("li", {}, element("time", {}, clock(event.unix_ms)), element("span", {class: EVENT_LEVELS[event.kind] ?? ""}, event.text)));
}

/**
 * @param {Summary} summary
 * @returns {string[][]} each a text and its level
 */
function nodeNotes({unready, chaos, lagging}) {
  /** @param {Record<string, unknown>} fault */
  const described = fault => Object.entries(fault).map(([name, value]) => `${name} ${value}`).join(", ");
  return [
    ...unready.map(reason => [reason, "outage"]),
    ...(chaos ?? []).map(({id, fault}) => [`Injected fault ${id}: ${described(fault)}`, "warning"]),
    ...lagging.map(({name, entries}) => [`${name} has ${count(entries)} entries to apply`, "note"]),
  ];
}
