// Polls status.json and shows it. The gateway determines all protection; this script only marks it as unknown after losing contact.
// Data reaches the document as text nodes and attribute values, never as markup.

const pollEvery = 300; // ms between a response and the next request
const patience = 3000; // ms without a response after which the page shows protection as unknown
const graphSpan = 60_000; // ms that a graph shows
const sampleEvery = 1000; // ms between two points of a graph

// Elements

const svgTags = new Set(["svg", "use", "path"]);

// h returns an element. It leaves out children that are false, undefined or "".
function h(tag, attributes, ...children) {
  const element = svgTags.has(tag) ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children.flat().filter((child) => child || child === 0));
  return element;
}

// patch gives a parent the wanted children. It keeps each node that already exists, and with it the reader's focus,
// selection and scroll position. A node is known by its data-key, or else by its position.
function patch(parent, wanted) {
  const keyOf = (node, i) => `${node.nodeName} ${node.dataset?.key ?? i}`;
  const present = new Map([...parent.childNodes].map((node, i) => [keyOf(node, i), node]));
  const nodes = wanted.map((node, i) => adapt(present.get(keyOf(node, i)), node));
  const kept = new Set(nodes);
  for (const node of [...parent.childNodes]) if (!kept.has(node)) node.remove();
  nodes.forEach((node, i) => {
    if (parent.childNodes[i] !== node) parent.insertBefore(node, parent.childNodes[i] ?? null);
  });
}

// adapt updates an existing node to match the wanted one and returns it. If there is none, it returns the wanted one.
function adapt(present, wanted) {
  if (!present) return wanted;
  if (present.isEqualNode(wanted)) return present;
  if (present.nodeType === Node.TEXT_NODE) {
    present.data = wanted.data;
    return present;
  }
  for (const name of present.getAttributeNames()) if (!wanted.hasAttribute(name)) present.removeAttribute(name);
  for (const { name, value } of wanted.attributes) present.setAttribute(name, value);
  patch(present, [...wanted.childNodes]);
  return present;
}

const show = (selector, ...children) => patch(document.querySelector(selector), [...h("div", {}, ...children).childNodes]);
const symbol = (tone) => h("svg", { class: `symbol ${tone}`, "aria-hidden": true }, h("use", { href: `#${tone}` }));
const remark = (text) => text && h("p", { class: "remark" }, text);
const nothing = (text) => h("p", { class: "nothing" }, text);

// statement returns a symbol with a short text beside it, and details below that text.
const statement = (tone, text, ...details) =>
  h("div", { class: "statement" }, symbol(tone), h("div", {}, h("p", { class: "claim" }, text), ...details));

// table returns a table with a row for each item. A column is [heading, class, function that returns an item's cell].
// The roles are explicit, because some browsers drop them when a narrow screen stacks the cells.
function table(items, keyOf, columns) {
  const heading = ([text, style]) => h("th", { role: "columnheader", class: style }, text);
  const cell = (item, [text, style, content], i) =>
    h(i ? "td" : "th", { role: i ? "cell" : "rowheader", class: style, "data-heading": text }, content(item));
  const row = (item) => h("tr", { role: "row", "data-key": keyOf(item) }, columns.map((column, i) => cell(item, column, i)));
  return h("table", { role: "table" }, h("thead", {}, h("tr", { role: "row" }, columns.map(heading))), h("tbody", {}, items.map(row)));
}

// Values

const count = (n) => n.toLocaleString("en", { maximumFractionDigits: n < 10 ? 1 : 0 });
const counted = (n, noun) => `${count(n)} ${noun}${n === 1 ? "" : "s"}`;
const sum = (list, key) => list.reduce((total, item) => total + item[key], 0);

// groups returns a list for each key, with the items that have it.
function groups(items, keyOf) {
  const byKey = new Map(items.map((item) => [keyOf(item), []]));
  for (const item of items) byKey.get(keyOf(item)).push(item);
  return [...byKey.values()];
}

function size(bytes) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  let unit = 0;
  for (; bytes >= 1000 && unit < units.length - 1; unit++) bytes /= 1024;
  return `${count(bytes)} ${units[unit]}`;
}

function age(ms) {
  const [unit, length] = [["d", 86_400_000], ["h", 3_600_000], ["min", 60_000]].find(([, length]) => ms >= length) ?? ["s", 1000];
  return `${Math.floor(ms / length)} ${unit}`;
}

// clock returns a time in the reader's zone, with the day unless that is today.
function clock(time) {
  const date = new Date(time);
  const isToday = date.toDateString() === new Date().toDateString();
  return date.toLocaleString("en-GB", isToday ? { timeStyle: "medium" } : { dateStyle: "medium", timeStyle: "medium" });
}

// Sections

const survivals = {
  yes: ["good", "Survives"],
  safe_requests: ["good", "Safe requests survive"],
  one_leg: ["good", "One leg, as configured"],
  partly: ["warning", "Survives in part"],
  no: ["warning", "Does not survive"],
  unverified: ["neutral", "Unverified"],
  unknown: ["neutral", "Unknown"],
};

function protectionCell({ survives, reason, help }) {
  const fix = help && h("p", { class: "help" }, h("b", {}, "What to do "), help);
  return statement(...survivals[survives], remark(reason), fix);
}

function showSummary({ tone, title, detail }) {
  show("#summary", symbol(tone), h("div", {}, h("h1", {}, title), h("p", {}, detail)));
}

function showServices({ protection = [], services = [], shares, started }) {
  const serviceOf = (p) => services.find((s) => s.name === p.service);
  function name(p) {
    const s = serviceOf(p);
    const facts = s && [counted(s.legs, "leg"), s.termination?.toUpperCase()].filter(Boolean);
    return [h("p", { class: "name" }, p.service), ...(s ? [[...s.addresses, ...facts].join(" · "), `check: ${s.check}`].map(remark) : [])];
  }
  function clients(p) {
    const s = serviceOf(p);
    if (!s || p.server.survives === "unknown") return "–";
    const saved = s.legs === 1 && `${counted(s.saved_requests, "request")} saved`;
    const failed = `${counted(s.failed_connections, "connection")} failed`;
    const refused = s.ended?.refused > 0 && `${counted(s.ended.refused, "connection")} refused by the servers`;
    return [h("p", {}, counted(s.connections, "connection")), ...[saved, failed, refused, `since ${clock(started)}`].map(remark)];
  }
  show("#services > div", !protection.length ? nothing("This node has no services.") : table(protection, (p) => p.service, [
    ["Service", "", name],
    ["Clients", "clients", clients],
    ["If a server fails", "server", (p) => protectionCell(p.server)],
    [shares ? "If a gateway fails" : "If the gateway fails", "gateway", (p) => protectionCell(p.gateway)],
  ]));
}

function showFindings({ findings = [] }) {
  document.querySelector("#findings").hidden = findings.length === 0;
  show("#findings > div", h("ul", {}, findings.map((f) => h("li", {}, statement("warning", f.text)))));
}

// share returns what a gateway serves of a virtual IP with spread. It has a bar only if all shares are known.
function share(own, shares) {
  const all = shares.filter((s) => s.virtual_ip === own.virtual_ip);
  const total = sum(all, "connections");
  const percent = total > 0 && !all.some((s) => s.unknown) && `${Math.round((100 * own.connections) / total)}%`;
  return h("div", { class: "share" },
    remark(`${own.virtual_ip}: ${own.shards} of ${counted(sum(all, "shards"), "shard")}`),
    h("p", {}, own.unknown ? "connections unknown" : counted(own.connections, "connection"), percent && h("small", {}, ` ${percent}`)),
    percent && h("svg", { viewBox: `0 0 ${total} 1`, preserveAspectRatio: "none", "aria-hidden": true },
      h("path", { d: `M0,0 H${own.connections} V1 H0z` })));
}

function showGateways({ gateways = [], shares = [], node }) {
  const sharesOf = (g) => shares.filter((s) => s.gateway === g.name).map((s) => share(s, shares));
  const name = (g) => [g.name, g.name === node && h("small", {}, " this node")];
  const tile = (g) => h("li", { class: "card", "data-key": g.name }, statement(g.tone, name(g), remark(g.state)), sharesOf(g));
  show("#gateways > div", h("ul", { class: "tiles" }, gateways.map(tile)));
}

const serverTones = { up: "good", down: "bad", stale: "bad", diverged: "warning" };

const address = (s) => s.host_name ?? s.address;
const serverKey = (s) => `${s.name} ${address(s)}`;

// showStates shows each server below the headline, those with a problem first, in at most a few lines.
function showStates({ servers = [] }) {
  const most = 12;
  const rank = (s) => ["bad", "warning", undefined, "good"].indexOf(serverTones[s.state]);
  const worst = groups([...servers].sort((a, b) => rank(a) - rank(b)), serverKey).map(([s]) => s);
  const item = (s) => h("li", { "data-key": serverKey(s) },
    statement(serverTones[s.state] ?? "neutral", [h("b", {}, s.name), " ", s.state]));
  const more = worst.length > most && h("li", {}, h("a", { href: "#servers" }, `${count(worst.length - most)} more`));
  show("#states", worst.slice(0, most).map(item), more);
}

// showServers shows a row for each server, with the sums of its services. Each state lists the services that see it.
function showServers({ servers = [], started }) {
  const state = (same) => statement(serverTones[same[0].state] ?? "neutral",
    [same[0].state, h("small", {}, ` for ${same.map((s) => s.service).join(", ")}`)], remark(same[0].reason));
  show("#counted", `saved and failed since ${clock(started)}`);
  show("#servers > div", !servers.length ? nothing("This node checks no servers.") : table(groups(servers, serverKey), ([s]) => serverKey(s), [
    ["Server", "", ([s]) => [h("b", {}, s.name), " ", h("span", { class: "address" }, address(s))]],
    ["State", "state", (all) => groups(all, (s) => `${s.state} ${s.reason}`).map(state)],
    ["Connections", "number", (all) => count(sum(all, "legs"))],
    ["Primary for", "number", (all) => count(sum(all, "primaries"))],
    ["Saved", "number", (all) => count(sum(all, "saved_requests"))],
    ["Failed", "number", (all) => count(sum(all, "failed_connections"))],
  ]));
}

// percentile returns the bound of a cumulative histogram within which a share of the responses have begun.
function percentile({ "+Inf": all, ...within }, share) {
  if (!all) return "–";
  const duration = (seconds) => (seconds < 1 ? `${count(seconds * 1000)} ms` : `${count(seconds)} s`);
  const bounds = Object.keys(within).map(Number).sort((a, b) => a - b);
  const bound = bounds.find((seconds) => within[seconds] >= share * all);
  return bound ? `≤ ${duration(bound)}` : `> ${duration(bounds.at(-1))}`;
}

// showResponses shows a row for each HTTP service, and below it a row for each of its servers.
function showResponses({ services = [], servers = [] }) {
  const rows = services.flatMap((s) => [s, ...servers.filter((server) => server.service === s.name)]).filter((row) => row.responses);
  const name = (row) => (row.service ? `${row.service}/${row.name}` : row.name);
  const ofClass = (code) => [code, "number", (row) => count(row.responses.classes[code])];
  document.querySelector("#responses").hidden = rows.length === 0;
  show("#responses > div", table(rows, name, [
    ["Service or server", "", (row) => (row.service ? name(row) : h("b", {}, name(row)))],
    ...["1xx", "2xx", "3xx", "4xx", "5xx"].map(ofClass),
    ["Median time", "number", (row) => percentile(row.responses.within, 0.5)],
    ["99th percentile", "number", (row) => percentile(row.responses.within, 0.99)],
  ]));
}

let counters; // the totals at the last sample
let samples = []; // the rates per second since the sample before, oldest first

// sample adds a point to the graphs. It adds none if the counters have restarted or are those of other gateways, or if
// the page has missed too much.
function sample({ time, services = [], shares = [] }) {
  const gateways = shares.filter((s) => !s.unknown).map((s) => s.gateway).join();
  const keys = ["accepted", "bytes_in", "bytes_out"];
  const now = { at: Date.parse(time), gateways, ...Object.fromEntries(keys.map((key) => [key, sum(services, key)])) };
  const elapsed = now.at - counters?.at;
  if (elapsed >= 0 && elapsed < sampleEvery) return;
  const continues = elapsed > 0 && elapsed < graphSpan && gateways === counters.gateways && keys.every((key) => now[key] >= counters[key]);
  if (continues) {
    const rates = keys.map((key) => [key, ((now[key] - counters[key]) * 1000) / elapsed]);
    samples.push({ at: now.at, ...Object.fromEntries(rates) });
  }
  samples = samples.filter((s) => s.at <= now.at && now.at - s.at <= graphSpan + 3 * sampleEvery); // the line begins beyond the edge
  counters = now;
}

function graph(key, label) {
  const top = Math.max(1, ...samples.map((s) => s[key])) * 1.15;
  const x = (s) => (100 - ((samples.at(-1).at - s.at) * 100) / graphSpan).toFixed(1);
  const points = samples.map((s) => `${x(s)},${(29 - (s[key] * 29) / top).toFixed(1)}`).join(" ");
  return h("svg", { class: "graph", viewBox: "0 0 100 30", preserveAspectRatio: "none", role: "img", "aria-label": label },
    points && [h("path", { class: "area", d: `M${x(samples[0])},30 ${points} V30z` }), h("path", { class: "line", d: `M${points}` })]);
}

function showTraffic({ refused = {} }) {
  function tile([title, key, format]) {
    const highest = Math.max(0, ...samples.map((s) => s[key]));
    const rate = samples.length ? [format(samples.at(-1)[key]), h("small", {}, "/s")] : "–";
    return h("li", { class: "card" }, remark(title), h("p", { class: "rate" }, rate), graph(key, `at most ${format(highest)} a second`));
  }
  const rates = [["New connections", "accepted", count], ["From clients", "bytes_in", size], ["To clients", "bytes_out", size]];
  const refusals = Object.entries(refused).map(([reason, n]) => `${counted(n, "connection")} (${reason})`).join(", ");
  show("#traffic > div", h("ul", { class: "tiles" }, rates.map(tile)), remark(refusals && `This gateway has refused ${refusals}.`));
}

function showConnections({ connections = [], services = [], shares }, hasContact) {
  const all = sum(services, "connections");
  const backup = (c) => c.legs?.find((leg) => leg.up && leg.server !== c.primary)?.server ?? "–";
  function protectedCell(c) {
    if (!hasContact) return statement("neutral", "unknown");
    if (c.protected) return statement("good", "yes", remark(c.resumes));
    if (c.risk === "one_leg") return statement("neutral", "one leg, as configured");
    if (c.risk === "unsafe_request") return statement("neutral", "not now", remark(c.unprotected));
    const joins = c.cannot_join ? `cannot join: ${c.cannot_join}` : c.awaits_join && `waiting for a join: ${c.awaits_join}`;
    const isNews = !c.unprotected.includes(c.cannot_join ?? c.awaits_join);
    const remarks = [c.unprotected, isNews && joins, c.join_failure && `its last join failed: ${c.join_failure}`].map(remark);
    return statement(c.unverified ? "neutral" : "warning", c.unverified ? "unverified" : "no", ...remarks);
  }
  const none = shares ? "No gateway has reported a connection." : "This node serves no connections.";
  show("#listed", all > connections.length && `${connections.length} of ${count(all)}; sttcp connections lists more`);
  show("#connections > div", !connections.length ? nothing(none) : table(connections, (c) => c.client + c.address, [
    ["Client", "", (c) => h("b", {}, c.client)],
    ["Service", "", (c) => c.service],
    ...(shares ? [["Gateway", "", (c) => c.gateway]] : []),
    ["Primary", "", (c) => c.primary],
    ["Backup", "", backup],
    ["Age", "number", (c) => age(c.age_ms)],
    ["In", "number", (c) => size(c.in)],
    ["Out", "number", (c) => size(c.out)],
    ["Protected", "state", protectedCell],
  ]));
}

function showTimeline({ timeline }) {
  const item = (e) => h("li", { "data-key": `${e.time} ${e.id}` },
    statement(e.tone, e.title, remark(e.detail)), h("time", { datetime: e.time }, clock(e.time)));
  show("#timeline > div", timeline ? h("ol", {}, timeline.map(item)) : nothing("Nothing has happened yet."));
}

function showAll(status, hasContact) {
  document.body.dataset.contact = hasContact ? "live" : "lost";
  document.title = `${status.node}: ${status.summary.title}`;
  show("#contact", hasContact ? "Live" : "No contact");
  show("#node", status.node);
  show("#version", `${status.role} ${status.node} · ${status.version} · daemon started ${clock(status.started)}`);
  showSummary(status.summary);
  showStates(status);
  showServices(status);
  showFindings(status);
  showGateways(status);
  showServers(status);
  showTraffic(status);
  showResponses(status);
  showConnections(status, hasContact);
  showTimeline(status);
}

// withdrawn returns an outdated status with its protection marked as unknown.
function withdrawn(status) {
  const unknown = { survives: "unknown" };
  const detail = `Its last response came at ${clock(answeredAt)}, and everything below is from that time. ` +
    `If another gateway has taken over, open its page.`;
  return {
    ...status,
    summary: { tone: "bad", title: `This page has lost contact with ${status.node}`, detail },
    protection: status.protection?.map((p) => ({ ...p, server: unknown, gateway: unknown })),
    gateways: status.gateways?.map((g) => ({ ...g, tone: "neutral", state: `was ${g.state}` })),
    shares: status.shares?.map((s) => ({ ...s, unknown: "no contact" })),
    servers: status.servers?.map((s) => ({ ...s, state: `was ${s.state}` })),
  };
}

let last; // the last status
let answeredAt = 0;

async function poll() {
  try {
    const response = await fetch("status.json", { signal: AbortSignal.timeout(patience) });
    if (!response.ok) throw new Error(response.statusText);
    const status = await response.json();
    sample(status);
    showAll(status, true);
    [last, answeredAt] = [status, Date.now()];
  } catch {
    // A reload of the gateway refuses requests for a moment.
    if (last && Date.now() - answeredAt >= patience) showAll(withdrawn(last), false);
  } finally {
    setTimeout(poll, pollEvery);
  }
}

poll();
