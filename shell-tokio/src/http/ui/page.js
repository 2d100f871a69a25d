// The page for operators: it asks this node for the state of the cluster every other second. Whatever comes from
// elsewhere (names of hosts, users and files, error texts) is set as text and never as markup.
"use strict";

const PAUSE_MS = 2000;
const FILES_EVERY = 15;
const FILES_MAX = 100;
const byId = (id) => document.getElementById(id);
let token = sessionStorage.getItem("token") || "";
let turn = 0;

class Refused extends Error {}

async function ask(path) {
  const headers = token ? { Authorization: `Bearer ${token}` } : {};
  const answer = await fetch(path, { headers, cache: "no-store" });
  if (answer.status === 401) throw new Refused();
  if (answer.ok) return answer.json();
  const text = await answer.text();
  let said = text;
  try { said = JSON.parse(text).error || text; } catch { /* Probes get plain text. */ }
  throw new Error(said.slice(0, 500));
}

// An element with text, attributes and children.
function make(name, attributes = {}, ...children) {
  const of = ["svg", "rect", "text", "path", "polyline", "line", "title", "g"].includes(name);
  const element = of ? document.createElementNS("http://www.w3.org/2000/svg", name) : document.createElement(name);
  for (const [key, value] of Object.entries(attributes)) element.setAttribute(key, value);
  element.append(...children.filter((child) => child !== null));
  return element;
}

const UNITS = ["B", "kB", "MB", "GB", "TB", "PB"];
function bytes(count) {
  let unit = 0;
  while (count >= 1000 && unit < UNITS.length - 1) { count /= 1000; unit += 1; }
  return `${unit ? count.toFixed(count < 10 ? 1 : 0) : Math.round(count)} ${UNITS[unit]}`;
}

function span(seconds) {
  if (seconds < 120) return `${seconds < 10 ? Math.round(seconds * 10) / 10 : Math.round(seconds)} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  if (seconds < 172800) return `${Math.round(seconds / 3600)} h`;
  return `${Math.round(seconds / 86400)} days`;
}

const number = (value) => Math.round(value).toLocaleString("en");

// How many GTIDs are in a set.
function gtids(set) {
  const intervals = set.split(/[,:\s]+/).filter((part) => /^\d+(-\d+)?$/.test(part));
  const counts = intervals.map((part) => part.split("-").map(Number)).map(([first, last = first]) => last - first + 1);
  return counts.reduce((sum, count) => sum + count, 0);
}

function table(element, heads, rows, empty) {
  const cell = (kind, value) => {
    const isNode = value instanceof Node;
    const text = isNode || typeof value === "string" ? value : value.text;
    return make(kind, typeof value === "string" || isNode ? {} : { class: value.class }, text);
  };
  const head = make("tr", {}, ...heads.map((name) => cell("th", name)));
  const body = rows.map((row) => make("tr", {}, ...row.map((value) => cell("td", value))));
  const none = make("tr", {}, make("td", { class: "empty", colspan: heads.length }, empty));
  element.replaceChildren(make("thead", {}, head), make("tbody", {}, ...(body.length ? body : [none])));
}

const right = (text) => ({ text, class: "number" });

// A text of the node, in which commands stand between backticks.
const words = (text) => text.split("`").map((part, at) => (at % 2 ? make("code", {}, part) : part));

function showFindings(status) {
  const findings = status.findings || [];
  const shown = findings.map((finding) =>
    make("div", { class: `finding ${finding.urgency}` },
      make("strong", {}, finding.text, make("span", { class: "when" }, ` — for ${span(finding.for_s)}`)),
      make("p", {}, ...words(finding.means)),
      make("p", { class: "todo" }, ...words(finding.todo))));
  byId("findings").replaceChildren(...shown);
  const first = findings.length ? findings[0].urgency : "good";
  const says = { good: "All is well", notice: "All is well, with a notice", warning: "Look today", critical: "Look now" };
  byId("summary").className = first;
  const count = findings.length > 1 ? ` (${findings.length} findings)` : "";
  byId("summary").textContent = says[first] + count;
  document.title = first === "good" ? "kingbus" : `${says[first]} · kingbus`;
}

const leaderOf = (status) => status.nodes.find((node) => node.node === status.leader && node.report);
const isLost = (node) => !node.report || node.silent_ms > 4000 || node.report.disk === "damaged";

// Source, nodes and replicas from left to right, with the rate between them.
function showFlow(status, rate) {
  const leader = leaderOf(status);
  const source = leader && leader.report.source;
  const nodes = status.nodes;
  const clients = nodes.map((node) => (isLost(node) ? 0 : node.report.replicas.length));
  const height = Math.max(nodes.length * 74, 90);
  const svg = make("svg", { viewBox: `0 0 720 ${height}`, role: "img", "aria-label": "Source, nodes and replicas" });
  const box = (x, y, width, kind, title, under) => {
    svg.append(make("rect", { x, y, width, height: 52, rx: 6, class: kind }),
      make("text", { x: x + 10, y: y + 22 }, title.length > 26 ? `${title.slice(0, 25)}…` : title),
      make("text", { x: x + 10, y: y + 40, class: "soft" }, under));
  };
  const arrow = (x, y, toX, toY, kind, text) => {
    const middle = (x + toX) / 2;
    svg.append(make("path", { d: `M${x} ${y} C${middle} ${y} ${middle} ${toY} ${toX} ${toY}`, class: kind }));
    if (text) svg.append(make("text", { x: middle - 24, y: Math.min(y, toY) - 8, class: "soft" }, text));
  };
  const middle = height / 2;
  const streams = source && source.state === "streaming";
  box(4, middle - 26, 190, streams ? "" : "bad",
    source && source.host ? `${source.host}:${source.port}` : "no source", source ? source.state : "no leader");
  nodes.forEach((node, at) => {
    const y = at * 74 + (height - nodes.length * 74) / 2 + 11;
    const lost = isLost(node);
    const leads = node === leader;
    const says = lost ? "not heard of" : `${node.report.role}, ${bytes(node.report.kept_bytes)}`;
    if (leads) arrow(194, middle, 290, y + 26, streams ? "" : "bad", rate === null ? "" : `${bytes(rate)}/s`);
    box(290, y, 170, lost ? "bad" : leads ? "lead" : "", `node ${node.node}`, says);
    if (clients[at]) {
      arrow(460, y + 26, 556, y + 26, "", "");
      box(556, y, 160, "", `${clients[at]} ${clients[at] === 1 ? "reader" : "readers"}`,
        `${number(Math.max(...node.report.replicas.map((one) => one.behind_ms)) / 1000)} s send lag at most`);
    }
  });
  byId("flow").replaceChildren(svg);
}

function showNodes(status) {
  table(byId("nodes"), ["Node", "Address", "Role", "Behind", "Disk", right("Binlog"), right("Free"), "Full in", "Version"],
    status.nodes.map((node) => {
      const report = node.report;
      if (isLost(node)) {
        const why = report && report.disk === "damaged" ? "damaged" : `not heard of for ${span(node.silent_ms / 1000)}`;
        return [String(node.node), node.address, { text: why, class: "bad" }, "", "", right(""), right(""), "", ""];
      }
      return [
        String(node.node) + (node.node === status.node ? " (this one)" : ""), node.address || "–", report.role,
        report.behind_ms > 2000 ? { text: span(report.behind_ms / 1000), class: "bad" } : "no",
        report.disk === "ok" ? "ok" : { text: report.disk, class: "bad" },
        right(bytes(report.kept_bytes)), right(report.free_bytes === null ? "?" : bytes(report.free_bytes)),
        report.full_in_s === null ? "" : span(report.full_in_s), report.program,
      ];
    }), "none");
}

const place = (at) => (at ? `${at.file}:${at.position}` : "");

function showReplicas(status) {
  const all = status.nodes.filter((node) => !isLost(node))
    .flatMap((node) => node.report.replicas.map((replica) => [node.node, replica]));
  table(byId("replicas"), ["Client", right("Server id"), "Node", "State", right("Send lag"), right("Unsent"), "Sent",
    "Acknowledged"],
    all.map(([node, replica]) => [
      replica.client, right(String(replica.server_id)), String(node), replica.state,
      { text: span(replica.behind_ms / 1000), class: replica.behind_ms > 10000 ? "number bad" : "number" },
      right(replica.lacks === null ? "?" : number(gtids(replica.lacks))), place(replica.sent), place(replica.acknowledged),
    ]).concat(status.disconnected_replicas.map((replica) => [
      replica.client, right(String(replica.server_id)), String(replica.node),
      { text: `disconnected for ${span(replica.disconnected_s)}`, class: "bad" }, "", "", "", "",
    ])), "Nobody reads binlog from the cluster.");
}

function showConsumers(status) {
  byId("programs").hidden = status.consumers.length === 0;
  table(byId("consumers"), ["Name", right("SCN"), right("Transactions behind"), right("Silent for")],
    status.consumers.map((one) => [one.name, right(String(one.scn)), right(number(one.behind)),
      right(one.silent_s === null ? "?" : span(one.silent_s))]), "none");
}

// A moment of the node, which is in UTC, without its fractions.
const moment = (text) => (text ? text.slice(0, 19).replace("T", " ") : "?");

async function showFiles() {
  const files = await ask("v1/binlogs");
  const newest = files.slice(-FILES_MAX).reverse();
  table(byId("files"), ["File", right("Size"), "Last commit (UTC)", "GTIDs"],
    newest.map((file) => [file.name, right(bytes(file.bytes)), moment(file.last_commit),
      { text: file.gtids, class: "gtids" }]), "No binlog yet.");
  const older = files.length - newest.length;
  byId("older").textContent = older > 0 ? `and ${number(older)} older ones: kingbus binlogs lists all` : "";
}

async function showArchive() {
  const archive = await ask("v1/archive");
  byId("archiving").hidden = archive.url === null;
  if (archive.url === null) return;
  const more = archive.waiting > 1 ? ` and ${number(archive.waiting - 1)} more` : "";
  const since = archive.waiting_since ? `, since ${moment(archive.waiting_since)} UTC` : "";
  const isKnown = archive.files !== null;
  table(byId("archive"), ["Place", right("Files"), right("Binlog"), "From", "To", "Not archived yet"],
    [[archive.url, right(isKnown ? number(archive.files) : "?"), right(isKnown ? bytes(archive.bytes) : "?"),
      archive.first_file || "", archive.last_file || "",
      archive.waiting ? archive.first_waiting + more + since : "only the open file"]], "");
  byId("flaws").replaceChildren(...archive.flaws.slice(-FILES_MAX)
    .map((text) => make("div", { class: "finding warning" }, text)));
}

// Says where the transaction is that a person looks for.
async function find(wanted) {
  const answer = await ask(`v1/transaction?at=${encodeURIComponent(wanted)}`);
  const earlier = answer.is_first ? " Nothing that was committed earlier is in the store." : "";
  return `${answer.gtid} is at ${answer.file}:${answer.position}, has ${bytes(answer.bytes)}, and was committed at ` +
    `${moment(answer.committed)} UTC.${earlier}`;
}

// Values of the last hour as lines, each with its present value.
function showCharts(history) {
  const rates = (field) => history.slice(1).map((sample, at) => {
    const before = history[at];
    const seconds = (sample.at_ms - before.at_ms) / 1000;
    return [sample.at_ms, Math.max(0, sample[field] - before[field]) / Math.max(seconds, 0.001)];
  });
  const values = (field) => history.filter((sample) => sample[field] !== null)
    .map((sample) => [sample.at_ms, sample[field] / 1000]);
  const charts = [
    ["Binlog", rates("log_bytes"), (value) => `${bytes(value)}/s`, 1000],
    ["Transactions", rates("transactions"), (value) => `${number(value)}/s`, 1],
    ["Behind the source", values("source_lag_ms"), span, 1],
    ["Send lag of the slowest reader", values("replicas_behind_ms"), span, 1],
  ];
  byId("charts").replaceChildren(...charts.map(([name, points, show, least]) => {
    // What is next to nothing does not fill a chart.
    const top = Math.max(...points.map(([, value]) => value), least);
    const [first, last] = points.length ? [points[0][0], points[points.length - 1][0]] : [0, 1];
    const place = ([at, value]) => `${((at - first) / Math.max(last - first, 1)) * 300},${58 - (value / top) * 54}`;
    const now = points.length ? show(points[points.length - 1][1]) : "–";
    const title = `${name}: ${now}`;
    return make("figure", {},
      make("figcaption", {}, make("span", { class: "soft" }, name), make("strong", {}, now)),
      make("svg", { viewBox: "0 0 300 60", preserveAspectRatio: "none", role: "img", "aria-label": title },
        make("title", {}, title), make("line", { x1: 0, x2: 300, y1: 59, y2: 59 }),
        make("polyline", { points: points.map(place).join(" ") })));
  }));
  const newest = rates("log_bytes").slice(-1)[0];
  return newest ? newest[1] : null;
}

async function show() {
  const status = await ask("status");
  const history = await ask("v1/history");
  byId("login").hidden = true;
  byId("cluster").hidden = false;
  showFindings(status);
  showFlow(status, showCharts(history));
  showNodes(status);
  showReplicas(status);
  showConsumers(status);
  if (turn % FILES_EVERY === 0) await Promise.all([showFiles(), showArchive()]);
  if (turn === 0 && location.hash.length > 1) {
    // A link to a transaction: its GTID, or a time, behind the address of the page.
    byId("sought").value = decodeURIComponent(location.hash.slice(1));
    byId("find").requestSubmit();
  }
  turn += 1;
}

async function loop() {
  try {
    await show();
  } catch (error) {
    if (error instanceof Refused) {
      byId("summary").textContent = "This page needs the token";
      byId("refused").textContent = token ? "The node does not know this token." : "";
      byId("cluster").hidden = true;
      byId("login").hidden = false;
      byId("token").focus();
      return;
    }
    byId("summary").className = "critical";
    byId("summary").textContent = `This node does not answer: ${error.message}`;
  }
  setTimeout(loop, PAUSE_MS);
}

byId("find").addEventListener("submit", async (event) => {
  event.preventDefault();
  const found = byId("found");
  found.textContent = "Looking …";
  try {
    found.textContent = await find(byId("sought").value.trim());
  } catch (error) {
    found.textContent = error instanceof Refused ? "The node wants the token again." : error.message;
  }
});

byId("login").addEventListener("submit", (event) => {
  event.preventDefault();
  token = byId("token").value.trim();
  sessionStorage.setItem("token", token);
  turn = 0;
  loop();
});
loop();
