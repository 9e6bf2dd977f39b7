// Routing and polling. The address has the view and its query, such as #partitions?topic=orders&sort=size.

const POLL_MS = 1000;
/** Longer than a node waits for its survey. */
const TIMEOUT_MS = 12000;
/** Without an answer for this long, the page says that it is out of date. */
const STALE_MS = 4000;
/** @type {Record<string, [string, string]>} */
const VERDICTS = {
  good: ["Healthy", "Every node is up, and every group has all of its replicas."],
  warning: ["Needs attention", "Every group takes writes."],
  degraded: ["Degraded", "A further fault may stop clients."],
  outage: ["Outage", "Some clients cannot write."],
};
const VIEWS = ["overview", ...Object.keys(LISTS), "node"];

const search = /** @type {HTMLInputElement} */ (byId("search"));
const sort = /** @type {HTMLSelectElement} */ (byId("sort"));
const tokenInput = /** @type {HTMLInputElement} */ (byId("token"));
let token = "", answeredAt = 0, askedAt = 0, failure = "", timer = 0, request = new AbortController();

class TokenNeeded extends Error {}

function route() {
  const [name, ...rest] = location.hash.slice(1).split("?"), given = new URLSearchParams(rest.join("?"));
  const view = VIEWS.includes(name) ? name : "overview", list = Object.hasOwn(LISTS, view) ? LISTS[view] : null;
  const sorts = ["state", "name", ...list?.sorts ?? []];
  /** @type {Record<string, (value: string) => boolean>} */
  const rules = {q: () => true, topic: () => view === "partitions", sort: value => sorts.includes(value), from: value => /^\d{1,9}$/.test(value)};
  // An address may have been typed by hand.
  const query = new URLSearchParams([...new Map(given)].filter(([key, value]) => list && Object.hasOwn(rules, key) && rules[key](value)));
  return {view, list, sorts, query};
}

/**
 * Changes the query of this view, without a step in the browser's history.
 * @param {Record<string, string>} changes an empty value removes its key
 */
function refine(changes) {
  const {view, query} = route();
  for (const [key, value] of Object.entries(changes)) {
    if (value) query.set(key, value); else query.delete(key);
  }
  history.replaceState(null, "", `#${view}?${query}`);
  refresh();
}

function enter() {
  const {sorts, query} = route();
  search.value = query.get("q") ?? "";
  sort.replaceChildren(...sorts.map(name => element("option", {}, name)));
  sort.value = query.get("sort") ?? "state";
  refresh();
}

/**
 * @param {string} path
 * @param {AbortSignal} signal
 */
async function get(path, signal) {
  const answer = await fetch(path, {headers: token ? {Authorization: `Bearer ${token}`} : {}, signal});
  if (answer.ok) return answer.json();
  const why = (await answer.text()).trim() || `status ${answer.status}`;
  throw answer.status === 401 || answer.status === 403 ? new TokenNeeded(why) : new Error(why);
}

/** Asks for this view now, and again after a pause. An earlier request is dropped. */
async function refresh() {
  clearTimeout(timer);
  request.abort();
  const own = request = new AbortController(), timeout = setTimeout(() => own.abort(), TIMEOUT_MS);
  const {view, list, query} = route();
  askedAt ||= Date.now();
  try {
    const [answer, summary] = await Promise.all([
      get(`console/${list ? view : "overview"}?${query}`, own.signal), view === "node" && get("summary", own.signal)]);
    if (own !== request) return;
    if (list) showList(list, query, answer); else if (summary) showNode(answer.head, summary); else showOverview(answer.head, answer);
    showHead(answer.head, view, list ? "list" : view);
    [answeredAt, askedAt, failure] = [Date.now(), 0, ""];
  } catch (error) {
    if (own !== request) return;
    // It is not asked again without a new token: the audit log notes each refusal.
    if (error instanceof TokenNeeded) return askForToken(error.message);
    failure = error instanceof Error && error.name === "Error" ? `It says: ${error.message}.` : "";
    showStale();
  } finally {
    clearTimeout(timeout);
  }
  // Nobody looks at a hidden page, and the nodes survey only for one that asks.
  if (!document.hidden) timer = setTimeout(refresh, POLL_MS);
}

/**
 * @param {string} word
 * @param {Level} level
 * @param {string} cause
 */
function showVerdict(word, level, cause) {
  setText(byId("verdict-word"), word);
  setText(byId("cause"), cause);
  byId("verdict").className = level;
  document.title = `${document.hidden ? "" : `${word} · `}${byId("cluster").textContent}`;
}

/**
 * @param {Head} head
 * @param {string} view
 * @param {string} panel the id of the element that shows it
 */
function showHead(head, view, panel) {
  setText(byId("cluster"), `polyraft · ${head.cluster}`);
  setText(byId("about"), `as node ${head.node} saw it ${age(head.age_ms)} ago`);
  const [word, meaning] = VERDICTS[head.level];
  showVerdict(word, head.level, view === "overview" ? meaning : head.cause ?? meaning);
  keyed(byId("gaps"), head.gaps, gap => gap, gap => element("li", {}, gap));
  /** @param {string} name */
  const link = name => element("a", {href: `#${name}`}, LISTS[name]?.title ?? (name === "node" ? "This node" : "Overview"), element("span"));
  keyed(byId("views"), VIEWS, name => name, link, (item, name) => {
    const {troubled = 0, level = ""} = head.lists[name] ?? {};
    setText(item.children[0], troubled ? ` ${count(troubled)}!` : "", level);
    item.title = troubled ? `${count(troubled)} with problems` : "";
    if (name === view) item.setAttribute("aria-current", "page"); else item.removeAttribute("aria-current");
  });
  const focused = document.activeElement;
  for (const each of document.querySelectorAll(".view")) each.toggleAttribute("hidden", each.id !== panel);
  // A link that has led here may be gone, and the focus with it.
  const isNew = document.body.dataset.route !== location.hash;
  if (isNew && panel === "list" && answeredAt && (focused === document.body || !focused?.checkVisibility())) byId("list-heading").focus();
  document.body.dataset.route = location.hash;
  document.body.classList.remove("stale");
}

function showStale() {
  document.body.classList.add("stale");
  const since = answeredAt ? `What follows is from ${clock(answeredAt)}. ` : "";
  showVerdict("No answer from this node", "outage", `${since}${failure} Try the console of another node.`);
}

/** @param {string} why */
function askForToken(why) {
  askedAt = 0;
  document.body.classList.add("stale");
  showVerdict("Not signed in", "note", "");
  setText(byId("token-why"), token ? why : "");
  byId("token-card").hidden = false;
  tokenInput.focus();
}

byId("token-form").addEventListener("submit", event => {
  event.preventDefault();
  [token, tokenInput.value] = [tokenInput.value.trim(), ""];
  byId("token-card").hidden = true;
  refresh();
});
byId("filter").addEventListener("submit", event => event.preventDefault());
search.addEventListener("input", () => refine({q: search.value, from: ""}));
sort.addEventListener("change", () => refine({sort: sort.value, from: ""}));
for (const button of [byId("previous"), byId("next")]) {
  button.addEventListener("click", () => {
    if (button.getAttribute("aria-disabled") !== "true") refine({from: button.dataset.from ?? ""});
  });
}
document.addEventListener("keydown", event => {
  if (event.key !== "/" || event.target instanceof HTMLInputElement || byId("list").hidden) return;
  event.preventDefault();
  search.focus();
});
document.addEventListener("visibilitychange", () => {
  // The title of a hidden page must not go on saying that all is well.
  if (document.hidden) document.title = byId("cluster").textContent ?? "";
  else if (byId("token-card").hidden) refresh();
});
window.addEventListener("hashchange", enter);
setInterval(() => {
  if (askedAt && Date.now() - askedAt > STALE_MS) showStale();
}, POLL_MS / 2);
enter();
