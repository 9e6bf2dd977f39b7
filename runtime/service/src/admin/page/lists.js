// The lists. Their rows are those of console/rows.rs.

/** @typedef {{name: string, level: Level, state: string, bytes: number | null, rate: {per_second: number, is_of_records: boolean} | null}} Row */
/**
 * @typedef {Row & {address: string, zone: string, release: string | null, uptime_ms: number | null, disk_bytes: number | null,
 *   free_bytes: number | null, resident_bytes: number | null, memory_bytes: number | null, replicas: number, leaders: number,
 *   scrub_age_ms: number | null, is_scrub_off: boolean}} NodeRow
 */
/** @typedef {Row & {kind: string, partitions: number, replicas: number, is_partial: boolean}} TopicRow */
/** @typedef {Row & {leader: string | null, live: string[], missing: string[]}} GroupRow */
/** @typedef {{records: number, is_partial: boolean, topic: string, other_topics: number}} Lag */
/** @typedef {Row & {members: number, coordinator: string, lag: Lag | null}} ConsumerRow */
/** @typedef {Row & {from: string[], to: string[], received_bytes: number | null}} MoveRow */
/** @typedef {{total: number, from: number, page_rows: number, rows: Row[]}} Page */
/** @typedef {{title: string, sorts: string[], note: string, show: (table: HTMLElement, rows: Row[]) => void}} List */

/** @type {Column<Row>} */
const NAME = {label: "Name", cell: row => row.name};
/** @type {Column<Row>} */
const STATE = {label: "State", cell: row => ({text: row.state, look: row.level})};
/** @type {Column<Row>} */
const SIZE = {label: "Size", isNumber: true, cell: row => bytes(row.bytes)};
/** @type {Column<Row>} */
const RATE = {label: "Rate", isNumber: true, cell: ({rate}) => {
  if (!rate) return NONE;
  const value = rate.per_second >= 10 || rate.per_second === 0 ? count(rate.per_second) : rate.per_second.toFixed(1);
  return `${value} ${rate.is_of_records ? "records" : "entries"}/s`;
}};
const SIZE_AND_RATE = "Sizes are those of one replica. Rates are means of up to 10 s; an entry of a Raft log has a batch of writes.";

/** @param {string[]} ids */
const nodeIds = ids => ids.join(", ") || NONE;
/** @param {string} topic */
const partitionsOf = topic => `#partitions?${new URLSearchParams({topic})}`;

/** @type {Column<NodeRow>[]} */
const NODE_COLUMNS = [
  NAME,
  STATE,
  {label: "Address", cell: row => row.zone ? `${row.address} (${row.zone})` : row.address},
  {label: "Disk", isNumber: true, cell: ({disk_bytes: all, free_bytes: free}) =>
    all === null || free === null ? NONE : `${100 - Math.floor(100 * free / all)} % of ${bytes(all)}`},
  {...SIZE, label: "Data"},
  {label: "Memory", isNumber: true, cell: row => bytes(row.resident_bytes) + (row.memory_bytes ? ` of ${bytes(row.memory_bytes)}` : "")},
  {label: "Replicas", isNumber: true, cell: row => count(row.replicas)},
  {label: "Leaders", isNumber: true, cell: row => count(row.leaders)},
  {label: "Version", isNumber: true, cell: row => row.release ?? NONE},
  {label: "Up for", isNumber: true, cell: row => row.uptime_ms === null ? NONE : age(row.uptime_ms)},
  {label: "Scrub", isNumber: true, cell: row => {
    if (row.scrub_age_ms !== null) return `${age(row.scrub_age_ms)} ago`;
    return row.release === null ? NONE : row.is_scrub_off ? "off" : "not yet";
  }},
];

/** @type {Column<TopicRow>[]} */
const TOPIC_COLUMNS = [
  {label: "Name", cell: row => ({text: row.name, href: partitionsOf(row.name)})},
  STATE,
  {label: "Kind", cell: row => row.kind},
  {label: "Partitions", isNumber: true, cell: row => count(row.partitions)},
  {label: "Replicas", isNumber: true, cell: row => count(row.replicas)},
  {...SIZE, cell: row => (row.is_partial && row.bytes !== null ? "≥ " : "") + bytes(row.bytes)},
  RATE,
];

/** @type {Column<GroupRow>[]} */
const GROUP_COLUMNS = [
  NAME,
  STATE,
  {label: "Leader", cell: row => row.leader ?? "none"},
  {label: "Replicas on", cell: row => row.missing.length ? {text: `${nodeIds(row.live)}; not on ${nodeIds(row.missing)}`, look: row.level} : nodeIds(row.live)},
  SIZE,
  RATE,
];

/** @type {Column<ConsumerRow>[]} */
const CONSUMER_COLUMNS = [
  {label: "Name", cell: row => row.name || "(no name)"},
  STATE,
  {label: "Lag", isNumber: true, cell: ({lag}) => lag ? `${lag.is_partial ? "≥ " : ""}${count(lag.records)}` : "not measured yet"},
  {label: "Topic", cell: ({lag}) =>
    lag?.topic ? {text: lag.topic + (lag.other_topics ? ` and ${lag.other_topics} more` : ""), href: partitionsOf(lag.topic)} : NONE},
  {label: "Members", isNumber: true, cell: row => count(row.members)},
  {label: "Coordinator", isNumber: true, cell: row => `node ${row.coordinator}`},
];

/** @type {Column<MoveRow>[]} */
const MOVE_COLUMNS = [
  NAME,
  STATE,
  {label: "Voters now", cell: row => nodeIds(row.from)},
  {label: "To be on", cell: row => nodeIds(row.to)},
  {label: "Copied", isNumber: true, cell: row => bytes(row.received_bytes)},
  SIZE,
];

/**
 * @template {Row} T
 * @param {Column<T>[]} columns
 * @returns {List["show"]}
 */
const withColumns = columns => (table, rows) => showTable(table, columns, /** @type {T[]} */ (rows), row => row.name);

/** @type {Record<string, List>} */
const LISTS = {
  nodes: {title: "Nodes", sorts: ["size"], show: withColumns(NODE_COLUMNS),
    note: "Disk is the file system of the data directory. The scrub reads all of a node's data, and looks for damage."},
  topics: {title: "Topics", sorts: ["size", "rate"], show: withColumns(TOPIC_COLUMNS), note: SIZE_AND_RATE},
  partitions: {title: "Partitions", sorts: ["size", "rate"], show: withColumns(GROUP_COLUMNS), note: SIZE_AND_RATE},
  keyspaces: {title: "Keyspaces", sorts: ["size", "rate"], show: withColumns(GROUP_COLUMNS),
    note: `These are the groups without a topic. ${SIZE_AND_RATE}`},
  consumers: {title: "Consumer groups", sorts: ["lag"], show: withColumns(CONSUMER_COLUMNS),
    note: "Lag is the end offsets minus the committed ones, measured every 15 s; a compacted topic may hold fewer records. ≥ means that a partition has no commit or has not answered. Topic is the one with most of them."},
  moves: {title: "Moves", sorts: ["size"], show: withColumns(MOVE_COLUMNS),
    note: "These groups are being created, moved or copied now."},
};

/**
 * @param {List} list
 * @param {URLSearchParams} query
 * @param {Page} page
 */
function showList(list, query, {total, from, page_rows: step, rows}) {
  const topic = query.get("topic");
  setText(byId("list-heading"), topic === null ? list.title : `${list.title} of ${topic}`);
  list.show(byId("rows"), rows);
  const none = query.get("q") ? "Nothing matches." : "There are none.";
  setText(byId("range"), total ? `${count(from + 1)} to ${count(from + rows.length)} of ${count(total)}` : none);
  setText(byId("list-note"), list.note);
  for (const [name, start] of Object.entries({previous: from - step, next: from + step})) {
    // A disabled button would lose the focus.
    byId(name).setAttribute("aria-disabled", String(start <= -step || start >= total));
    byId(name).dataset.from = String(Math.max(0, start));
    byId(name).hidden = total <= step;
  }
}
