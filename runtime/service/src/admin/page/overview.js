// The first screen. Its data is that of console/views.rs.

/** @typedef {{rows: number, troubled: number, level: Level, bytes: number}} Tally */
/** @typedef {{cluster: string, node: string, age_ms: number, level: Level, cause: string | null, lists: Record<string, Tally>, gaps: string[]}} Head */
/** @typedef {{level: Level, what: string, advice: string, list: string}} Finding */
/**
 * @typedef {{findings: Finding[], more_findings: number, check: string, cluster_version: number, nodes: Row[], nodes_up: number,
 *   lags: Row[], has_registry: boolean, backup_age_ms: number | null, scrubbed: [number, number | null]}} Overview
 */

/**
 * @param {Head} head
 * @param {Overview} overview
 */
function showOverview(head, overview) {
  const {findings, more_findings: more} = overview;
  byId("findings-card").hidden = findings.length === 0;
  // The numbers in a finding change, and its link keeps the focus.
  const places = findings.map((finding, at) => ({finding, key: `${at} ${finding.list} ${finding.advice}`}));
  keyed(byId("findings"), places, place => place.key, place => findingItem(place.finding),
    (item, {finding}) => setText(item.children[0], finding.what, finding.level));
  setText(byId("more-findings"), more ? `and ${more} more` : "");
  showTiles(byId("totals"), totals(head, overview));
  LISTS.nodes.show(byId("overview-nodes"), overview.nodes);
  byId("lags-card").hidden = overview.lags.length === 0;
  LISTS.consumers.show(byId("lags"), overview.lags);
  setText(byId("check"), overview.check.trimEnd());
}

/** @param {Finding} finding */
function findingItem({advice, list}) {
  const words = advice.split("`").map((part, at) => at % 2 ? element("code", {}, part) : part);
  const link = list ? [" ", element("a", {href: `#${list}`}, LISTS[list].title)] : [];
  return element("li", {}, element("strong"), element("div", {}, ...words, ...link));
}

/**
 * @param {Head} head
 * @param {Overview} overview
 * @returns {Tile[]}
 */
function totals({lists}, {nodes_up: up, backup_age_ms: backup, has_registry, scrubbed: [scrubbed, oldest], cluster_version}) {
  /**
   * @param {string} name
   * @param {string} detail
   */
  const tile = (name, detail = "") => {
    const {rows, troubled, level} = lists[name], all = {label: LISTS[name].title, href: `#${name}`, value: count(rows)};
    return troubled ? {...all, detail: `${count(troubled)} with problems`, look: level} : {...all, detail};
  };
  return [
    {...tile("nodes", `cluster version ${cluster_version}`), value: `${up} of ${lists.nodes.rows} up`},
    tile("topics", bytes(lists.topics.bytes)),
    tile("partitions"),
    tile("keyspaces", bytes(lists.keyspaces.bytes)),
    tile("consumers"),
    tile("moves"),
    {label: "Last backup", value: backup !== null ? `${age(backup)} ago` : has_registry ? "never" : "unknown",
      detail: has_registry ? "" : "no registry notes it"},
    {label: "Scrub", href: "#nodes", value: oldest === null ? "not yet" : `${age(oldest)} ago`,
      detail: `done on ${scrubbed} of ${lists.nodes.rows} nodes`},
  ];
}
